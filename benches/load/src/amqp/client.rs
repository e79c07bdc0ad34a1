//! A minimal blocking AMQP 0-9-1 client.

use std::io::{ErrorKind, Write as _};
use std::net::TcpStream;

use anyhow::{Context as _, Result, anyhow, bail};
use wire_amqp::{
    ChannelOpen, ConnectionOpen, ConnectionStartOk, ConnectionTuneOk, FrameKind, Method, PROTOCOL_HEADER,
    Parsed, Table, encode, parse,
};

use crate::address::{Address, Login};
use crate::connection::{INPUT_BYTES, dial};
use crate::holder::HeldConnection;
use crate::input::Input;

/// An authenticated connection with one open channel.
#[derive(Debug)]
pub struct Client {
    pub stream: TcpStream,
    input: Input,
}

pub const CHANNEL: u16 = 1;
/// A frame size that all brokers accept.
pub const MAX_FRAME_BYTES: usize = 128 << 10;

/// The response for SASL PLAIN.
pub(super) fn credentials(address: &Address) -> String {
    let (name, password) = match &address.login {
        Login::None => ("guest", "guest"),
        Login::Token(token) => (&**token, ""),
        Login::User { name, password } => (&**name, &**password),
    };
    format!("\0{name}\0{password}")
}

impl Client {
    /// Connects, logs in and opens the channel.
    ///
    /// # Errors
    /// The broker cannot be reached, or refuses.
    pub fn open(address: &Address) -> Result<Self> {
        let mut client = Self {
            stream: dial(address)?,
            input: Input::with_capacity(INPUT_BYTES),
        };
        client.write(PROTOCOL_HEADER)?;
        client.await_method("connection.start", |method| {
            matches!(method, Method::ConnectionStart(_))
        })?;
        let response = credentials(address);
        let start = ConnectionStartOk {
            client_properties: Table::default(),
            mechanism: "PLAIN",
            response: response.as_bytes(),
            locale: "en_US",
        };
        client.send_method(0, start)?;
        client
            .await_method("connection.tune", |method| {
                matches!(method, Method::ConnectionTune(_))
            })
            .context("authentication failed")?;
        let mut out = Vec::new();
        let tune = ConnectionTuneOk {
            channel_max: CHANNEL,
            frame_max: MAX_FRAME_BYTES as u32,
            // Disable heartbeats, so that idle connections need no attention.
            heartbeat: 0,
        };
        encode::method(&mut out, 0, tune);
        let open = ConnectionOpen {
            virtual_host: "/",
            capabilities: "",
            insist: false,
        };
        encode::method(&mut out, 0, open);
        encode::method(&mut out, CHANNEL, ChannelOpen { out_of_band: "" });
        client.write(&out)?;
        client.await_method("channel.open-ok", |method| {
            matches!(method, Method::ChannelOpenOk(_))
        })?;
        Ok(client)
    }

    /// Sends a method on the channel and waits for the first method that satisfies `is_response`.
    ///
    /// # Errors
    /// The broker refuses, or does not respond.
    pub fn call<'a>(
        &mut self,
        method: impl Into<Method<'a>>,
        is_response: impl Fn(&Method<'_>) -> bool,
    ) -> Result<()> {
        let method = method.into();
        let name = method.name();
        self.send_method(CHANNEL, method)?;
        self.await_method(&format!("the response to {name}"), is_response)
    }

    fn send_method<'a>(&self, channel: u16, method: impl Into<Method<'a>>) -> Result<()> {
        let mut out = Vec::new();
        encode::method(&mut out, channel, method);
        self.write(&out)
    }

    fn await_method(&mut self, name: &str, wanted: impl Fn(&Method<'_>) -> bool) -> Result<()> {
        self.await_methods(name, 1, wanted)
    }

    /// Waits for `count` responses to methods that were already sent.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn await_methods(
        &mut self,
        name: &str,
        count: usize,
        wanted: impl Fn(&Method<'_>) -> bool,
    ) -> Result<()> {
        let mut found = 0;
        while found < count {
            self.read(|method| {
                found += usize::from(wanted(method));
                Ok(())
            })
            .with_context(|| format!("waiting for {name}"))?;
        }
        Ok(())
    }

    /// Reads once and calls `each` for every method. Content frames are skipped.
    ///
    /// # Errors
    /// The broker closes the channel or connection, times out or sends invalid data; or `each` fails.
    pub fn read(&mut self, mut each: impl FnMut(&Method<'_>) -> Result<()>) -> Result<()> {
        match self.input.fill(&self.stream) {
            Ok(()) => {}
            Err(error) => match error.kind() {
                ErrorKind::Interrupted => return Ok(()),
                ErrorKind::WouldBlock => bail!("timed out waiting for the broker"),
                ErrorKind::UnexpectedEof => bail!("the broker closed the connection; its log may say why"),
                _ => return Err(anyhow!(error).context("connection lost")),
            },
        }
        let mut at = 0;
        while let Parsed::Frame(frame, len) = parse(&self.input.buffered()[at..], MAX_FRAME_BYTES)? {
            if frame.kind == FrameKind::Method {
                let method = Method::parse(frame.payload)?;
                match &method {
                    Method::ChannelClose(close) => bail!("the broker refused: {}", close.reply_text),
                    Method::ConnectionClose(close) => bail!("the broker refused: {}", close.reply_text),
                    Method::BasicCancel(_) => bail!("the broker cancelled a consumer"),
                    method => each(method)?,
                }
            }
            at += len;
        }
        self.input.consume(at);
        Ok(())
    }

    /// Enlarges the receive buffer to reduce the number of reads.
    pub fn grow_input(&mut self) {
        self.input.grow(crate::input::LARGE_INPUT_BYTES);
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
