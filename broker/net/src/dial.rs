//! Opens a connection to another server: TCP, then optionally TLS and WebSocket. The caller sets the time limit.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::accept::Accepted;
use crate::layers::{Decoded, Layers};
use crate::upgrade::{MAX_HEADERS, MAX_REQUEST_BYTES, WsInfo, accept_key};

const READ_BYTES: usize = 4096;

/// A connection whose handshakes are in progress.
pub struct Dialed {
    stream: TcpStream,
    layers: Box<Layers>,
    ws: Option<WsInfo>,
    /// Protocol bytes that were read but not consumed.
    input: Vec<u8>,
}

impl Dialed {
    /// # Errors
    /// The TCP connection cannot be established.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            layers: Box::default(),
            ws: None,
            input: Vec::new(),
        })
    }

    /// Runs the TLS handshake. Plaintext that was read but not consumed is discarded, since anyone could have sent it.
    ///
    /// # Errors
    /// The handshake fails, or the server's certificate is not valid for `name`.
    pub async fn start_tls(&mut self, config: Arc<ClientConfig>, name: &str) -> io::Result<()> {
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let connection = ClientConnection::new(config, name).map_err(io::Error::other)?;
        *self.layers = Layers::with_tls(connection);
        self.input.clear();
        self.decode(&[]).await?;
        while self.layers.is_handshaking() {
            self.read().await?;
        }
        Ok(())
    }

    /// Upgrades to WebSocket. `authority` and `path` must be valid in an HTTP request.
    ///
    /// # Errors
    /// The server refuses the upgrade.
    pub async fn start_websocket(&mut self, authority: &str, path: &str) -> io::Result<()> {
        let key = STANDARD.encode(rand::random::<[u8; 16]>());
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {authority}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: 13\r\n\r\n"
        );
        let mut wire = Vec::new();
        let encoded = self.layers.encode(request.as_bytes(), &mut wire);
        encoded.map_err(io::Error::other)?;
        self.stream.write_all(&wire).await?;
        let used = loop {
            match check_response(&self.input, &key)? {
                Some(used) => break used,
                None => self.read().await?,
            }
        };
        let frames = std::mem::take(&mut self.input).split_off(used);
        self.layers.start_websocket_client(frames);
        self.ws = Some(WsInfo {
            path: path.to_owned(),
            ..WsInfo::default()
        });
        self.decode(&[]).await
    }

    /// Reads a line, and returns it with its line end.
    ///
    /// # Errors
    /// The connection ends, or the line is longer than `max_bytes`.
    pub async fn read_line(&mut self, max_bytes: usize) -> io::Result<Vec<u8>> {
        loop {
            if let Some(end) = self.input.iter().position(|byte| *byte == b'\n') {
                return Ok(self.input.drain(..=end).collect());
            }
            if self.input.len() >= max_bytes {
                return Err(io::Error::other("the server's greeting is too long"));
            }
            self.read().await?;
        }
    }

    /// Converts this outbound connection to an `Accepted` with the handshake state `state`, to be served like
    /// an inbound connection.
    ///
    /// # Errors
    /// The socket is closed.
    pub fn finish<S>(self, state: S) -> io::Result<Accepted<S>> {
        Ok(Accepted {
            peer: self.stream.peer_addr()?,
            local: self.stream.local_addr()?,
            stream: self.stream.into_std()?,
            permit: None,
            layers: Some(self.layers).filter(|layers| !layers.is_bare()),
            tls: None,
            ws: self.ws,
            early_data: self.input,
            state: Some(state),
        })
    }

    async fn read(&mut self) -> io::Result<()> {
        let mut raw = vec![0; READ_BYTES];
        match self.stream.read(&mut raw).await? {
            0 => Err(closed()),
            len => self.decode(&raw[..len]).await,
        }
    }

    /// Decodes `raw` through the TLS and WebSocket layers, and sends any output they produce, such as an alert if decoding fails.
    async fn decode(&mut self, raw: &[u8]) -> io::Result<()> {
        let mut wire = Vec::new();
        let decoded = self.layers.decode(raw, &mut self.input, &mut wire);
        let written = self.stream.write_all(&wire).await;
        match decoded.map_err(io::Error::other)? {
            Decoded::Closed if self.input.is_empty() => Err(closed()),
            _ => written,
        }
    }
}

fn closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the server closed the connection")
}

/// Returns the length of a response that accepts the upgrade, or `None` if it is incomplete.
fn check_response(input: &[u8], key: &str) -> io::Result<Option<usize>> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut headers);
    let used = match response.parse(input) {
        Ok(httparse::Status::Complete(used)) => used,
        Ok(httparse::Status::Partial) if input.len() < MAX_REQUEST_BYTES => return Ok(None),
        _ => {
            return Err(io::Error::other(
                "the response to the WebSocket upgrade is not HTTP",
            ));
        }
    };
    let accept = accept_key(key);
    let is_proof = |header: &httparse::Header<'_>| {
        header.name.eq_ignore_ascii_case("Sec-WebSocket-Accept") && header.value == accept.as_bytes()
    };
    match response.code.unwrap_or_default() {
        101 if response.headers.iter().any(is_proof) => Ok(Some(used)),
        101 => Err(io::Error::other(
            "the WebSocket upgrade has a wrong Sec-WebSocket-Accept",
        )),
        status => Err(io::Error::other(format!(
            "the WebSocket upgrade got HTTP status {status}"
        ))),
    }
}
