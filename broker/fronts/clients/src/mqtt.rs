//! An MQTT 5 client.

use std::collections::HashMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use front_common::embedded::Embedded;
use mainstem_core::address;
use mainstem_core::auth::Principal;
use mainstem_core::telemetry::HttpContext;
use rumqttc::v5::mqttbytes::v5::{self, Packet};
use rumqttc::v5::mqttbytes::{self, QoS};
use tokio::time::{Instant, timeout_at};
use wire_mqtt::ReasonCode;

use crate::link::{Link, MAX_UNCONFIRMED};
use crate::{Clients, Error, Inbox, Kind, Message, Result, Verdict, check_length, text, with_timeout};

// First byte of each packet type's fixed header.
const CONNACK: u8 = 0x20;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const SUBACK: u8 = 0x90;
const UNSUBACK: u8 = 0xB0;
const PINGREQ: u8 = 0xC0;
const PINGRESP: u8 = 0xD0;
const DISCONNECT: u8 = 0xE0;

#[derive(Clone, Copy, Default)]
pub struct Connect<'a> {
    /// If empty, the broker assigns one.
    pub client_id: &'a str,
    pub clean: bool,
    /// Session expiry interval. `None` keeps that of the stored session, or means 0 without one.
    pub expiry_s: Option<u32>,
    /// Receive Maximum: the limit on unacknowledged deliveries.
    pub window: Option<u16>,
    pub will: Option<Publish<'a>>,
    pub will_delay_s: u32,
}

#[derive(Clone, Copy, Default)]
pub struct Publish<'a> {
    pub topic: &'a str,
    pub qos: u8,
    pub retain: bool,
    pub expiry_s: Option<u32>,
    pub content_type: Option<&'a str>,
    pub response_topic: Option<&'a str>,
    pub correlation_data: Option<&'a [u8]>,
    pub user_properties: &'a [(String, String)],
    pub payload: &'a [u8],
}

pub struct Client {
    link: Link,
    pub inbox: Inbox,
    pub client_id: String,
    pub session_present: bool,
    /// The broker's maximum QoS; 0 on a node without streams.
    pub max_qos: u8,
    window: u64,
    last_id: u16,
    /// Number of packets that await a response. `refusal` holds the first error among the responses.
    pending_responses: u64,
    refusal: Option<Error>,
    /// Unacknowledged deliveries by packet ID, each with the packet type that acknowledges it. MQTT cannot requeue, so this
    /// client redelivers locally.
    unsettled: HashMap<u16, (u8, Message)>,
    /// Ping interval and next ping time, if the broker imposes a keep-alive.
    ping: Option<(Duration, Instant)>,
}

impl Client {
    #[crate::boxed]
    pub async fn connect(clients: &Clients, principal: &Principal, options: &Connect<'_>) -> Result<Self> {
        let packet = options.encode()?;
        let mut embedded = Embedded::new(principal);
        embedded.keeps_expiry = options.expiry_s.is_none();
        let mut client = Self {
            link: Link::open(&clients.mqtt, embedded),
            inbox: Inbox::new(clients.node.output_budget()),
            client_id: options.client_id.to_owned(),
            session_present: false,
            max_qos: 2,
            window: MAX_UNCONFIRMED,
            last_id: 0,
            pending_responses: 0,
            refusal: None,
            unsettled: HashMap::new(),
            ping: None,
        };
        client.write(&packet, true);
        client.wait_until_pending_below(1).await?;
        Ok(client)
    }

    /// See [`Embedded::set_message_id`].
    pub fn set_message_id(&self, id: &[u8]) {
        self.link.embedded.set_message_id(id);
    }

    /// See [`Embedded::set_http_context`].
    pub fn set_http_context(&self, context: HttpContext) {
        self.link.embedded.set_http_context(context);
    }

    /// Sends a message without waiting for its [confirmation](Self::confirm).
    pub async fn publish(&mut self, message: &Publish<'_>) -> Result<()> {
        let mut packet = message.to_packet()?;
        self.wait_until_pending_below(self.window).await?;
        self.link.writable().await?;
        if message.qos > 0 {
            packet.pkid = self.next_id();
        }
        self.write(&encode(&Packet::Publish(packet))?, message.qos > 0);
        Ok(())
    }

