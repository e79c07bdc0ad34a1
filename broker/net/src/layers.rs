//! Sans-I/O layers between a socket and a protocol: optional TLS below optional WebSocket framing.

use std::io::{self, BufRead as _, Write as _};

use rustls::{Connection, ServerConnection};
use thiserror::Error;

use crate::tls;
use crate::ws::{Progress, WebSocket, WsError, WsOptions};

/// Plaintext passed to TLS per write: two full records.
const ENCRYPT_STEP_BYTES: usize = 32 * 1024;
/// Maximum WebSocket input kept for the next call after [`Decoded::More`].
pub const MAX_BACKLOG_BYTES: usize = 1024 * 1024;

/// Outcome of a decode call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// All input is decoded.
    Open,
    /// The output limit was reached. Consume `plain`, then call again with empty input until the result is no longer `More`.
    More,
    /// The peer closed the connection. Consume `plain`, send `wire`, then close the socket.
    Closed,
}

/// A fatal connection error. Any alert or close frame for the peer is already in `wire`.
#[derive(Debug, Error)]
pub enum LayerError {
    #[error("{0}")]
    Tls(#[from] rustls::Error),
    #[error("{0}")]
    WebSocket(#[from] WsError),
    #[error("TLS buffer error: {0}")]
    Io(#[from] io::Error),
    #[error("decode backlog exceeds {MAX_BACKLOG_BYTES} bytes")]
    Backlog,
}

impl LayerError {
    /// Describes the error, with a remedy if one is known.
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::Tls(error) => tls::describe_error(error),
            error => error.to_string(),
        }
    }
}

/// TLS and WebSocket state of one connection.
#[derive(Debug, Default)]
pub struct Layers {
    tls: Option<Box<Connection>>,
    ws: Option<WebSocket>,
    /// WebSocket input that the last call left undecoded.
    backlog: Vec<u8>,
    tls_ended: bool,
}

impl Layers {
    pub fn with_tls(connection: impl Into<Connection>) -> Self {
        Self {
            tls: Some(Box::new(connection.into())),
            ..Self::default()
        }
    }

    /// Treats all further data (inside TLS, or on the bare socket) as WebSocket frames.
    pub fn start_websocket(&mut self, options: WsOptions) {
        self.ws = Some(WebSocket::new(options));
    }

    /// The TLS connection of an accepted socket, for its peer and parameters.
    pub fn tls(&self) -> Option<&ServerConnection> {
        match self.tls.as_deref()? {
            Connection::Server(connection) => Some(connection),
            Connection::Client(_) => None,
        }
    }

    /// Treats all further data as the frames of a WebSocket that this side has opened. `frames` followed the upgrade response.
    pub(crate) fn start_websocket_client(&mut self, frames: Vec<u8>) {
        self.backlog = frames;
        self.ws = Some(WebSocket::client());
    }

