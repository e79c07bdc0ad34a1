//! An AMQP 0-9-1 test client over any stream, which exposes the broker's methods as events.

mod event;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub use self::event::{Delivery, Event};
use self::event::{read_delivery_tag_and_flags, read_short_string};
use crate::deadline::in_time;
use crate::server::WAIT_TIMEOUT;

/// Class ID and method ID.
type MethodId = (u16, u16);

const CLOSE: MethodId = (10, 50);
const BLOCKED: MethodId = (10, 60);
const UNBLOCKED: MethodId = (10, 61);
const CHANNEL_CLOSE: MethodId = (20, 40);
const CANCEL: MethodId = (60, 30);
const RETURN: MethodId = (60, 50);
const DELIVER: MethodId = (60, 60);
const ACK: MethodId = (60, 80);
const NACK: MethodId = (60, 120);

/// The client's only channel.
const CHANNEL: u16 = 1;
const FRAME_END: u8 = 0xce;
const FRAME_HEADER_BYTES: usize = 7;

/// The SASL mechanism and its credentials.
#[derive(Clone, Copy, Debug)]
pub enum Login<'a> {
    Plain(&'a str, &'a str),
    /// Authentication by TLS client certificate.
    External,
}

/// A connection with one channel.
#[derive(Debug)]
pub struct Client<S = TcpStream> {
    /// Whether publishes set the `mandatory` flag.
    pub mandatory: bool,
    stream: S,
    input: Vec<u8>,
    /// Events received while waiting for a response.
    events: VecDeque<Event>,
}

/// Returns the server's AMQP address.
///
/// # Errors
/// The server reported no AMQP listener.
pub fn address(server: &crate::server::Server) -> Result<SocketAddr> {
    server.address("amqp")
}

pub(crate) fn write_short_string(out: &mut Vec<u8>, text: &str) {
    out.push(text.len() as u8);
    out.extend(text.as_bytes());
}

pub(crate) fn write_long_string(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend((bytes.len() as u32).to_be_bytes());
    out.extend(bytes);
}

/// An empty field table.
const EMPTY_TABLE: [u8; 4] = [0; 4];

