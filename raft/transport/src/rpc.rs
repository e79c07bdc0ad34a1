//! The service of `proto/cluster.proto` on tonic: its two methods, for whoever calls and for whoever serves.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::Stream;
use futures_util::stream::BoxStream;
use prost::Message;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{BoxFuture, Service, StdError, http};
use tonic::server::{Grpc as Server, NamedService, StreamingService, UnaryService};
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use crate::frame::MAX_BODY_BYTES;
use crate::inbound::Inbound;
use crate::login::Login;
use crate::watched::Origin;
use crate::wire::{Frames, Hello, MeetRequest};

const NAME: &str = "mainstem.cluster.v1.Cluster";
const EXCHANGE: &str = "/mainstem.cluster.v1.Cluster/Exchange";
const MEET: &str = "/mainstem.cluster.v1.Cluster/Meet";

/// The largest message: the largest body, or several small ones.
const MAX_MESSAGE_BYTES: usize = 2 * MAX_BODY_BYTES;
/// What a buffer begins with, and from how many bytes on it is handed over.
const BUFFER_BYTES: (usize, usize) = (16 << 10, 64 << 10);

/// Messages that go out, and messages that come in.
struct Messages<T, U>(PhantomData<(T, U)>);

impl<T, U> Messages<T, U> {
    fn new() -> Messages<T, U> {
        Messages(PhantomData)
    }
}

impl<T, U> Codec for Messages<T, U>
where
    T: Message + 'static,
    U: Message + Default + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = Messages<T, U>;
    type Decoder = Messages<T, U>;

    fn encoder(&mut self) -> Self::Encoder {
        Messages::new()
    }

    fn decoder(&mut self) -> Self::Decoder {
        Messages::new()
    }
}

impl<T: Message, U> Encoder for Messages<T, U> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message
            .encode(buf)
            .map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES.0, BUFFER_BYTES.1)
    }
}

impl<T, U: Message + Default> Decoder for Messages<T, U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let message = U::decode(buf);
        message
            .map(Some)
            .map_err(|error| Status::internal(format!("malformed message: {error}")))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES.0, BUFFER_BYTES.1)
    }
}

/// Whoever calls.
pub struct Client {
    grpc: Grpc<Channel>,
    login: Option<Login>,
}

impl Client {
    pub fn new(channel: Channel, login: Option<Login>) -> Client {
        Client {
            grpc: Grpc::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES),
            login,
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(login) = &self.login {
            login.show(&mut request);
        }
        request
    }

    async fn ready(&mut self) -> Result<(), Status> {
        let ready = self.grpc.ready().await;
        ready.map_err(|error| Status::from_error(Box::new(error)))
    }

    pub async fn exchange(
        &mut self,
        frames: impl Stream<Item = Frames> + Send + 'static,
    ) -> Result<Streaming<Frames>, Status> {
        self.ready().await?;
        let path = PathAndQuery::from_static(EXCHANGE);
        let request = self.request(frames);
        let answer = self.grpc.streaming(request, path, Messages::new()).await;
        answer.map(Response::into_inner)
    }

    pub async fn meet(&mut self) -> Result<Hello, Status> {
        self.ready().await?;
        let path = PathAndQuery::from_static(MEET);
        let request = self.request(MeetRequest {});
        let answer = self.grpc.unary(request, path, Messages::new()).await;
        answer.map(Response::into_inner)
    }
}

/// Whoever serves.
#[derive(Clone)]
pub struct Cluster(pub Arc<Inbound>);

impl NamedService for Cluster {
    const NAME: &'static str = NAME;
}

impl StreamingService<Frames> for Cluster {
    type Response = Frames;
    type ResponseStream = BoxStream<'static, Result<Frames, Status>>;
    type Future = BoxFuture<Response<Self::ResponseStream>, Status>;

    fn call(&mut self, request: Request<Streaming<Frames>>) -> Self::Future {
        let (inbound, from) = (self.0.clone(), Origin::of(&request));
        let let_in = inbound.let_in(request.metadata(), from.address);
        Box::pin(async move {
            let_in?;
            let answers = inbound.exchange(request.into_inner(), from).await;
            answers.map(Response::new)
        })
    }
}

impl UnaryService<MeetRequest> for Cluster {
    type Response = Hello;
    type Future = BoxFuture<Response<Hello>, Status>;

    fn call(&mut self, request: Request<MeetRequest>) -> Self::Future {
        let let_in = self.0.let_in(request.metadata(), Origin::of(&request).address);
        let hello = let_in.map(|()| Response::new(self.0.hello()));
        Box::pin(async move { hello })
    }
}

impl<B> Service<http::Request<B>> for Cluster
where
    B: tonic::codegen::Body + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let service = self.clone();
        let limits = (Some(MAX_MESSAGE_BYTES), None);
        Box::pin(async move {
            Ok(match request.uri().path() {
                EXCHANGE => {
                    let server = Server::new(Messages::<Frames, Frames>::new());
                    let mut server = server.apply_max_message_size_config(limits.0, limits.1);
                    server.streaming(service, request).await
                }
                MEET => {
                    let mut server = Server::new(Messages::<Hello, MeetRequest>::new());
                    server.unary(service, request).await
                }
                path => Status::unimplemented(format!("unknown method {path}")).into_http(),
            })
        })
    }
}
