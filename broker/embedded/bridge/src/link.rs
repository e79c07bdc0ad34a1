//! One side of a bridge: a socket with its read and write buffers.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};

use crate::config::Version;
use crate::error::BridgeError;
use crate::wire::{ConnAck, Packet, read};
use crate::writer::{ConnectOptions, PacketWriter};

const READ_BYTES: usize = 64 << 10;

/// A connection, with TLS or without.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

pub(crate) struct Link {
    pub(crate) inbox: Inbox,
    pub(crate) outbox: Outbox,
    keep_alive: Duration,
    last_ping: Instant,
    pings: u64,
}

pub(crate) struct Inbox {
    /// The broker's name in error messages.
    side: &'static str,
    version: Version,
    read_half: ReadHalf<Box<dyn Socket>>,
    input: BytesMut,
    pub(crate) last_received: Instant,
    pub(crate) pongs: u64,
}

pub(crate) struct Outbox {
    side: &'static str,
    write_half: WriteHalf<Box<dyn Socket>>,
    pub(crate) writer: PacketWriter,
    is_flushed: bool,
}

impl Link {
    pub(crate) fn new(side: &'static str, version: Version, socket: Box<dyn Socket>) -> Self {
        let (read_half, write_half) = tokio::io::split(socket);
        Self {
            inbox: Inbox {
                side,
                version,
                read_half,
                input: BytesMut::new(),
                last_received: Instant::now(),
                pongs: 0,
            },
            keep_alive: Duration::ZERO,
            last_ping: Instant::now(),
            pings: 0,
            outbox: Outbox {
                side,
                write_half,
                writer: PacketWriter::new(version),
                is_flushed: true,
            },
        }
    }

    /// Sends PINGREQ. Returns the value that [`Inbox::pongs`] will have once it is answered.
    pub(crate) fn ping(&mut self) -> u64 {
        self.outbox.writer.ping();
        self.last_ping = Instant::now();
        self.pings += 1;
        self.pings
    }

    pub(crate) fn check_keep_alive(&mut self) -> Result<(), BridgeError> {
        if self.inbox.last_received.elapsed() > self.keep_alive * 3 / 2 {
            return Err(BridgeError::KeepAliveTimeout {
                side: self.inbox.side,
            });
        }
        if self.last_ping.elapsed() >= self.keep_alive / 2 {
            self.ping();
        }
        Ok(())
    }

    /// Whether no ping has been sent for `limit`, or for half the keep-alive interval.
    pub(crate) fn is_idle(&self, limit: Duration) -> bool {
        self.last_ping.elapsed() >= limit.min(self.keep_alive / 2)
    }

    /// Sends CONNECT and waits for CONNACK.
    pub(crate) async fn handshake(&mut self, options: ConnectOptions) -> Result<ConnAck, BridgeError> {
        let side = self.inbox.side;
        let requested_s = options.keep_alive_s;
        self.outbox.writer.connect(options);
        self.outbox.send_all().await?;
        match self.inbox.next().await? {
            Packet::ConnAck(connack) => {
                // If the broker disables the keep-alive, still monitor it at the requested interval.
                let seconds = connack
                    .keep_alive_s
                    .filter(|seconds| *seconds > 0)
                    .unwrap_or(requested_s);
                self.keep_alive = Duration::from_secs(seconds.into());
                Ok(connack)
            }
            Packet::Refused(code, why) => Err(BridgeError::Refused { side, code, why }),
            _ => Err(self.inbox.malformed("unexpected packet before CONNACK")),
        }
    }
}

impl Inbox {
    /// Reads some bytes. Cancel safe.
    pub(crate) async fn fill(&mut self) -> Result<(), BridgeError> {
        if self.input.capacity() - self.input.len() < READ_BYTES / 8 {
            self.input.reserve(READ_BYTES);
        }
        if self
            .read_half
            .read_buf(&mut self.input)
            .await
            .map_err(|error| closed_error(self.side, &error))?
            == 0
        {
            return Err(closed_error(self.side, &"no reason given"));
        }
        self.last_received = Instant::now();
        Ok(())
    }

    /// Returns the next complete packet in the buffer, if any.
    pub(crate) fn try_next(&mut self) -> Result<Option<Packet>, BridgeError> {
        match read(self.version, &mut self.input) {
            Ok(Some(Packet::Disconnect(code, why))) => Err(BridgeError::Closed {
                side: self.side,
                code,
                why,
            }),
            Ok(packet) => {
                self.pongs += u64::from(matches!(packet, Some(Packet::PingResp)));
                Ok(packet)
            }
            Err(why) => Err(self.malformed(&why)),
        }
    }

    /// Waits for the next packet. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Packet, BridgeError> {
        loop {
            match self.try_next()? {
                Some(packet) => return Ok(packet),
                None => self.fill().await?,
            }
        }
    }

    pub(crate) fn malformed(&self, why: &str) -> BridgeError {
        BridgeError::Malformed {
            side: self.side,
            why: why.to_owned(),
        }
    }
}

fn closed_error(side: &'static str, why: &impl ToString) -> BridgeError {
    BridgeError::Closed {
        side,
        code: None,
        why: why.to_string(),
    }
}

impl Outbox {
    pub(crate) fn has_pending(&self) -> bool {
        !self.writer.out.is_empty() || !self.is_flushed
    }

    /// Writes part of the pending output, or flushes it. Cancel safe.
    pub(crate) async fn send(&mut self) -> Result<(), BridgeError> {
        if self.writer.out.is_empty() {
            self.write_half
                .flush()
                .await
                .map_err(|error| closed_error(self.side, &error))?;
            self.is_flushed = true;
        } else {
            self.is_flushed = false;
            self.write_half
                .write_buf(&mut self.writer.out)
                .await
                .map_err(|error| closed_error(self.side, &error))?;
        }
        Ok(())
    }

    pub(crate) async fn send_all(&mut self) -> Result<(), BridgeError> {
        while self.has_pending() {
            self.send().await?;
        }
        Ok(())
    }
}
