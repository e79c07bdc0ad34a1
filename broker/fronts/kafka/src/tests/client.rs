//! A client that sends any version of a request.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use wire_kafka::messages::{
    CreateTopicsRequest, CreateTopicsResponse, CreatedTopic, MetadataRequest, MetadataRequestTopic,
    MetadataResponse, NewTopic, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use wire_kafka::{Api, Reader, Value, Writer};

const DEADLINE: Duration = Duration::from_secs(20);
const CORRELATION_ID: i32 = 7;

pub(super) struct Client(TcpStream);

impl Client {
    pub(super) async fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Self(stream)
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    pub(super) async fn write_frame(&mut self, frame: &[u8]) {
        self.write(&[&(frame.len() as i32).to_be_bytes()[..], frame].concat())
            .await;
    }

    /// Reads a response frame, or returns `None` if the broker has closed the connection.
    pub(super) async fn read_frame(&mut self) -> Option<Vec<u8>> {
        let read = async {
            let mut frame = vec![0; self.0.read_u32().await.ok()? as usize];
            self.0.read_exact(&mut frame).await.unwrap();
            Some(frame)
        };
        timeout(DEADLINE, read).await.unwrap()
    }

    pub(super) async fn send(&mut self, api: Api, version: i16, body: impl FnOnce(&mut Writer<'_>)) {
        let mut out = Vec::new();
        let writer = &mut Writer {
            out: &mut out,
            version,
            flexible: false,
        };
        api.key.write(writer);
        version.write(writer);
        CORRELATION_ID.write(writer);
        writer.string(Some("test"));
        writer.flexible = api.is_flexible(version);
        writer.end();
        body(writer);
        self.write_frame(&out).await;
    }

    pub(super) async fn receive_with<T>(
        &mut self,
        api: Api,
        version: i16,
        body: impl FnOnce(&mut Reader<'_>) -> T,
    ) -> T {
        let frame = self.read_frame().await.expect("the connection is closed");
        let reader = &mut Reader::new(&frame, version, api.is_flexible(version));
        assert_eq!(i32::read(reader), Ok(CORRELATION_ID));
        if api != Api::API_VERSIONS {
            reader.end().unwrap();
        }
        let response = body(reader);
        assert!(reader.rest().is_empty());
        response
    }

    pub(super) async fn receive<T: Value>(&mut self, api: Api, version: i16) -> T {
        self.receive_with(api, version, |reader| T::read(reader).unwrap())
            .await
    }

    pub(super) async fn call<T: Value>(&mut self, api: Api, version: i16, request: &impl Value) -> T {
        self.send(api, version, |writer| request.write(writer)).await;
        self.receive(api, version).await
    }

    pub(super) async fn handshake(&mut self, version: i16, mechanism: &str) -> SaslHandshakeResponse {
        let request = SaslHandshakeRequest {
            mechanism: mechanism.to_owned(),
        };
        self.call(Api::SASL_HANDSHAKE, version, &request).await
    }

    /// Sends a SASL authentication message, and returns the response's error code.
    pub(super) async fn authenticate(&mut self, message: &str) -> i16 {
        let request = SaslAuthenticateRequest {
            message: message.to_owned().into(),
        };
        let response: SaslAuthenticateResponse = self.call(Api::SASL_AUTHENTICATE, 2, &request).await;
        response.error.0
    }

    pub(super) async fn metadata(
        &mut self,
        version: i16,
        topics: Option<&[&str]>,
        may_create: bool,
    ) -> MetadataResponse {
        let named = |name: &&str| MetadataRequestTopic {
            name: Some((*name).to_owned()),
            ..MetadataRequestTopic::default()
        };
        let request = MetadataRequest {
            topics: topics.map(|names| names.iter().map(named).collect()),
            may_create,
            with_cluster_operations: false,
            with_topic_operations: true,
        };
        self.call(Api::METADATA, version, &request).await
    }

    pub(super) async fn try_create(&mut self, topic: NewTopic, validate_only: bool) -> CreatedTopic {
        let request = CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: 20_000,
            validate_only,
        };
        let mut response: CreateTopicsResponse = self.call(Api::CREATE_TOPICS, 7, &request).await;
        response.topics.remove(0)
    }

    pub(super) async fn create(&mut self, name: &str, partitions: i32) {
        let created = self.try_create(new_topic(name, partitions), false).await;
        assert_eq!(created.error.0, 0, "{:?}", created.error_message);
    }
}

pub(super) fn new_topic(name: &str, partitions: i32) -> NewTopic {
    NewTopic {
        name: name.to_owned(),
        partitions,
        replicas: -1,
        ..NewTopic::default()
    }
}