    pub fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_handshaking())
    }

    /// Whether the connection is plain TCP.
    pub fn is_bare(&self) -> bool {
        self.tls.is_none() && self.ws.is_none()
    }

    /// Decodes bytes read from the socket. Appends protocol bytes to `plain`, and bytes to send immediately (TLS records, pongs,
    /// close frames) to `wire`.
    ///
    /// # Errors
    /// Malformed TLS records or frames. Alerts and close frames for the peer are in `wire`.
    pub fn decode(
        &mut self,
        raw: &[u8],
        plain: &mut Vec<u8>,
        wire: &mut Vec<u8>,
    ) -> Result<Decoded, LayerError> {
        if self.backlog.len() > MAX_BACKLOG_BYTES {
            return Err(LayerError::Backlog);
        }
        match (&mut self.tls, &mut self.ws) {
            (None, None) => plain.extend_from_slice(raw),
            (Some(tls), None) => self.tls_ended |= decrypt(tls, raw, plain, wire)?,
            (None, Some(ws)) if self.backlog.is_empty() => {
                return unframe(ws, raw, &mut self.backlog, plain, wire);
            }
            (None, Some(ws)) => {
                let mut framed = std::mem::take(&mut self.backlog);
                framed.extend_from_slice(raw);
                return unframe(ws, &framed, &mut self.backlog, plain, wire);
            }
            (Some(tls), Some(ws)) => {
                let mut framed = std::mem::take(&mut self.backlog);
                self.tls_ended |= decrypt(tls, raw, &mut framed, wire)?;
                let mut responses = Vec::new();
                let decoded = unframe(ws, &framed, &mut self.backlog, plain, &mut responses);
                encrypt(tls, &responses, wire)?;
                let decoded = decoded?;
                if decoded != Decoded::Open {
                    return Ok(decoded);
                }
            }
        }
        Ok(if self.tls_ended {
            Decoded::Closed
        } else {
            Decoded::Open
        })
    }

    /// Encodes protocol bytes and appends them to `wire`. With WebSocket, each call produces a separate message.
    ///
    /// # Errors
    /// The TLS connection rejects the write, for example because it is closed.
    pub fn encode(&mut self, plain: &[u8], wire: &mut Vec<u8>) -> Result<(), LayerError> {
        match (&mut self.tls, &mut self.ws) {
            (None, None) => wire.extend_from_slice(plain),
            (Some(tls), None) => encrypt(tls, plain, wire)?,
            (None, Some(ws)) => ws.encode(plain, wire),
            (Some(tls), Some(ws)) => {
                let mut framed = Vec::new();
                ws.encode(plain, &mut framed);
                encrypt(tls, &framed, wire)?;
            }
        }
        Ok(())
    }

    /// Appends a WebSocket close frame with `code` and `reason`, and TLS `close_notify`. Call it once, as the last write.
    pub fn close(&mut self, code: u16, reason: &str, wire: &mut Vec<u8>) {
        let mut frame = Vec::new();
        if let Some(ws) = &mut self.ws {
            ws.close(code, reason, &mut frame);
        }
        match &mut self.tls {
            None => wire.append(&mut frame),
            Some(tls) => {
                // If encryption fails, the connection closes without `close_notify`.
                if encrypt(tls, &frame, wire).is_ok() {
                    tls.send_close_notify();
                    let _ = flush(tls, wire);
                }
            }
        }
    }
}

/// Decrypts TLS records. Returns true once the peer has closed its side.
fn decrypt(
    tls: &mut Connection,
    mut raw: &[u8],
    plain: &mut Vec<u8>,
    wire: &mut Vec<u8>,
) -> Result<bool, LayerError> {
    let mut ended = false;
    while !raw.is_empty() && !ended {
        ended = tls.read_tls(&mut raw)? == 0;
        match tls.process_new_packets() {
            Ok(state) => ended |= state.peer_has_closed(),
            Err(error) => {
                flush(tls, wire)?;
                return Err(error.into());
            }
        }
        take_plaintext(tls, plain)?;
    }
    flush(tls, wire)?;
    Ok(ended)
}

fn take_plaintext(tls: &mut Connection, plain: &mut Vec<u8>) -> Result<(), LayerError> {
    let mut reader = tls.reader();
    loop {
        let taken = match reader.fill_buf() {
            Ok(chunk) => {
                plain.extend_from_slice(chunk);
                chunk.len()
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(error) => return Err(error.into()),
        };
        if taken == 0 {
            return Ok(());
        }
        reader.consume(taken);
    }
}

fn encrypt(tls: &mut Connection, plain: &[u8], wire: &mut Vec<u8>) -> Result<(), LayerError> {
    for step in plain.chunks(ENCRYPT_STEP_BYTES) {
        tls.writer().write_all(step)?;
        flush(tls, wire)?;
    }
    Ok(())
}

fn flush(tls: &mut Connection, wire: &mut Vec<u8>) -> Result<(), LayerError> {
    while tls.wants_write() {
        tls.write_tls(wire)?;
    }
    Ok(())
}

fn unframe(
    ws: &mut WebSocket,
    framed: &[u8],
    backlog: &mut Vec<u8>,
    plain: &mut Vec<u8>,
    wire: &mut Vec<u8>,
) -> Result<Decoded, LayerError> {
    match ws.decode(framed, plain, wire)? {
        Progress::Done => Ok(Decoded::Open),
        Progress::Paused { used } => {
            backlog.extend_from_slice(&framed[used..]);
            Ok(Decoded::More)
        }
        Progress::Closed => Ok(Decoded::Closed),
    }
}
