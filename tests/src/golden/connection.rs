//! A plain socket to a server, read message by message.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::escape::{Piece, Template};
use super::{nkey, server_message};

/// Read and write timeout of the socket.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(10);

/// Lets the server read each byte separately. Yielding instead would cost whole time slices on a busy machine, and the server's
/// timers would expire in the middle of a scenario.
const BYTE_PAUSE: Duration = Duration::from_micros(1);

/// Number of equal bytes that count as padding.
const PADDING_RUN: usize = 64;

/// Strategy for splitting a step's bytes into writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteSplit {
    /// All bytes of a step in one write.
    Whole,
    /// One write per byte, to exercise every split point of every command.
    Bytes,
}

/// Outcome of reading the next message.
#[derive(Debug)]
pub enum Incoming {
    Message(Vec<u8>),
    /// The server closed the connection. Holds the bytes of any incomplete message.
    End(Vec<u8>),
    /// The read timed out. Holds the bytes of any incomplete message.
    TimedOut(Vec<u8>),
}

#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    buffer: Vec<u8>,
    split: WriteSplit,
    nonce: String,
    /// The server's initial INFO, in transcript form.
    pub initial_info: String,
}

impl Connection {
    /// Connects and reads the initial INFO.
    ///
    /// # Errors
    /// The connection fails, or the first message is not an INFO.
    pub fn open(address: SocketAddr, split: WriteSplit) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(SOCKET_TIMEOUT))?;
        stream.set_write_timeout(Some(SOCKET_TIMEOUT))?;
        let mut connection = Self {
            stream,
            buffer: Vec::new(),
            split,
            nonce: String::new(),
            initial_info: String::new(),
        };
        let first = connection.receive()?;
        let Incoming::Message(bytes) = &first else {
            anyhow::bail!("instead of INFO: {first:?}")
        };
        let fields = server_message::info(bytes).with_context(|| format!("instead of INFO: {first:?}"))?;
        connection.nonce = fields
            .get("nonce")
            .and_then(|nonce| nonce.as_str())
            .unwrap_or_default()
            .to_owned();
        connection.initial_info = server_message::describe(bytes, address.port());
        Ok(connection)
    }

    /// Sends the template's bytes. Write errors are ignored, because the next read reveals a closed connection.
    ///
    /// # Errors
    /// The template asks for a signature with an invalid nkey seed.
    pub fn send(&mut self, template: &Template) -> Result<()> {
        let mut bytes = Vec::new();
        for piece in &template.0 {
            match piece {
                Piece::Bytes(piece) => bytes.extend_from_slice(piece),
                Piece::Signature(seed) => bytes.extend(nkey::sign(seed, &self.nonce)?.into_bytes()),
            }
        }
        self.send_bytes(&bytes);
        Ok(())
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) {
        if self.split == WriteSplit::Whole {
            drop(self.stream.write_all(bytes));
            return;
        }
        for (at, byte) in bytes.iter().enumerate() {
            if self.stream.write_all(&[*byte]).is_err() {
                return;
            }
            // Long runs of one byte are padding. With pauses, they would take seconds.
            if bytes.get(at..at + PADDING_RUN) != Some(&[*byte; PADDING_RUN]) {
                #[allow(clippy::disallowed_methods)] // a blocking client, on its own thread
                thread::sleep(BYTE_PAUSE);
            }
        }
    }

    /// # Errors
    /// Any socket error other than a close or a timeout.
    pub fn receive(&mut self) -> Result<Incoming> {
        let mut chunk = [0; 16 * 1024];
        loop {
            if let Some(length) = server_message::length(&self.buffer) {
                return Ok(Incoming::Message(self.buffer.drain(..length).collect()));
            }
            match self.stream.read(&mut chunk) {
                Ok(0) => return Ok(Incoming::End(std::mem::take(&mut self.buffer))),
                Ok(length) => self.buffer.extend_from_slice(&chunk[..length]),
                Err(error) => match error.kind() {
                    // A server that closes with unread input causes a reset. Treat it as a normal close.
                    ErrorKind::ConnectionReset => return Ok(Incoming::End(std::mem::take(&mut self.buffer))),
                    ErrorKind::WouldBlock | ErrorKind::TimedOut => {
                        return Ok(Incoming::TimedOut(std::mem::take(&mut self.buffer)));
                    }
                    ErrorKind::Interrupted => {}
                    _ => return Err(error.into()),
                },
            }
        }
    }
}
