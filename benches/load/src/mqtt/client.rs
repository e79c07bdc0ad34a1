//! A minimal blocking MQTT client.

use std::io::{ErrorKind, Write as _};
use std::net::TcpStream;

use anyhow::{Context as _, Result, anyhow, bail, ensure};

use crate::Target;
use crate::address::Address;
use crate::connection::{INPUT_BYTES, dial};
use crate::holder::HeldConnection;
use crate::input::Input;
use crate::mqtt::packets::{self, Packet, Qos, Session};

#[derive(Debug)]
pub struct Client {
    pub stream: TcpStream,
    pub input: Input,
}

/// Number of handshakes in flight at once, so that the broker can overlap them.
pub(super) const CONNECT_BATCH: usize = 256;

impl Client {
    /// Connects and waits for a successful CONNACK.
    ///
    /// # Errors
    /// The broker is unreachable, or refuses.
    pub fn open(address: &Address, client_id: &str) -> Result<Self> {
        let mut client = Self::send_connect(address, client_id, Session::Clean)?;
        client.await_connack()?;
        Ok(client)
    }

    /// Opens `count` connections round-robin over the nodes, each subscribed to `filter(index)`.
    ///
    /// # Errors
    /// A connection or subscription fails.
    pub fn subscribe_many(
        target: &Target,
        count: usize,
        qos: Qos,
        filter: impl Fn(usize) -> String,
        mut opened: impl FnMut(usize),
    ) -> Result<Vec<Self>> {
        let mut all: Vec<Self> = Vec::with_capacity(count);
        while all.len() < count {
            let first = all.len();
            let last = count.min(first + CONNECT_BATCH);
            for index in first..last {
                let client =
                    Self::send_connect(target.address(index), &client_id("s", index), Session::Clean);
                all.push(client.with_context(|| format!("connection {} of {count}", index + 1))?);
            }
            for (index, client) in all.iter_mut().enumerate().skip(first) {
                client.await_connack()?;
                client.write(&packets::subscribe(&filter(index), qos))?;
            }
            for client in &mut all[first..] {
                client.await_suback(qos)?;
            }
            opened(last);
        }
        Ok(all)
    }

    /// Connects and sends CONNECT, without waiting for CONNACK.
    pub(super) fn send_connect(address: &Address, client_id: &str, session: Session) -> Result<Self> {
        let client = Self {
            stream: dial(address)?,
            input: Input::with_capacity(INPUT_BYTES),
        };
        client.write(&packets::connect(client_id, &address.login, session))?;
        Ok(client)
    }

    pub(super) fn await_connack(&mut self) -> Result<()> {
        let code = self.await_packet("CONNACK", |packet| match packet {
            Packet::ConnAck(code) => Some(code),
            _ => None,
        })?;
        let reason = match code {
            0 => return Ok(()),
            1 => "MQTT 3.1.1 is not supported",
            2 => "client ID rejected",
            3 => "server unavailable",
            4 => "bad user name or password",
            5 => "not authorized",
            _ => "unknown reason",
        };
        bail!("the broker refused the connection: {reason} (CONNACK with code {code})")
    }

    pub(super) fn await_suback(&mut self, qos: Qos) -> Result<()> {
        let code = self.await_packet("SUBACK", |packet| match packet {
            Packet::SubAck(code) => Some(code),
            _ => None,
        })?;
        ensure!(code <= 2, "the broker refused a subscription");
        ensure!(
            code == qos as u8,
            "the broker granted QoS {code} instead of QoS {}",
            qos as u8
        );
        Ok(())
    }

    /// Waits for the first packet that `wanted` accepts. Earlier packets are discarded; later ones stay buffered.
    pub(super) fn await_packet<T>(&mut self, name: &str, wanted: impl Fn(Packet) -> Option<T>) -> Result<T> {
        let mut next = || loop {
            let Some((packet, len)) = packets::scan(self.input.buffered())? else {
                self.fill()?;
                continue;
            };
            self.input.consume(len);
            if let Some(found) = wanted(packet) {
                return anyhow::Ok(found);
            }
        };
        next().with_context(|| format!("waiting for {name}"))
    }

    /// Reads once and calls `each` for every complete packet.
    ///
    /// # Errors
    /// The broker closes the connection, times out or sends invalid data; or `each` fails.
    pub fn read(&mut self, mut each: impl FnMut(Packet) -> Result<()>) -> Result<()> {
        self.fill()?;
        let mut at = 0;
        while let Some((packet, len)) = packets::scan(&self.input.buffered()[at..])? {
            each(packet)?;
            at += len;
        }
        self.input.consume(at);
        Ok(())
    }

    fn fill(&mut self) -> Result<()> {
        let Err(error) = self.input.fill(&self.stream) else {
            return Ok(());
        };
        match error.kind() {
            ErrorKind::Interrupted => Ok(()),
            ErrorKind::WouldBlock => bail!("timed out waiting for the broker"),
            ErrorKind::UnexpectedEof => bail!("the broker closed the connection; its log may say why"),
            _ => Err(anyhow!(error).context("connection lost")),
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

/// Returns a client ID that is unique per process, role and index, within the 23 bytes that every broker must accept.
#[must_use]
pub fn client_id(role: &str, index: usize) -> String {
    format!("{role}{}x{index}", std::process::id())
}
