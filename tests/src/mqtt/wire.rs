//! A raw MQTT client connection that exposes every packet.

use std::collections::{HashMap, VecDeque};
use std::io::ErrorKind;
use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Packet, Properties, Publish, Version, frame, id, text};
use crate::deadline::Deadline;
use crate::wire::WAIT_TIMEOUT;

/// A raw MQTT connection. It acknowledges messages only on request. Dropping it closes the socket without DISCONNECT.
#[derive(Debug)]
pub struct Wire {
    stream: BufReader<TcpStream>,
    version: Version,
    /// Session Present flag of the CONNACK.
    pub session_present: bool,
    pub connack_properties: Properties,
    /// Number of messages that arrived with a topic alias in place of their topic.
    pub omitted_topics: usize,
    last_packet_id: u16,
    /// Topic aliases assigned by the server.
    aliases: HashMap<u32, String>,
    /// Messages received while waiting for another packet.
    buffered: VecDeque<Publish>,
}

impl Wire {
    /// Opens a TCP connection without sending CONNECT.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn open(address: SocketAddr, version: Version) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream: BufReader::new(stream),
            version,
            session_present: false,
            connack_properties: Properties::default(),
            omitted_topics: 0,
            last_packet_id: 0,
            aliases: HashMap::new(),
            buffered: VecDeque::new(),
        })
    }

    /// # Errors
    /// The connection is closed.
    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) -> Result<()> {
        timeout(WAIT_TIMEOUT, self.stream.write_all(bytes.as_ref()))
            .await
            .context("the server does not read")??;
        Ok(())
    }

    /// Reads the next packet; `None` once the connection has closed.
    ///
    /// # Errors
    /// Nothing arrives within [`WAIT_TIMEOUT`], or the packet is malformed.
    pub async fn next(&mut self) -> Result<Option<Packet>> {
        timeout(WAIT_TIMEOUT, self.read())
            .await
            .context("the server says nothing")?
    }

    async fn read(&mut self) -> Result<Option<Packet>> {
        let first = match self.stream.read_u8().await {
            Ok(first) => first,
            Err(error) if is_closed(error.kind()) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let mut length = 0;
        let mut shift = 0;
        loop {
            let byte = self.stream.read_u8().await?;
            length |= usize::from(byte & 0x7F) << shift;
            shift += 7;
            if byte < 0x80 {
                break;
            }
            ensure!(shift < 28, "a length of more than four bytes");
        }
        let mut body = vec![0; length];
        self.stream.read_exact(&mut body).await?;
        let mut packet = Packet::decode(first, &body, self.version)?;
        if let Packet::Publish(publish) = &mut packet {
            self.resolve_alias(publish)?;
        }
        Ok(Some(packet))
    }

    /// Records a new topic alias, or fills in the topic of a known one.
    fn resolve_alias(&mut self, publish: &mut Publish) -> Result<()> {
        if let Some(alias) = publish.properties.number(id::TOPIC_ALIAS) {
            if publish.topic.is_empty() {
                publish.topic = self.aliases.get(&alias).context("an unknown alias")?.clone();
                self.omitted_topics += 1;
            } else {
                self.aliases.insert(alias, publish.topic.clone());
            }
        }
        ensure!(!publish.topic.is_empty(), "no topic");
        Ok(())
    }

    /// # Errors
    /// As for [`Wire::next`], or the connection has closed.
    pub async fn packet(&mut self) -> Result<Packet> {
        self.next().await?.context("the server closed the connection")
    }

    /// Reads the next packet other than PUBLISH, buffering messages for [`Wire::message`].
    async fn response(&mut self) -> Result<Packet> {
        let deadline = Deadline::start();
        loop {
            deadline.check()?;
            match self.packet().await? {
                Packet::Publish(publish) => self.buffered.push_back(publish),
                other => return Ok(other),
            }
        }
    }

    /// Returns the next message without acknowledging it.
    ///
    /// # Errors
    /// Another packet arrives, or the wait times out.
    pub async fn message(&mut self) -> Result<Publish> {
        if let Some(publish) = self.buffered.pop_front() {
            return Ok(publish);
        }
        match self.packet().await? {
            Packet::Publish(publish) => Ok(publish),
            other => bail!("no message, but {other:?}"),
        }
    }

    /// Receives and acknowledges the next message.
    ///
    /// # Errors
    /// Another packet arrives, or the wait times out.
    pub async fn receive_and_ack(&mut self) -> Result<Publish> {
        let publish = self.message().await?;
        self.acknowledge(&publish).await?;
        Ok(publish)
    }

    /// Receives and acknowledges messages up to the one with payload `last`. Returns the payloads that preceded it.
    ///
    /// # Errors
    /// Another packet arrives, or the wait times out.
    pub async fn receive_until(&mut self, last: &str) -> Result<Vec<String>> {
        let mut payloads = Vec::new();
        let deadline = Deadline::start();
        loop {
            deadline.check()?;
            let publish = self.receive_and_ack().await?;
            if publish.payload_text() == last {
                return Ok(payloads);
            }
            payloads.push(publish.payload_text().to_owned());
        }
    }

    /// Sends PINGREQ and returns the messages received before PINGRESP, without acknowledging them.
    ///
    /// # Errors
    /// Another packet arrives, or the wait times out.
    pub async fn round_trip(&mut self) -> Result<Vec<Publish>> {
        self.send([0xC0, 0]).await?;
        let response = self.response().await?;
        ensure!(response == Packet::Pong, "no PINGRESP, but {response:?}");
        Ok(self.buffered.drain(..).collect())
    }

    /// Completes the receiver's side of the message's QoS handshake.
    ///
    /// # Errors
    /// The server does not send the expected PUBREL.
    pub async fn acknowledge(&mut self, publish: &Publish) -> Result<()> {
        match publish.qos {
            0 => Ok(()),
            1 => self.ack(4, publish.packet_id).await,
            _ => {
                self.ack(5, publish.packet_id).await?;
                self.expect_ack(6, publish.packet_id).await?;
                self.ack(7, publish.packet_id).await
            }
        }
    }

    /// Sends PUBACK (4), PUBREC (5), PUBREL (6) or PUBCOMP (7).
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn ack(&mut self, kind: u8, packet_id: u16) -> Result<()> {
        let flags = if kind == 6 { 2 } else { 0 };
        self.send(frame(kind << 4 | flags, &packet_id.to_be_bytes()))
            .await
    }

    /// Waits for the acknowledgement with the given packet type and ID, and returns its reason code.
    ///
    /// # Errors
    /// Another packet arrives, or the wait times out.
    pub async fn expect_ack(&mut self, wanted_kind: u8, wanted_id: u16) -> Result<u8> {
        match self.response().await? {
            Packet::Ack {
                kind,
                packet_id,
                code,
            } if (kind, packet_id) == (wanted_kind, wanted_id) => Ok(code),
            other => bail!("no packet {wanted_kind} for {wanted_id}, but {other:?}"),
        }
    }

    /// Returns the next packet ID, wrapping from 65,535 to 1.
    pub fn next_packet_id(&mut self) -> u16 {
        self.last_packet_id = self.last_packet_id.checked_add(1).unwrap_or(1);
        self.last_packet_id
    }

    /// Publishes and completes the QoS handshake. Returns the reason code of the PUBACK or PUBREC, or 0 at QoS 0.
    ///
    /// # Errors
    /// The server does not complete the handshake.
    pub async fn publish(&mut self, publish: &Publish) -> Result<u8> {
        let packet_id = if publish.qos > 0 { self.next_packet_id() } else { 0 };
        let publish = Publish {
            packet_id,
            ..publish.clone()
        };
        self.send(publish.encode(self.version)).await?;
        match publish.qos {
            0 => Ok(0),
            1 => self.expect_ack(4, packet_id).await,
            _ => {
                let code = self.expect_ack(5, packet_id).await?;
                if code < 0x80 {
                    self.ack(6, packet_id).await?;
                    self.expect_ack(7, packet_id).await?;
                }
                Ok(code)
            }
        }
    }

    /// Subscribes to one filter and returns the reason code. `options` holds the QoS and the MQTT 5 subscription flags.
    ///
    /// # Errors
    /// No matching SUBACK arrives.
    pub async fn subscribe(&mut self, filter: &str, options: u8) -> Result<u8> {
        self.subscribe_with(filter, options, Properties::default()).await
    }

    /// Like [`Wire::subscribe`], with SUBSCRIBE properties.
    ///
    /// # Errors
    /// No matching SUBACK arrives.
    pub async fn subscribe_with(&mut self, filter: &str, options: u8, properties: Properties) -> Result<u8> {
        let mut rest = text(filter);
        rest.push(options);
        let codes = self.request(8, properties, &rest).await?;
        ensure!(codes.len() == 1, "{codes:?} for one filter");
        Ok(codes[0])
    }

    /// Unsubscribes and returns the reason code, which is 0 before MQTT 5.
    ///
    /// # Errors
    /// No matching UNSUBACK arrives.
    pub async fn unsubscribe(&mut self, filter: &str) -> Result<u8> {
        let codes = self.request(10, Properties::default(), &text(filter)).await?;
        Ok(codes.first().copied().unwrap_or(0))
    }

    /// Sends SUBSCRIBE (8) or UNSUBSCRIBE (10), and returns the reason codes of the acknowledgement.
    async fn request(&mut self, kind: u8, properties: Properties, rest: &[u8]) -> Result<Vec<u8>> {
        let request_id = self.next_packet_id();
        let mut body = request_id.to_be_bytes().to_vec();
        if self.version == Version::V5 {
            body.extend(properties.encode());
        }
        body.extend(rest);
        self.send(frame(kind << 4 | 2, &body)).await?;
        match self.response().await? {
            Packet::SubscriptionAck {
                kind: response_kind,
                packet_id,
                codes,
            } if (response_kind, packet_id) == (kind + 1, request_id) => Ok(codes),
            other => bail!("packet {kind} was answered with {other:?}"),
        }
    }

    /// Sends DISCONNECT and waits for the server to close the connection.
    ///
    /// # Errors
    /// The server keeps the connection open, or sends its own DISCONNECT.
    pub async fn disconnect(self) -> Result<()> {
        self.disconnect_with(&[]).await
    }

    /// Like [`Wire::disconnect`], with `rest` (reason code and properties) as the packet's body.
    ///
    /// # Errors
    /// The server keeps the connection open, or sends its own DISCONNECT.
    pub async fn disconnect_with(mut self, rest: &[u8]) -> Result<()> {
        self.send(frame(0xE0, rest)).await?;
        let code = self.await_close().await?;
        ensure!(code.is_none(), "DISCONNECT was answered with {code:?}");
        Ok(())
    }

    /// Reads until the connection closes. Returns the reason code of the server's DISCONNECT, if it sent one.
    ///
    /// # Errors
    /// A packet is malformed, or the connection stays open.
    pub async fn await_close(&mut self) -> Result<Option<u8>> {
        let mut reason = None;
        let deadline = Deadline::start();
        while let Some(packet) = self.next().await? {
            deadline.check()?;
            if let Packet::Disconnect { code, .. } = packet {
                reason = Some(code);
            }
        }
        Ok(reason)
    }
}

fn is_closed(kind: ErrorKind) -> bool {
    // A server that closes with unread input resets the connection.
    matches!(
        kind,
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof
    )
}
