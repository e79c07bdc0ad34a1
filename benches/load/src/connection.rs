//! A minimal blocking NATS connection.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use crate::address::{Address, Login};
use crate::frames::Frame;
use crate::input::Input;
use crate::target::Target;

/// Socket read and write timeout.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(30);

/// Initial receive buffer size; small, because there may be 15,000 connections.
pub const INPUT_BYTES: usize = 2 << 10;

/// Opens a TCP connection with `TCP_NODELAY` and read and write timeouts.
///
/// # Errors
/// The connection fails.
pub fn dial(address: &Address) -> Result<TcpStream> {
    let stream = TcpStream::connect((address.host.as_str(), address.port))
        .with_context(|| format!("cannot connect to {}:{}", address.host, address.port))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(SOCKET_TIMEOUT))?;
    stream.set_write_timeout(Some(SOCKET_TIMEOUT))?;
    Ok(stream)
}

/// Whether a connection gets the headers of messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Headers {
    Accepted,
    /// For a subscriber that counts bytes: a broker may add a header to some messages, such as a trace context.
    Refused,
}

/// A NATS client connection and its receive buffer.
#[derive(Debug)]
pub struct Connection {
    pub stream: TcpStream,
    pub input: Input,
}

impl Connection {
    /// Connects without waiting for INFO.
    ///
    /// # Errors
    /// The connection fails.
    pub fn dial(address: &Address) -> Result<Self> {
        Ok(Self {
            stream: dial(address)?,
            input: Input::with_capacity(INPUT_BYTES),
        })
    }

    /// Waits for INFO, then writes CONNECT, `commands` and PING.
    ///
    /// # Errors
    /// The server does not speak NATS, or the connection broke.
    fn send_connect(&mut self, address: &Address, headers: Headers, commands: &[u8]) -> Result<()> {
        self.await_frame("INFO", |frame| matches!(frame, Frame::Info(_)))?;
        let mut options = connect_options(&address.login);
        if headers == Headers::Refused {
            options["headers"] = json!(false);
            options["no_responders"] = json!(false);
        }
        let mut out = format!("CONNECT {options}\r\n").into_bytes();
        out.extend_from_slice(commands);
        out.extend_from_slice(b"PING\r\n");
        self.stream.write_all(&out).context("connection lost")
    }

    /// Connects and waits until the server has processed CONNECT and `commands`.
    ///
    /// # Errors
    /// The server is unreachable, or refuses.
    pub fn open(address: &Address, commands: &[u8]) -> Result<Self> {
        let mut connection = Self::dial(address)?;
        connection.send_connect(address, Headers::Accepted, commands)?;
        connection.await_pong()?;
        Ok(connection)
    }

    /// Opens `count` connections round-robin over the nodes, sending `commands(index)` on each. Handshakes run in batches, so
    /// that the server can overlap them.
    ///
    /// # Errors
    /// A connection cannot be opened.
    pub fn open_many(
        target: &Target,
        count: usize,
        commands: impl FnMut(usize) -> Vec<u8>,
        opened: impl FnMut(usize),
    ) -> Result<Vec<Self>> {
        Self::open_many_with(Headers::Accepted, target, count, commands, opened)
    }

    pub(crate) fn open_many_with(
        headers: Headers,
        target: &Target,
        count: usize,
        mut commands: impl FnMut(usize) -> Vec<u8>,
        mut opened: impl FnMut(usize),
    ) -> Result<Vec<Self>> {
        const CONNECT_BATCH: usize = 256;
        let mut all = Vec::with_capacity(count);
        while all.len() < count {
            let first = all.len();
            let last = count.min(first + CONNECT_BATCH);
            for index in first..last {
                let connection = Self::dial(target.address(index));
                all.push(connection.with_context(|| format!("connection {} of {count}", index + 1))?);
            }
            for (index, connection) in all.iter_mut().enumerate().skip(first) {
                connection.send_connect(target.address(index), headers, &commands(index))?;
            }
            // A server may send a second INFO after its first PONG. A second round trip consumes it, so that callers that count
            // bytes receive only messages.
            for connection in &mut all[first..] {
                connection.await_pong()?;
                connection.ping()?;
            }
            for connection in &mut all[first..] {
                connection.await_pong()?;
            }
            opened(last);
        }
        Ok(all)
    }

    /// Waits until the server has processed everything written so far.
    ///
    /// # Errors
    /// As [`Self::await_pong`].
    pub fn round_trip(&mut self) -> Result<()> {
        self.ping()?;
        self.await_pong()
    }

    /// Returns the `server_name` from the server's INFO.
    ///
    /// # Errors
    /// The server is unreachable, or reports no name.
    pub fn server_name(address: &Address) -> Result<String> {
        let mut name = None;
        Self::dial(address)?.await_frame("INFO", |frame| match frame {
            Frame::Info(text) => {
                let info: Value = serde_json::from_slice(text).unwrap_or_default();
                name = info["server_name"].as_str().map(str::to_owned);
                true
            }
            _ => false,
        })?;
        name.context("the server did not report its name")
    }

    fn ping(&mut self) -> Result<()> {
        self.stream.write_all(b"PING\r\n").context("connection lost")
    }

    /// Waits for the PONG to a PING that was already sent, skipping messages.
    ///
    /// # Errors
    /// The server sends an error, times out or closes the connection.
    pub fn await_pong(&mut self) -> Result<()> {
        self.await_frame("PONG", |frame| matches!(frame, Frame::Pong))
    }

    fn await_frame(&mut self, name: &str, mut wanted: impl FnMut(&Frame<'_>) -> bool) -> Result<()> {
        let Self { stream, input } = self;
        let mut found = false;
        while !found {
            input
                .fill(&*stream)
                .with_context(|| format!("waiting for {name}"))?;
            input.drain(|frame| {
                found |= wanted(&frame);
                if frame == Frame::Ping {
                    (&*stream).write_all(b"PONG\r\n")?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}

fn connect_options(login: &Login) -> Value {
    let mut options = json!({
        "verbose": false,
        "pedantic": false,
        "headers": true,
        "no_responders": true,
        "protocol": 1,
        "lang": "rust",
        "version": env!("CARGO_PKG_VERSION"),
        "name": "mainstem bench",
    });
    match login {
        Login::None => {}
        Login::Token(token) => options["auth_token"] = json!(token),
        Login::User { name, password } => {
            options["user"] = json!(name);
            options["pass"] = json!(password);
        }
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_login_goes_into_connect() {
        let user = Login::User {
            name: "a".into(),
            password: "b".into(),
        };
        assert_eq!(connect_options(&user)["user"], "a");
        assert_eq!(connect_options(&user)["pass"], "b");
        assert_eq!(connect_options(&Login::Token("t".into()))["auth_token"], "t");
        assert_eq!(connect_options(&Login::None)["user"], Value::Null);
    }
}