    /// Like [`publish`](Self::publish), but sends a retained message whose MQTT properties are decoded from the header block
    /// `block`.
    #[crate::boxed]
    pub async fn retain(&mut self, topic: &str, qos: u8, block: &[u8], payload: &[u8]) -> Result<()> {
        check_field(topic.as_bytes())?;
        let mut decoded = mainstem_message::mqtt::decode(block, b"");
        if let Some(seconds) = decoded.expiry_s {
            wire_mqtt::encode::property(&mut decoded.properties, &wire_mqtt::Property::ExpiryS(seconds));
        }
        self.wait_until_pending_below(self.window).await?;
        self.link.writable().await?;
        let head = wire_mqtt::encode::Head {
            dup: false,
            qos: wire_mqtt::QoS::from_bits(qos).ok_or_else(invalid_qos)?,
            retain: true,
            topic: topic.as_bytes(),
            id: self.next_id(),
        };
        let version = wire_mqtt::Version::V5;
        let mut packet = Vec::new();
        wire_mqtt::encode::publish_head(&mut packet, version, &head, &decoded.properties, payload.len());
        packet.extend_from_slice(payload);
        wire_mqtt::parse(&packet, Some(version), usize::MAX)
            .map_err(|error| Kind::Invalid.with_message(error.what))?;
        self.write(&packet, qos > 0);
        Ok(())
    }

    /// Waits until the broker has handled everything sent so far.
    pub async fn confirm(&mut self) -> Result<()> {
        self.write(&[PINGREQ, 0], true);
        self.wait_until_pending_below(1).await
    }

    /// Checks the syntax of a subscription.
    pub fn check_filter(filter: &str, level: u8) -> Result<()> {
        encode_subscribe(1, filter, level, false).map(drop)
    }

    /// Subscribes to `filter` with QoS `level`. With `retained`, a new subscription first gets the retained messages.
    pub async fn subscribe(&mut self, filter: &str, level: u8, retained: bool) -> Result<()> {
        let packet = encode_subscribe(self.next_id(), filter, level, retained)?;
        self.write(&packet, true);
        self.confirm().await
    }

    #[crate::boxed]
    pub async fn unsubscribe(&mut self, filter: &str) -> Result<()> {
        check_field(filter.as_bytes())?;
        let pkid = self.next_id();
        self.write(
            &encode(&Packet::Unsubscribe(v5::Unsubscribe {
                pkid,
                filters: vec![filter.to_owned()],
                properties: None,
            }))?,
            true,
        );
        self.wait_until_pending_below(1).await
    }

    pub async fn settle(&mut self, verdicts: &[(u64, Verdict)]) -> Result<()> {
        for &(tag, verdict) in verdicts {
            let id = tag as u16;
            if matches!(verdict, Verdict::Requeue | Verdict::Release) {
                if let Some((_, message)) = self.unsettled.get(&id) {
                    self.inbox.push(Message {
                        redelivered: true,
                        ..message.clone()
                    });
                }
            } else if let Some((packet, _)) = self.unsettled.remove(&id) {
                self.send_ack(packet, id.to_be_bytes());
            }
        }
        self.confirm().await
    }

    /// Disconnects without publishing the will. Dropping the client publishes it.
    pub async fn disconnect(&mut self) {
        self.link.pipe.write(&[DISCONNECT, 0]);
        while with_timeout(self.link.fill()).await.is_ok() {
            self.link.input.clear();
        }
    }

    /// Handles one packet. Cancel safe.
    pub async fn receive(&mut self) -> Result<()> {
        loop {
            if let Some((interval, at)) = self.ping
                && at <= Instant::now()
            {
                self.ping = Some((interval, Instant::now() + interval));
                self.write(&[PINGREQ, 0], true);
            }
            if let Some((head, length)) = packet_lengths(&self.link.input) {
                let packet = self.link.input.split_to(length);
                return self.handle(packet, head);
            }
            match self.ping {
                Some((_, at)) => timeout_at(at, self.link.fill()).await.unwrap_or(Ok(()))?,
                None => self.link.fill().await?,
            }
        }
    }

    fn handle(&mut self, mut packet: BytesMut, head: usize) -> Result<()> {
        match (packet[0], &packet[head..]) {
            (CONNACK, &[_, code @ 0x80..=0xFF, ..]) | (DISCONNECT, &[code, ..]) => {
                return Err(reason_code_to_error(code));
            }
            (PUBACK | PUBREC, &[_, _, code @ 0x80..=0xFF, ..])
            | (SUBACK | UNSUBACK, &[.., code @ 0x80..=0xFF]) => {
                self.refusal.get_or_insert(reason_code_to_error(code));
                self.on_response();
            }
            (PUBREC, &[high, low, ..]) => self.send_ack(PUBREL, [high, low]),
            (PUBREL, &[high, low, ..]) => self.send_ack(PUBCOMP, [high, low]),
            (PUBACK | PUBCOMP | SUBACK | UNSUBACK | PINGRESP, _) => self.on_response(),
            _ => match Packet::read(&mut packet, None).map_err(Error::malformed)? {
                Packet::ConnAck(ack) => self.on_connack(ack),
                Packet::Publish(publish) => self.deliver(publish),
                _ => {}
            },
        }
        Ok(())
    }

