//! A minimal blocking Kafka client.

use std::io::{ErrorKind, Write as _};
use std::net::TcpStream;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use wire_kafka::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use wire_kafka::{Api, FRAME_LENGTH_BYTES, Reader, Value, Writer, frame_bytes};

use crate::address::{Address, Login};
use crate::connection::{INPUT_BYTES, dial};
use crate::holder::HeldConnection;
use crate::input::Input;

/// The APIs and versions in use. None is flexible, so all requests have the same header format.
pub const PRODUCE: (&Api, i16) = (&Api::PRODUCE, 7);
pub const FETCH: (&Api, i16) = (&Api::FETCH, 11);
pub const METADATA: (&Api, i16) = (&Api::METADATA, 4);
pub const CREATE_TOPICS: (&Api, i16) = (&Api::CREATE_TOPICS, 4);
pub const DELETE_TOPICS: (&Api, i16) = (&Api::DELETE_TOPICS, 3);
const HANDSHAKE: (&Api, i16) = (&Api::SASL_HANDSHAKE, 1);
const AUTHENTICATE: (&Api, i16) = (&Api::SASL_AUTHENTICATE, 1);

const CLIENT_ID: &str = "bench";
/// Size of the correlation ID at the start of each response.
const CORRELATION_ID_BYTES: usize = 4;

#[derive(Debug)]
pub struct Client {
    pub stream: TcpStream,
    input: Input,
}

/// Appends a request.
pub fn encode_request(out: &mut Vec<u8>, (api, version): (&Api, i16), write: impl FnOnce(&mut Writer<'_>)) {
    let start = out.len();
    out.extend_from_slice(&[0; FRAME_LENGTH_BYTES]);
    let mut writer = Writer {
        out,
        version,
        flexible: false,
    };
    api.key.write(&mut writer);
    version.write(&mut writer);
    0_i32.write(&mut writer);
    writer.string(Some(CLIENT_ID));
    write(&mut writer);
    let length = (out.len() - start - FRAME_LENGTH_BYTES) as i32;
    out[start..start + FRAME_LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
}

impl Client {
    /// Connects, and authenticates with SASL PLAIN if the address has credentials.
    ///
    /// # Errors
    /// The broker is unreachable, or refuses.
    pub fn open(address: &Address) -> Result<Self> {
        let mut client = Self {
            stream: dial(address)?,
            input: Input::with_capacity(INPUT_BYTES),
        };
        let (name, password) = match &address.login {
            Login::None => return Ok(client),
            Login::Token(token) => ("", token),
            Login::User { name, password } => (&**name, password),
        };
        let mechanism = SaslHandshakeRequest {
            mechanism: "PLAIN".to_owned(),
        };
        let response: SaslHandshakeResponse = client.call(HANDSHAKE, &mechanism)?;
        ensure!(response.error.is_none(), "the broker does not support SASL PLAIN");
        let login = SaslAuthenticateRequest {
            message: Bytes::from(format!("\0{name}\0{password}")),
        };
        let response: SaslAuthenticateResponse = client.call(AUTHENTICATE, &login)?;
        ensure!(response.error.is_none(), "authentication failed");
        Ok(client)
    }

    /// Sends a request and waits for its response.
    ///
    /// # Errors
    /// The broker closes the connection or times out.
    pub fn call<T: Value>(&mut self, api: (&Api, i16), body: &impl Value) -> Result<T> {
        let mut out = Vec::new();
        encode_request(&mut out, api, |writer| body.write(writer));
        self.write(&out)?;
        self.read_response(|response| Ok(T::read(&mut Reader::new(response, api.1, false))?))
            .with_context(|| api.0.name.to_owned())
    }

    /// Waits for the next response and passes its body to `read`.
    ///
    /// # Errors
    /// The broker closes the connection or times out, or `read` fails.
    pub fn read_response<T>(&mut self, read: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
        loop {
            let buffered = self.input.buffered();
            let length = frame_bytes(buffered)?.map(|length| FRAME_LENGTH_BYTES + length);
            if let Some(frame) = length.and_then(|length| buffered.get(..length)) {
                let response = frame.get(FRAME_LENGTH_BYTES + CORRELATION_ID_BYTES..);
                let result = read(response.context("response has no correlation ID")?);
                let length = frame.len();
                self.input.consume(length);
                return result;
            }
            self.input.grow(length.unwrap_or_default());
            self.input
                .fill(&self.stream)
                .map_err(|error| match error.kind() {
                    ErrorKind::WouldBlock => anyhow!("timed out waiting for the broker"),
                    ErrorKind::UnexpectedEof => {
                        anyhow!("the broker closed the connection; its log may say why")
                    }
                    _ => anyhow!(error).context("connection lost"),
                })?;
        }
    }

    /// # Errors
    /// The connection is lost or the write times out.
    pub fn write(&self, bytes: &[u8]) -> Result<()> {
        (&self.stream).write_all(bytes).context("connection lost")
    }
}

impl HeldConnection for Client {
    fn stream(&self) -> &TcpStream {
        &self.stream
    }

    fn on_readable(&mut self) -> Result<()> {
        self.input.discard(&self.stream)
    }
}

/// # Errors
/// `error` is not `NONE`.
pub fn check_error_code(what: &str, error: wire_kafka::ErrorCode) -> Result<()> {
    if !error.is_none() {
        bail!("{what}: the broker answered with error {}", error.0);
    }
    Ok(())
}
