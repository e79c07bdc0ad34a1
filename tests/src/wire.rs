//! A raw NATS client that exposes every frame, for tests that inspect or violate the protocol.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tokio::io::{
    AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadHalf, WriteHalf,
};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::deadline::Deadline;

/// Timeout for reading or writing one frame; about a thousand times what a healthy broker needs.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A frame from the server. PINGs are answered automatically and never returned.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    Info(Value),
    Ok,
    Pong,
    /// The text of an `-ERR` line, without its quotes.
    Error(String),
    Message(Message),
}

/// A MSG or HMSG delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub subject: String,
    pub sid: String,
    /// Reply subject, or empty if there is none.
    pub reply: String,
    /// The header block, empty for a plain message.
    pub headers: Vec<u8>,
    pub payload: Vec<u8>,
}

/// A connection of the NATS protocol over any stream.
#[derive(Debug)]
pub struct Wire<S> {
    reader: BufReader<ReadHalf<S>>,
    writer: WriteHalf<S>,
}

impl Wire<TcpStream> {
    /// Opens a TCP connection without sending CONNECT.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        // Without this, Nagle's algorithm makes consecutive small writes wait for delayed ACKs.
        stream.set_nodelay(true)?;
        Ok(Self::new(stream))
    }

    /// Opens a connection and logs in, with `fields` added to CONNECT.
    ///
    /// # Errors
    /// The connection fails, or the server refuses the login.
    pub async fn login(address: SocketAddr, fields: &str) -> Result<Self> {
        let mut wire = Self::open(address).await?;
        wire.connect(fields).await?;
        Ok(wire)
    }
}