    fn on_connack(&mut self, ack: v5::ConnAck) {
        self.on_response();
        self.session_present = ack.session_present;
        let Some(properties) = ack.properties else { return };
        self.max_qos = properties.max_qos.unwrap_or(2);
        self.window = properties
            .receive_max
            .map_or(MAX_UNCONFIRMED, u64::from)
            .min(MAX_UNCONFIRMED);
        let interval = properties
            .server_keep_alive
            .filter(|seconds| *seconds > 0)
            .map(|seconds| Duration::from_secs(seconds.into()) / 2);
        self.ping = interval.map(|interval| (interval, Instant::now() + interval));
        if let Some(id) = properties.assigned_client_identifier {
            self.client_id = id;
        }
    }

    fn deliver(&mut self, publish: v5::Publish) {
        let properties = publish.properties.unwrap_or_default();
        let mut subject = Vec::new();
        address::to_subject(&publish.topic, &mut subject);
        let mut message = Message {
            address: text(&publish.topic),
            subject: Some(subject),
            reply: properties.response_topic,
            headers: properties.user_properties,
            // A slice would keep the whole input buffer alive.
            payload: Bytes::copy_from_slice(&publish.payload),
            redelivered: publish.dup,
            ..Message::default()
        };
        message.set_property("qos", Some(publish.qos as u8));
        message.set_property("retain", Some(publish.retain));
        message.set_property("expiry", properties.message_expiry_interval);
        message.set_property("content_type", properties.content_type);
        if let Some(data) = properties.correlation_data {
            match std::str::from_utf8(&data) {
                Ok(id) => message.set_property("correlation_id", Some(id)),
                Err(_) => message.set_property("correlation_id_base64", Some(STANDARD.encode(&data))),
            }
        }
        if publish.qos != QoS::AtMostOnce {
            message.tag = Some(publish.pkid.into());
            self.inbox.charge(&mut message);
            let ack_type = if publish.qos == QoS::AtLeastOnce {
                PUBACK
            } else {
                PUBREC
            };
            self.unsettled.insert(publish.pkid, (ack_type, message.clone()));
        }
        self.inbox.push(message);
    }

    async fn wait_until_pending_below(&mut self, limit: u64) -> Result<()> {
        with_timeout(async {
            while self.pending_responses >= limit {
                self.receive().await?;
            }
            self.refusal.take().map_or(Ok(()), Err)
        })
        .await
    }

    fn write(&mut self, packet: &[u8], expects_response: bool) {
        self.link.pipe.write(packet);
        self.pending_responses += u64::from(expects_response);
    }

    fn send_ack(&self, packet: u8, [high, low]: [u8; 2]) {
        self.link.pipe.write(&[packet, 2, high, low]);
    }

    fn on_response(&mut self) {
        self.pending_responses = self.pending_responses.saturating_sub(1);
    }

    fn next_id(&mut self) -> u16 {
        self.last_id = self.last_id % u16::MAX + 1;
        self.last_id
    }
}

impl Connect<'_> {
    /// Validates the options without connecting.
    pub fn check(&self) -> Result<()> {
        self.encode().map(drop)
    }

    fn encode(&self) -> Result<BytesMut> {
        check_field(self.client_id.as_bytes())?;
        let will = self
            .will
            .map(|will| will.to_will(self.will_delay_s))
            .transpose()?;
        let properties = Some(v5::ConnectProperties {
            session_expiry_interval: self.expiry_s,
            receive_maximum: self.window,
            ..v5::ConnectProperties::new()
        });
        let connect = v5::Connect {
            keep_alive: 0,
            client_id: self.client_id.to_owned(),
            clean_start: self.clean,
            properties,
        };
        encode(&Packet::Connect(connect, will, None))
    }
}

