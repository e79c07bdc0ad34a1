//! One side of a bridge: a socket, what has come by it, and what is to go.

use std::time::Instant;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};

use crate::config::Version;
use crate::error::BridgeError;
use crate::pen::Pen;
use crate::wire::{Packet, Welcome, read};

const READ_BYTES: usize = 64 << 10;

/// A connection, with TLS or without.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

pub(crate) struct Link {
    pub(crate) inbox: Inbox,
    pub(crate) outbox: Outbox,
}

pub(crate) struct Inbox {
    /// Whose words they are, for people.
    side: &'static str,
    version: Version,
    from: ReadHalf<Box<dyn Socket>>,
    input: BytesMut,
    pub(crate) last_heard: Instant,
}

pub(crate) struct Outbox {
    to: WriteHalf<Box<dyn Socket>>,
    pub(crate) pen: Pen,
    is_flushed: bool,
}

impl Link {
    pub(crate) fn new(side: &'static str, version: Version, socket: Box<dyn Socket>) -> Self {
        let (from, to) = tokio::io::split(socket);
        Self {
            inbox: Inbox {
                side,
                version,
                from,
                input: BytesMut::new(),
                last_heard: Instant::now(),
            },
            outbox: Outbox {
                to,
                pen: Pen::new(version),
                is_flushed: true,
            },
        }
    }

    /// Sends what is to go, and waits for the answer to CONNECT.
    pub(crate) async fn welcome(&mut self) -> Result<Welcome, BridgeError> {
        let side = self.inbox.side;
        self.outbox.send_all().await?;
        match self.inbox.next().await? {
            Packet::Welcome(welcome) => Ok(welcome),
            Packet::Refused(why) => Err(BridgeError::Refused { side, why }),
            _ => Err(self.inbox.malformed("unexpected packet before CONNACK")),
        }
    }
}

impl Inbox {
    /// Reads some bytes. Cancel safe.
    pub(crate) async fn fill(&mut self) -> Result<(), BridgeError> {
        self.input.reserve(READ_BYTES);
        if self.from.read_buf(&mut self.input).await? == 0 {
            return Err(self.ended("closed".into()));
        }
        self.last_heard = Instant::now();
        Ok(())
    }

    /// The next packet of those that have come whole.
    pub(crate) fn take(&mut self) -> Result<Option<Packet>, BridgeError> {
        match read(self.version, &mut self.input) {
            Ok(Some(Packet::Bye(why))) => Err(self.ended(why)),
            Ok(packet) => Ok(packet),
            Err(why) => Err(self.malformed(&why)),
        }
    }

    /// Waits for the next packet. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Packet, BridgeError> {
        loop {
            match self.take()? {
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

    fn ended(&self, why: String) -> BridgeError {
        BridgeError::Ended { side: self.side, why }
    }
}

impl Outbox {
    pub(crate) fn has_more(&self) -> bool {
        !self.pen.out.is_empty() || !self.is_flushed
    }

    /// Writes some of what is to go. Cancel safe.
    pub(crate) async fn send(&mut self) -> Result<(), BridgeError> {
        if self.pen.out.is_empty() {
            self.to.flush().await?;
            self.is_flushed = true;
        } else {
            self.is_flushed = false;
            self.to.write_buf(&mut self.pen.out).await?;
        }
        Ok(())
    }

    pub(crate) async fn send_all(&mut self) -> Result<(), BridgeError> {
        while self.has_more() {
            self.send().await?;
        }
        Ok(())
    }
}