impl<S: AsyncRead + AsyncWrite> Wire<S> {
    pub fn new(stream: S) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        Self {
            reader: BufReader::new(reader),
            writer,
        }
    }

    /// Returns the underlying stream, for example to wrap it in TLS. Buffered input is lost.
    #[must_use]
    pub fn into_stream(self) -> S
    where
        S: Unpin,
    {
        self.reader.into_inner().unsplit(self.writer)
    }

    /// Reads INFO, then logs in with `fields` added to CONNECT. Returns that first INFO.
    ///
    /// # Errors
    /// The server refuses the login.
    pub async fn connect(&mut self, fields: &str) -> Result<Value> {
        let info = self.info().await?;
        self.send_connect(fields).await?;
        Ok(info)
    }

    /// Sends CONNECT with `fields` added, then a PING. Waits for the PONG and for the INFO that follows the first PONG.
    ///
    /// # Errors
    /// The server refuses the login.
    pub async fn send_connect(&mut self, fields: &str) -> Result<()> {
        let comma = if fields.is_empty() { "" } else { "," };
        let line = format!(
            "CONNECT {{\"verbose\":false,\"pedantic\":false,\"protocol\":1,\"headers\":true,\"no_responders\":true{comma}{fields}}}\r\n"
        );
        self.send(line).await?;
        self.round_trip().await?;
        self.info().await.map(drop)
    }

    /// # Errors
    /// The connection is closed.
    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) -> Result<()> {
        timeout(WAIT_TIMEOUT, self.writer.write_all(bytes.as_ref()))
            .await
            .context("the server does not read")??;
        Ok(self.writer.flush().await?)
    }

    /// Half-closes the connection. The server's output can still be read.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn shutdown(&mut self) -> Result<()> {
        Ok(self.writer.shutdown().await?)
    }

    /// # Errors
    /// The connection is closed.
    pub async fn publish(&mut self, subject: &str, payload: impl AsRef<[u8]>) -> Result<()> {
        self.send(encode_publish(subject, payload)).await
    }

    /// Reads the next frame, which must be INFO.
    ///
    /// # Errors
    /// Another frame arrives.
    pub async fn info(&mut self) -> Result<Value> {
        match self.frame().await? {
            Frame::Info(info) => Ok(info),
            other => bail!("no INFO, but {other:?}"),
        }
    }

    /// Reads the next message, skipping INFO frames.
    ///
    /// # Errors
    /// Another frame arrives, or the wait times out.
    pub async fn message(&mut self) -> Result<Message> {
        loop {
            match self.frame().await? {
                Frame::Message(message) => return Ok(message),
                Frame::Info(_) => {}
                other => bail!("no message, but {other:?}"),
            }
        }
    }

    /// Sends PING and returns the messages that arrive before the PONG, which include all those caused by earlier commands.
    ///
    /// # Errors
    /// The connection closes, or the server sends `-ERR`.
    pub async fn round_trip(&mut self) -> Result<Vec<Message>> {
        self.send("PING\r\n").await?;
        let mut messages = Vec::new();
        let deadline = Deadline::start();
        loop {
            deadline.check()?;
            match self.frame().await? {
                Frame::Pong => return Ok(messages),
                Frame::Message(message) => messages.push(message),
                Frame::Info(_) | Frame::Ok => {}
                Frame::Error(text) => bail!("-ERR {text}"),
            }
        }
    }

    /// Reads until the connection closes, and returns the text of every `-ERR` received.
    ///
    /// # Errors
    /// A frame is malformed, or the connection stays open.
    pub async fn await_close(&mut self) -> Result<Vec<String>> {
        let mut errors = Vec::new();
        let deadline = Deadline::start();
        while let Some(frame) = self.next().await? {
            deadline.check()?;
            if let Frame::Error(text) = frame {
                errors.push(text);
            }
        }
        Ok(errors)
    }

    /// # Errors
    /// As for [`Wire::next`], or the connection has closed.
    pub async fn frame(&mut self) -> Result<Frame> {
        self.next().await?.context("the server closed the connection")
    }

    /// Reads the next frame; `None` once the connection has closed.
    ///
    /// # Errors
    /// Nothing arrives within [`WAIT_TIMEOUT`], or the frame is malformed.
    pub async fn next(&mut self) -> Result<Option<Frame>> {
        timeout(WAIT_TIMEOUT, self.read_frame())
            .await
            .context("the server says nothing")?
    }

    async fn read_frame(&mut self) -> Result<Option<Frame>> {
        loop {
            let mut line = Vec::new();
            match self.reader.read_until(b'\n', &mut line).await {
                Ok(0) => return Ok(None),
                Ok(_) if line.ends_with(b"\r\n") => {}
                Ok(_) => bail!("the connection ended within a line"),
                Err(error) if is_closed(error.kind()) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
            let line = String::from_utf8(line)?;
            let (verb, rest) = line.trim_end().split_once(' ').unwrap_or((line.trim_end(), ""));
            return Ok(Some(match verb {
                "INFO" => Frame::Info(serde_json::from_str(rest)?),
                "+OK" => Frame::Ok,
                "PONG" => Frame::Pong,
                "-ERR" => Frame::Error(rest.trim_matches('\'').to_owned()),
                "MSG" => Frame::Message(self.read_message(rest, false).await?),
                "HMSG" => Frame::Message(self.read_message(rest, true).await?),
                "PING" => {
                    self.writer.write_all(b"PONG\r\n").await?;
                    self.writer.flush().await?;
                    continue;
                }
                _ => bail!("no frame: {line:?}"),
            }));
        }
    }

    async fn read_message(&mut self, arguments: &str, has_headers: bool) -> Result<Message> {
        let mut words: Vec<&str> = arguments.split(' ').collect();
        let size: usize = words.pop().context("a size")?.parse()?;
        let header_len: usize = if has_headers {
            words.pop().context("a header size")?.parse()?
        } else {
            0
        };
        ensure!(matches!(words.len(), 2 | 3), "{arguments:?}");
        let mut bytes = vec![0; size + 2];
        self.reader.read_exact(&mut bytes).await?;
        ensure!(bytes.ends_with(b"\r\n"), "a message without its end");
        bytes.truncate(size);
        let payload = bytes.split_off(header_len);
        Ok(Message {
            subject: words[0].to_owned(),
            sid: words[1].to_owned(),
            reply: words.get(2).copied().unwrap_or_default().to_owned(),
            headers: bytes,
            payload,
        })
    }
}

/// Encodes a PUB command.
pub fn encode_publish(subject: &str, payload: impl AsRef<[u8]>) -> Vec<u8> {
    let payload = payload.as_ref();
    let mut bytes = format!("PUB {subject} {}\r\n", payload.len()).into_bytes();
    bytes.extend_from_slice(payload);
    bytes.extend_from_slice(b"\r\n");
    bytes
}

fn is_closed(kind: ErrorKind) -> bool {
    // A server that closes with unread input resets the connection. A TLS close without `close_notify` also counts as a normal
    // close.
    matches!(
        kind,
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof
    )
}
