//! Handshake of an accepted socket: greeting, TLS and WebSocket upgrade, each with its own timeout.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use rustls::ServerConnection;
use thiserror::Error;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::accept::Greeter;
use crate::config::HandshakeFirst;
use crate::layers::{Decoded, LayerError, Layers};
use crate::security::{Security, WebsocketSecurity};
use crate::tls::{ServerTls, TlsInfo};
use crate::upgrade::{self, Refusal, WsInfo};

/// First byte of a TLS handshake record.
const TLS_HANDSHAKE_RECORD_TYPE: u8 = 0x16;
/// Size of the read buffer during handshakes.
const READ_BYTES: usize = 4096;

/// Reason for a failed handshake.
#[derive(Debug, Error)]
pub enum HandshakeError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{stage} timed out")]
    Timeout { stage: &'static str },
    #[error("{stage} aborted by the client")]
    Aborted { stage: &'static str },
    #[error("TLS handshake error: {}", .0.reason())]
    Tls(LayerError),
    #[error("TLS handshake error: certificate not pinned")]
    NotPinned,
    #[error("{0}")]
    Upgrade(#[from] Refusal),
    #[error("TLS handshake rate limit reached (`nats.max_connections_per_second`)")]
    Throttled,
}

impl HandshakeError {
    /// Whether the error is typical of port scanners and health checks: a timeout, a disconnect or non-TLS bytes.
    pub fn is_probe(&self) -> bool {
        match self {
            Self::Timeout { .. } | Self::Aborted { .. } | Self::Io(_) => true,
            Self::Tls(error) => is_not_tls(error),
            _ => false,
        }
    }
}

/// Result of a successful handshake.
pub(crate) struct CompletedHandshake<S> {
    pub layers: Option<Box<Layers>>,
    pub tls: Option<TlsInfo>,
    pub ws: Option<WsInfo>,
    pub early_data: Vec<u8>,
    pub state: Option<S>,
}

impl<S> CompletedHandshake<S> {
    fn plain(early_data: Vec<u8>, state: Option<S>) -> Self {
        Self {
            layers: None,
            tls: None,
            ws: None,
            early_data,
            state,
        }
    }
}

/// One connection's handshake in progress.
pub(crate) struct Handshake<'a, G> {
    pub stream: &'a mut TcpStream,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    pub security: &'a Security,
    pub greeter: &'a G,
    /// Returns whether the rate limit allows another TLS handshake.
    pub admit: &'a (dyn Fn() -> bool + Sync),
}

impl<G: Greeter> Handshake<'_, G> {
    pub async fn run(mut self) -> Result<CompletedHandshake<G::State>, HandshakeError> {
        let security = self.security;
        match (&security.tls, &security.websocket) {
            (None, None) => Ok(CompletedHandshake::plain(Vec::new(), None)),
            (Some(tls), None) => self.open_tls(tls).await,
            (tls, Some(websocket)) => self.open_websocket(tls.as_ref(), websocket).await,
        }
    }

    /// Starts TLS before or after the greeting, as configured. With `allow_non_tls`, the client may stay in plaintext.
    async fn open_tls(&mut self, tls: &ServerTls) -> Result<CompletedHandshake<G::State>, HandshakeError> {
        let first = match tls.settings.handshake_first {
            HandshakeFirst::Never => None,
            HandshakeFirst::Always => Some(Vec::new()),
            HandshakeFirst::Auto(wait_ms) => self.read_first_bytes(Duration::from_millis(wait_ms)).await?,
        };
        if let Some(hello) = first {
            return self.rate_limited_tls_handshake(tls, &hello, None).await;
        }
        let state = self.greet(tls).await?;
        if !self.security.allow_non_tls {
            return self.rate_limited_tls_handshake(tls, &[], Some(state)).await;
        }
        match self.read_first_bytes(tls.timeout()).await? {
            Some(hello) if hello.first() == Some(&TLS_HANDSHAKE_RECORD_TYPE) => {
                self.rate_limited_tls_handshake(tls, &hello, Some(state)).await
            }
            clear => Ok(CompletedHandshake::plain(clear.unwrap_or_default(), Some(state))),
        }
    }

    async fn open_websocket(
        &mut self,
        tls: Option<&ServerTls>,
        websocket: &WebsocketSecurity,
    ) -> Result<CompletedHandshake<G::State>, HandshakeError> {
        let mut secured = match tls {
            Some(tls) => self.tls_handshake(tls, &[], None).await?,
            None => CompletedHandshake::plain(Vec::new(), None),
        };
        let mut layers = secured.layers.take().unwrap_or_default();
        let request = std::mem::take(&mut secured.early_data);
        let upgraded = upgrade(self.stream, &mut layers, request, websocket);
        secured.ws = Some(with_timeout("WebSocket upgrade", websocket.timeout, upgraded).await?);
        secured.layers = Some(layers);
        Ok(secured)
    }

    async fn greet(&mut self, tls: &ServerTls) -> Result<G::State, HandshakeError> {
        let (greeting, state) = self.greeter.greet(self.peer, self.local);
        let written = async { Ok(self.stream.write_all(&greeting).await?) };
        with_timeout("greeting", tls.timeout(), written).await?;
        Ok(state)
    }

    /// Reads the client's first bytes, or returns `None` if none arrive within `wait`.
    async fn read_first_bytes(&mut self, wait: Duration) -> Result<Option<Vec<u8>>, HandshakeError> {
        let mut bytes = vec![0; READ_BYTES];
        match tokio::time::timeout(wait, self.stream.read(&mut bytes)).await {
            Err(_) => Ok(None),
            Ok(read) => match read? {
                0 => Err(HandshakeError::Aborted { stage: "connection" }),
                len => {
                    bytes.truncate(len);
                    Ok(Some(bytes))
                }
            },
        }
    }

    /// Runs the TLS handshake if the rate limit allows it.
    async fn rate_limited_tls_handshake(
        &mut self,
        tls: &ServerTls,
        hello: &[u8],
        state: Option<G::State>,
    ) -> Result<CompletedHandshake<G::State>, HandshakeError> {
        if !(self.admit)() {
            // Best effort: the connection is closed either way.
            let _ = self.stream.try_write(&self.greeter.throttled_response());
            return Err(HandshakeError::Throttled);
        }
        self.tls_handshake(tls, hello, state).await
    }

    async fn tls_handshake(
        &mut self,
        tls: &ServerTls,
        hello: &[u8],
        state: Option<G::State>,
    ) -> Result<CompletedHandshake<G::State>, HandshakeError> {
        let connection =
            ServerConnection::new(tls.config.clone()).map_err(|e| HandshakeError::Tls(e.into()))?;
        let mut layers = Box::new(Layers::with_tls(connection));
        let handshake = drive_tls_handshake(self.stream, &mut layers, hello);
        let early = with_timeout("TLS handshake", tls.timeout(), handshake).await?;
        if layers.tls().is_some_and(|connection| !tls.is_pinned(connection)) {
            return Err(HandshakeError::NotPinned);
        }
        let info = layers.tls().map(TlsInfo::from_connection);
        Ok(CompletedHandshake {
            layers: Some(layers),
            tls: info,
            ws: None,
            early_data: early,
            state,
        })
    }
}