impl Publish<'_> {
    fn to_packet(self) -> Result<v5::Publish> {
        let pairs = self
            .user_properties
            .iter()
            .flat_map(|(name, value)| [&**name, &**value]);
        pairs
            .chain([self.topic])
            .chain(self.content_type)
            .chain(self.response_topic)
            .map(str::as_bytes)
            .chain(self.correlation_data)
            .try_for_each(check_field)?;
        let properties = v5::PublishProperties {
            message_expiry_interval: self.expiry_s,
            content_type: self.content_type.map(str::to_owned),
            response_topic: self.response_topic.map(str::to_owned),
            correlation_data: self.correlation_data.map(Bytes::copy_from_slice),
            user_properties: self.user_properties.to_vec(),
            ..v5::PublishProperties::default()
        };
        Ok(v5::Publish {
            retain: self.retain,
            ..v5::Publish::new(
                self.topic,
                qos(self.qos)?,
                self.payload.to_vec(),
                Some(properties),
            )
        })
    }

    fn to_will(self, delay_s: u32) -> Result<v5::LastWill> {
        check_field(self.payload)?;
        let packet = self.to_packet()?;
        let properties = packet.properties.map(|props| v5::LastWillProperties {
            delay_interval: Some(delay_s),
            payload_format_indicator: None,
            message_expiry_interval: props.message_expiry_interval,
            content_type: props.content_type,
            response_topic: props.response_topic,
            correlation_data: props.correlation_data,
            user_properties: props.user_properties,
        });
        Ok(v5::LastWill {
            topic: packet.topic,
            message: packet.payload,
            qos: packet.qos,
            retain: packet.retain,
            properties,
        })
    }
}

fn encode_subscribe(pkid: u16, filter: &str, level: u8, retained: bool) -> Result<BytesMut> {
    check_field(filter.as_bytes())?;
    let retain_forward_rule = if retained {
        v5::RetainForwardRule::OnNewSubscribe
    } else {
        v5::RetainForwardRule::Never
    };
    let filters = vec![v5::Filter {
        retain_forward_rule,
        ..v5::Filter::new(filter, qos(level)?)
    }];
    encode(&Packet::Subscribe(v5::Subscribe {
        pkid,
        filters,
        properties: None,
    }))
}

/// Encodes a packet and verifies that the broker can parse it. Failing here gives a specific reason and keeps the connection
/// open.
fn encode(packet: &Packet) -> Result<BytesMut> {
    let mut out = BytesMut::new();
    packet
        .write(&mut out, None)
        .map_err(|error| Kind::Invalid.with_message(error))?;
    let version = (!matches!(packet, Packet::Connect(..))).then_some(wire_mqtt::Version::V5);
    wire_mqtt::parse(&out, version, usize::MAX).map_err(|error| Kind::Invalid.with_message(error.what))?;
    Ok(out)
}

/// The lengths of the fixed header and of the packet, once it is complete.
fn packet_lengths(input: &[u8]) -> Option<(usize, usize)> {
    let head = 2 + input.iter().skip(1).position(|byte| byte & 0x80 == 0)?;
    let length = head
        + input[1..head]
            .iter()
            .rev()
            .fold(0, |length, byte| length << 7 | usize::from(byte & 0x7F));
    (input.len() >= length).then_some((head, length))
}

fn check_field(field: &[u8]) -> Result<()> {
    check_length("an MQTT field", field.len(), u16::MAX.into())
}

fn qos(level: u8) -> Result<QoS> {
    mqttbytes::qos(level).ok_or_else(invalid_qos)
}

fn invalid_qos() -> Error {
    Kind::Invalid.with_message("qos must be 0, 1 or 2")
}

fn reason_code_to_error(code: u8) -> Error {
    let code = ReasonCode::from_u8(code).unwrap_or(ReasonCode::UNSPECIFIED_ERROR);
    let kind = match code {
        ReasonCode::NOT_AUTHORIZED | ReasonCode::BAD_USER_NAME_OR_PASSWORD => Kind::Forbidden,
        ReasonCode::PACKET_TOO_LARGE => Kind::TooLarge,
        ReasonCode::QUOTA_EXCEEDED => Kind::Limit,
        ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR => Kind::Rejected,
        ReasonCode::SESSION_TAKEN_OVER | ReasonCode::ADMINISTRATIVE_ACTION => Kind::Conflict,
        ReasonCode::UNSPECIFIED_ERROR
        | ReasonCode::SERVER_UNAVAILABLE
        | ReasonCode::SERVER_BUSY
        | ReasonCode::SERVER_SHUTTING_DOWN
        | ReasonCode::KEEP_ALIVE_TIMEOUT => Kind::Unavailable,
        _ => Kind::Invalid,
    };
    kind.with_message(format!("MQTT: {}", code.name()))
}