impl Client {
    /// Connects and logs in as `guest`, which has full access if no users are configured.
    ///
    /// # Errors
    /// As [`Client::login`].
    pub async fn connect(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        Self::login(stream, Login::Plain("guest", "guest")).await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// Authenticates, and opens the virtual host `/` and a channel.
    ///
    /// # Errors
    /// The broker refuses; the error is its reply text.
    pub async fn login(stream: S, login: Login<'_>) -> Result<Self> {
        Self::login_with_heartbeat(stream, login, 0).await
    }

    /// Like [`login`](Self::login), with a heartbeat timeout. The client sends no heartbeats.
    ///
    /// # Errors
    /// As [`login`](Self::login).
    pub async fn login_with_heartbeat(stream: S, login: Login<'_>, seconds: u16) -> Result<Self> {
        let mut client = Self {
            mandatory: false,
            stream,
            input: Vec::new(),
            events: VecDeque::new(),
        };
        client.stream.write_all(b"AMQP\0\0\x09\x01").await?;
        client.await_response((10, 10)).await?;
        let mut capability_fields = Vec::new();
        for capability in ["connection.blocked", "authentication_failure_close"] {
            write_short_string(&mut capability_fields, capability);
            capability_fields.extend(b"t\x01");
        }
        let mut capabilities = Vec::new();
        write_short_string(&mut capabilities, "capabilities");
        capabilities.push(b'F');
        write_long_string(&mut capabilities, &capability_fields);
        let mut start = Vec::new();
        write_long_string(&mut start, &capabilities);
        match login {
            Login::Plain(name, password) => {
                write_short_string(&mut start, "PLAIN");
                write_long_string(&mut start, format!("\0{name}\0{password}").as_bytes());
            }
            Login::External => {
                write_short_string(&mut start, "EXTERNAL");
                write_long_string(&mut start, b"");
            }
        }
        write_short_string(&mut start, "en_US");
        client.send_method(0, (10, 11), &start).await?;
        client.await_response((10, 30)).await?;
        let tuning = [&b"\0\x01\0\x02\0\0"[..], &seconds.to_be_bytes()].concat();
        client.send_method(0, (10, 31), &tuning).await?;
        client.send_method(0, (10, 40), b"\x01/\0\0").await?;
        client.await_response((10, 41)).await?;
        client.call((20, 10), b"\0", (20, 11)).await?;
        Ok(client)
    }

    async fn send_method(&mut self, channel: u16, (class, method): MethodId, arguments: &[u8]) -> Result<()> {
        let id = [class.to_be_bytes(), method.to_be_bytes()].concat();
        self.send_frame(1, channel, &[&id, arguments].concat()).await
    }

    async fn send_frame(&mut self, kind: u8, channel: u16, payload: &[u8]) -> Result<()> {
        let mut frame = vec![kind];
        frame.extend(channel.to_be_bytes());
        write_long_string(&mut frame, payload);
        frame.push(FRAME_END);
        Ok(in_time(self.stream.write_all(&frame)).await??)
    }

    /// Sends a method on the channel and returns the arguments of its response.
    pub(crate) async fn call(
        &mut self,
        method: MethodId,
        arguments: &[u8],
        response: MethodId,
    ) -> Result<Vec<u8>> {
        self.send_method(CHANNEL, method, arguments).await?;
        self.await_response(response).await
    }

    async fn await_response(&mut self, wanted: MethodId) -> Result<Vec<u8>> {
        loop {
            let (id, arguments) = self.read_method().await?;
            if id == wanted {
                return Ok(arguments);
            }
            let event = self.read_event(id, &arguments).await?;
            self.events.push_back(event);
        }
    }

    /// Reads the next method and its arguments. A connection or channel close becomes an error.
    async fn read_method(&mut self) -> Result<(MethodId, Vec<u8>)> {
        loop {
            let (kind, payload) = self.read_frame().await?;
            let Some((&[a, b, c, d], arguments)) = payload.split_first_chunk().filter(|_| kind == 1) else {
                continue;
            };
            let id = (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]));
            if id == CLOSE || id == CHANNEL_CLOSE {
                let (text, _) = read_short_string(arguments.get(2..).unwrap_or_default())?;
                bail!("{text}");
            }
            return Ok((id, arguments.to_vec()));
        }
    }

    async fn read_frame(&mut self) -> Result<(u8, Vec<u8>)> {
        loop {
            if let Some(&[kind, _, _, a, b, c, d]) = self.input.first_chunk::<FRAME_HEADER_BYTES>() {
                let end = FRAME_HEADER_BYTES + u32::from_be_bytes([a, b, c, d]) as usize;
                if self.input.len() > end {
                    ensure!(self.input[end] == FRAME_END, "a frame without its end");
                    let frame: Vec<u8> = self.input.drain(..=end).collect();
                    return Ok((kind, frame[FRAME_HEADER_BYTES..end].to_vec()));
                }
            }
            let read = timeout(WAIT_TIMEOUT, self.stream.read_buf(&mut self.input)).await;
            ensure!(
                read.context("the broker says nothing")?? > 0,
                "the connection has ended"
            );
        }
    }

    async fn read_event(&mut self, id: MethodId, arguments: &[u8]) -> Result<Event> {
        Ok(match id {
            DELIVER => {
                let (_, rest) = read_short_string(arguments)?;
                let (tag, redelivered) = read_delivery_tag_and_flags(rest)?;
                let (exchange, rest) = read_short_string(rest.get(9..).unwrap_or_default())?;
                let (properties, body) = self.read_content().await?;
                Event::Delivery(Delivery {
                    tag,
                    redelivered: redelivered & 1 == 1,
                    exchange,
                    routing_key: read_short_string(rest)?.0,
                    properties,
                    body,
                })
            }
            RETURN => {
                self.read_content().await?;
                Event::Returned
            }
            ACK | NACK => {
                let (tag, bits) = read_delivery_tag_and_flags(arguments)?;
                Event::Confirm {
                    tag,
                    multiple: bits & 1 == 1,
                    is_stored: id == ACK,
                }
            }
            BLOCKED => Event::Blocked(read_short_string(arguments)?.0),
            UNBLOCKED => Event::Unblocked,
            CANCEL => Event::Cancelled,
            other => bail!("nobody asked for {other:?}"),
        })
    }

    /// Reads a message's encoded properties and body.
    pub(crate) async fn read_content(&mut self) -> Result<(Vec<u8>, String)> {
        let (_, header) = self.read_frame().await?;
        let len = header.get(4..12).context("a header")?.try_into()?;
        let len = u64::from_be_bytes(len) as usize;
        let mut body = Vec::new();
        while body.len() < len {
            body.extend(self.read_frame().await?.1);
        }
        Ok((header[12..].to_vec(), String::from_utf8(body)?))
    }

    /// Returns the next event.
    ///
    /// # Errors
    /// The broker closes the channel or connection, or times out.
    pub async fn next(&mut self) -> Result<Event> {
        if let Some(event) = self.events.pop_front() {
            return Ok(event);
        }
        let (id, arguments) = self.read_method().await?;
        self.read_event(id, &arguments).await
    }

    /// Number of buffered events that [`next`](Self::next) has not returned yet.
    #[must_use]
    pub fn buffered_events(&self) -> usize {
        self.events.len()
    }

    /// Whether the broker sends nothing for `time`.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn is_silent(&mut self, time: Duration) -> Result<bool> {
        if !self.events.is_empty() || !self.input.is_empty() {
            return Ok(false);
        }
        match timeout(time, self.stream.read_buf(&mut self.input)).await {
            Err(_) => Ok(true),
            Ok(read) => {
                ensure!(read? > 0, "the connection has ended");
                Ok(false)
            }
        }
    }

    /// Returns the next delivery.
    ///
    /// # Errors
    /// The next event is not a delivery.
    pub async fn next_delivery(&mut self) -> Result<Delivery> {
        match self.next().await? {
            Event::Delivery(delivery) => Ok(delivery),
            other => bail!("{other:?}"),
        }
    }

    /// Declares a durable queue and returns its message count.
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn declare(&mut self, queue: &str) -> Result<u32> {
        self.declare_with(queue, &[]).await
    }

    /// Binds a queue to `amq.direct`.
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn bind(&mut self, queue: &str, key: &str) -> Result<()> {
        let mut bind = vec![0, 0];
        [queue, "amq.direct", key]
            .into_iter()
            .for_each(|text| write_short_string(&mut bind, text));
        bind.push(0);
        bind.extend(EMPTY_TABLE);
        self.call((50, 20), &bind, (50, 21)).await.map(drop)
    }

    /// Like [`declare`](Self::declare), with arguments. Values that parse as integers are sent as integers.
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn declare_with(&mut self, queue: &str, arguments: &[(&str, &str)]) -> Result<u32> {
        let mut table = Vec::new();
        for (name, value) in arguments {
            write_short_string(&mut table, name);
            if let Ok(number) = value.parse::<i32>() {
                table.push(b'I');
                table.extend(number.to_be_bytes());
            } else {
                table.push(b'S');
                write_long_string(&mut table, value.as_bytes());
            }
        }
        let mut declare = vec![0, 0];
        write_short_string(&mut declare, queue);
        declare.push(0b10);
        write_long_string(&mut declare, &table);
        let declared = self.call((50, 10), &declare, (50, 11)).await?;
        let (_, counts) = read_short_string(&declared)?;
        let count = counts.first_chunk().context("a count")?;
        Ok(u32::from_be_bytes(*count))
    }

    /// Replaces the connection's token.
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn update_secret(&mut self, secret: &str) -> Result<()> {
        let mut update = Vec::new();
        write_long_string(&mut update, secret.as_bytes());
        write_short_string(&mut update, "renewal");
        self.send_method(0, (10, 70), &update).await?;
        self.await_response((10, 71)).await.map(drop)
    }

    /// Enables publisher confirms.
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn enable_confirms(&mut self) -> Result<()> {
        self.call((85, 10), b"\0", (85, 11)).await.map(drop)
    }

    /// Publishes a persistent message to a queue, without waiting for a confirm.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn publish(&mut self, queue: &str, body: &str) -> Result<()> {
        self.publish_to_exchange("", queue, body).await
    }

    /// Like [`publish`](Self::publish), to an exchange.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn publish_to_exchange(&mut self, exchange: &str, key: &str, body: &str) -> Result<()> {
        // Delivery mode 2 (persistent).
        self.publish_with(exchange, key, b"\x10\0\x02", body).await
    }

    /// Publishes with encoded properties.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn publish_with(
        &mut self,
        exchange: &str,
        key: &str,
        properties: &[u8],
        body: &str,
    ) -> Result<()> {
        let mut publish = vec![0, 0];
        write_short_string(&mut publish, exchange);
        write_short_string(&mut publish, key);
        publish.push(self.mandatory.into());
        self.send_method(CHANNEL, (60, 40), &publish).await?;
        let mut header = b"\0\x3c\0\0".to_vec();
        header.extend((body.len() as u64).to_be_bytes());
        header.extend(properties);
        self.send_frame(2, CHANNEL, &header).await?;
        for piece in body.as_bytes().chunks(64 << 10) {
            self.send_frame(3, CHANNEL, piece).await?;
        }
        Ok(())
    }

    /// Publishes to a queue and waits for the confirm. Returns false on a `basic.nack`.
    ///
    /// # Errors
    /// Another event arrives, or none.
    pub async fn publish_confirmed(&mut self, queue: &str, body: &str) -> Result<bool> {
        self.publish(queue, body).await?;
        match self.next().await? {
            Event::Confirm { is_stored, .. } => Ok(is_stored),
            other => bail!("{other:?}"),
        }
    }

    /// Starts consuming from a queue with the given prefetch count.
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn consume(&mut self, queue: &str, prefetch: u16) -> Result<()> {
        let qos = [&[0; 4][..], &prefetch.to_be_bytes(), &[0]].concat();
        self.call((60, 10), &qos, (60, 11)).await?;
        let mut consume = vec![0, 0];
        write_short_string(&mut consume, queue);
        write_short_string(&mut consume, "c");
        consume.push(0);
        consume.extend(EMPTY_TABLE);
        self.call((60, 20), &consume, (60, 21)).await.map(drop)
    }

    /// Acknowledges the delivery `tag`, or with `multiple` all up to it.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn ack(&mut self, tag: u64, multiple: bool) -> Result<()> {
        let ack = [&tag.to_be_bytes()[..], &[multiple.into()]].concat();
        self.send_method(CHANNEL, ACK, &ack).await
    }

    /// Requeues all deliveries up to `tag`, with `basic.nack`.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn requeue_up_to(&mut self, tag: u64) -> Result<()> {
        let nack = [&tag.to_be_bytes()[..], &[0b11]].concat();
        self.send_method(CHANNEL, NACK, &nack).await
    }

    /// Closes the channel. The deliveries that arrive before the response stay buffered.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn close_channel(&mut self) -> Result<()> {
        // Reply code 200, without a text or a failed method.
        let close = b"\0\xc8\0\0\0\0\0";
        self.call(CHANNEL_CLOSE, close, (20, 41)).await.map(drop)
    }

    /// Sends `tx.select`: from now on, acknowledgements take effect at the next [`commit`](Client::commit).
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn begin(&mut self) -> Result<()> {
        self.call((90, 10), b"", (90, 11)).await.map(drop)
    }

    /// # Errors
    /// The outcome of the transaction is unknown.
    pub async fn commit(&mut self) -> Result<()> {
        self.call((90, 20), b"", (90, 21)).await.map(drop)
    }
}