/// Drives the TLS handshake, and returns any protocol bytes that arrived with its last records.
async fn drive_tls_handshake(
    stream: &mut TcpStream,
    layers: &mut Layers,
    hello: &[u8],
) -> Result<Vec<u8>, HandshakeError> {
    const STAGE: &str = "TLS handshake";
    let mut early = Vec::new();
    decode_and_respond(stream, layers, hello, &mut early, STAGE).await?;
    let mut raw = vec![0; READ_BYTES];
    while layers.is_handshaking() {
        let len = stream.read(&mut raw).await?;
        decode_and_respond(stream, layers, &raw[..len], &mut early, STAGE).await?;
        if len == 0 {
            return Err(HandshakeError::Aborted { stage: STAGE });
        }
    }
    Ok(early)
}

/// Runs the HTTP upgrade and starts the WebSocket layer. `request` holds the bytes already read during the TLS handshake.
async fn upgrade(
    stream: &mut TcpStream,
    layers: &mut Layers,
    mut request: Vec<u8>,
    websocket: &WebsocketSecurity,
) -> Result<WsInfo, HandshakeError> {
    const STAGE: &str = "WebSocket upgrade";
    let over_tls = layers.tls().is_some();
    let mut raw = vec![0; READ_BYTES];
    let mut parsed_bytes = 0;
    loop {
        // Only a newline can complete a request, so a client that sends single bytes does not trigger a parse for each.
        let is_new_line =
            request[parsed_bytes..].contains(&b'\n') || request.len() >= upgrade::MAX_REQUEST_BYTES;
        let parsed = if is_new_line {
            upgrade::parse(&request, over_tls, &websocket.rules)
        } else {
            Ok(None)
        };
        parsed_bytes = request.len();
        match parsed {
            Ok(None) => {}
            Ok(Some(accepted)) => {
                send(stream, layers, &accepted.response).await?;
                layers.start_websocket(accepted.options);
                return Ok(accepted.info);
            }
            Err(refusal) => {
                send(stream, layers, &refusal.response()).await?;
                return Err(refusal.into());
            }
        }
        let len = stream.read(&mut raw).await?;
        let decoded = decode_and_respond(stream, layers, &raw[..len], &mut request, STAGE).await?;
        if len == 0 || decoded == Decoded::Closed {
            return Err(HandshakeError::Aborted { stage: STAGE });
        }
    }
}

/// Decodes `raw` and sends the layers' response, including the alert if decoding fails.
async fn decode_and_respond(
    stream: &mut TcpStream,
    layers: &mut Layers,
    raw: &[u8],
    plain: &mut Vec<u8>,
    stage: &'static str,
) -> Result<Decoded, HandshakeError> {
    let mut wire = Vec::new();
    match layers.decode(raw, plain, &mut wire) {
        Ok(decoded) => {
            stream
                .write_all(&wire)
                .await
                .map_err(|_| HandshakeError::Aborted { stage })?;
            Ok(decoded)
        }
        Err(error) => {
            if !is_not_tls(&error) {
                // Best effort: the connection is closed either way.
                let _ = stream.write_all(&wire).await;
            }
            Err(HandshakeError::Tls(error))
        }
    }
}

/// Whether the peer does not speak TLS at all. As in Go, such a peer gets no alert, because it could not read one.
fn is_not_tls(error: &LayerError) -> bool {
    matches!(error, LayerError::Tls(rustls::Error::InvalidMessage(_)))
}

async fn send(stream: &mut TcpStream, layers: &mut Layers, plain: &[u8]) -> Result<(), HandshakeError> {
    let mut wire = Vec::new();
    layers.encode(plain, &mut wire).map_err(HandshakeError::Tls)?;
    Ok(stream.write_all(&wire).await?)
}

async fn with_timeout<T>(
    stage: &'static str,
    limit: Duration,
    work: impl Future<Output = Result<T, HandshakeError>>,
) -> Result<T, HandshakeError> {
    tokio::time::timeout(limit, work)
        .await
        .unwrap_or(Err(HandshakeError::Timeout { stage }))
}
