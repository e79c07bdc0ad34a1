//! Handles PUBLISH from a client. Messages go to live subscribers, and QoS 1, QoS 2 and retained ones also to streams.

pub(crate) mod inbound;
pub(crate) mod retain;
pub(crate) mod storing;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use front_common::address;
use mainstem_core::{Conn, Publisher, subject};
use mainstem_message::mqtt::{self, Envelope};
use mainstem_mqtt_store::publish::{API_PREFIX, is_reserved};
use mainstem_mqtt_store::resends;
use mainstem_mqtt_store::store::Shelf;
use mainstem_record::Origin;
use mainstem_routing::{Authorized, Message, publish_live};
use wire_mqtt::{Packet, Parsed, Properties, Property, Publish, QoS, ReasonCode, Version, encode, parse};

use crate::connection::in_process::is_inside;
use crate::connection::{Connection, WithClient};
use crate::error::CloseReason;
use crate::front::count;
use crate::publish::storing::{Accepted, Incoming, NOBODY};
use crate::session::persistence::{self, After};

/// The core's limit on subject tokens also bounds topic levels.
const MAX_LEVELS: usize = subject::MAX_TOKENS;

/// Limits the cost of a delivery, which converts properties one by one.
const MAX_PROPERTIES: usize = 4_096;

/// The size and reply subject of a message, for checking limits and permissions.
#[derive(Clone)]
pub(crate) struct Summary {
    bytes: usize,
    properties: usize,
    /// The subject of the response topic; empty if there is none.
    reply: Vec<u8>,
}

impl Summary {
    pub(crate) fn of(payload: &[u8], properties: Properties<'_>) -> Self {
        let mut summary = Self {
            bytes: payload.len(),
            properties: 0,
            reply: Vec::new(),
        };
        for property in properties.iter().take(MAX_PROPERTIES + 1) {
            summary.properties += 1;
            summary.bytes += match property {
                Property::PayloadIsText(_) | Property::ExpiryS(_) => 0,
                Property::ContentType(text) => text.len(),
                Property::CorrelationData(data) => data.len(),
                Property::User(name, value) => name.len() + value.len(),
                Property::ResponseTopic(topic) => {
                    address::to_subject(topic.as_bytes(), &mut summary.reply);
                    topic.len()
                }
            };
        }
        summary
    }

    pub(crate) fn check_size(&self, max_payload: usize) -> Result<(), CloseReason> {
        let why = if self.bytes > max_payload {
            "message exceeds the account's max_payload"
        } else if self.properties > MAX_PROPERTIES {
            "message has too many properties"
        } else {
            return Ok(());
        };
        Err(CloseReason::told(ReasonCode::PACKET_TOO_LARGE, why))
    }

    pub(crate) fn has_reserved_reply(&self) -> bool {
        subject::is_reserved(&self.reply)
    }
}

/// Whether a publish qualifies for the fast path: QoS 0 with only a topic and a payload.
pub(crate) fn is_plain(publish: &Publish<'_>, max_payload: usize) -> bool {
    publish.qos == QoS::AtMostOnce
        && !publish.retain
        && publish.topic_alias == 0
        && publish.properties.is_empty()
        && publish.payload.len() <= max_payload
}

/// Publishes a plain message and the following plain ones with the same topic. Returns the offset of the next packet.
pub(crate) fn run(
    connection: &Connection,
    conn: &Rc<Conn>,
    (data, shared): (&[u8], Option<&Bytes>),
    (mut at, mut len): (usize, usize),
    first: &Publish<'_>,
    (version, max_packet_bytes, max_payload): (Version, usize, usize),
) -> Result<usize, CloseReason> {
    let subject = subject_of(connection, first.topic)?;
    let mut publisher = Publisher::new(&connection.local.worker, conn, data, shared);
    let is_reserved = is_reserved(&subject);
    let (mut payload, mut messages) = (first.payload, 1);
    loop {
        if is_reserved || publisher.publish(&subject, b"", 0, payload).is_err() {
            count(&connection.local.front.counts.denied);
        }
        at += len;
        match parse(&data[at..], Some(version), max_packet_bytes) {
            Ok(Parsed::Packet(Packet::Publish(next), next_len))
                if is_plain(&next, max_payload) && next.topic == first.topic =>
            {
                (payload, len) = (next.payload, next_len);
                messages += 1;
            }
            _ => {
                connection.local.own.traffic.took_run(messages);
                connection.count(|traffic| traffic.in_msgs += messages as u64);
                return Ok(at);
            }
        }
    }
}

pub(crate) fn subject_of(connection: &Connection, topic: &str) -> Result<Vec<u8>, CloseReason> {
    let config = connection.local.front.config.load();
    let levels = 1 + topic.bytes().filter(|&byte| byte == b'/').count();
    if topic.len() > config.max_topic_bytes || levels > config.max_topic_levels.min(MAX_LEVELS) {
        return Err(CloseReason::told(
            ReasonCode::TOPIC_NAME_INVALID,
            "topic exceeds mqtt.max_topic or mqtt.max_topic_levels",
        ));
    }
    let mut subject = Vec::with_capacity(topic.len());
    address::to_subject(topic.as_bytes(), &mut subject);
    Ok(subject)
}

/// Publishes a message that does not qualify for the fast path.
pub(crate) fn publish(
    connection: &Connection,
    conn: &Rc<Conn>,
    packet: &Publish<'_>,
) -> Result<(), CloseReason> {
    let topic = resolve_alias(connection, packet)?;
    let known = connection.with_client(|client| {
        let publisher = client.uses_no_local.then(|| client.mark());
        (
            client.version,
            client.shelf.clone(),
            publisher,
            client.max_payload,
        )
    });
    let Some((version, shelf, publisher, max_payload)) = known else {
        return Ok(());
    };
    if shelf.is_none() && packet.qos != QoS::AtMostOnce {
        return Err(CloseReason::code(ReasonCode::QOS_NOT_SUPPORTED));
    }
    if shelf.is_none() && packet.retain {
        return Err(CloseReason::code(ReasonCode::RETAIN_NOT_SUPPORTED));
    }
    let earlier = (packet.qos != QoS::AtMostOnce)
        .then(|| connection.with_client(|client| client.inbound.resends.take(packet.id)))
        .flatten()
        .flatten()
        .filter(|_| packet.dup && packet.qos == QoS::AtLeastOnce);
    let again = match packet.qos {
        QoS::ExactlyOnce => connection.with_client(|client| client.inbound.take_unsure(packet.id)),
        _ => None,
    };
    let again = again.flatten();
    if packet.qos != QoS::AtMostOnce && again.is_none() && !is_new(connection, conn, packet)? {
        return Ok(());
    }
    let summary = Summary::of(packet.payload, packet.properties);
    let subject = match summary
        .check_size(max_payload)
        .and_then(|()| subject_of(connection, &topic))
    {
        Ok(subject) => subject,
        // A disconnected bridge would be sent the same message again, and never get past it.
        Err(CloseReason::Told { code, .. }) if is_inside(connection) => {
            refuse(connection, conn, packet, code);
            return Ok(());
        }
        Err(reason) => return Err(reason),
    };
    if is_reserved(&subject) || summary.has_reserved_reply() {
        refuse(connection, conn, packet, deny(connection));
        return Ok(());
    }
    let envelope = Envelope {
        qos: packet.qos,
        retain: packet.retain,
        publisher,
    };
    let headers = mqtt::encode(envelope, packet.properties.iter());
    let code = match packet.qos == QoS::AtLeastOnce
        && shelf.as_ref().is_some_and(|shelf| is_for_nobody(shelf, &subject))
    {
        true => ReasonCode::NO_MATCHING_SUBSCRIBERS,
        false => ReasonCode::SUCCESS,
    };
    if packet.qos == QoS::AtMostOnce && !packet.retain && !retain::is_deferring(connection) {
        let message = Message {
            origin: Origin::MQTT,
            subject: &subject,
            headers: &headers,
            payload: packet.payload,
            ..Message::default()
        };
        if mainstem_routing::publish(
            storing::sender(connection, conn, shelf.as_deref()),
            &message,
            None,
        )
        .is_err()
        {
            deny(connection);
        }
        return Ok(());
    }
    let earlier = earlier.zip(shelf.as_ref()).and_then(|(attempt, shelf)| {
        let fingerprint = resends::fingerprint(shelf.sessions.id(), &subject, &headers, packet.payload);
        (fingerprint == attempt.fingerprint).then_some(attempt.committed)
    });
    let is_retained_first = packet.retain && retain::goes_first(connection, &subject);
    let incoming = connection.with_client(|client| {
        let mut msg_id = connection.facts.message_id();
        if packet.qos == QoS::ExactlyOnce {
            let number = again.unwrap_or_else(rand::random);
            client.inbound.received.insert(packet.id, number);
            if msg_id.is_empty() {
                msg_id = format!("mqtt/{}/{}/{number}", client.id, packet.id).into_bytes();
            }
        }
        let incoming = Arc::new(Incoming {
            subject,
            headers,
            payload: packet.payload.to_vec(),
            qos: packet.qos,
            needs_retaining: packet.retain && !is_retained_first,
            is_resent: again.is_some() || earlier.is_some(),
            committed: earlier.unwrap_or_default(),
            number: match packet.qos {
                QoS::AtMostOnce => NOBODY,
                qos => client.inbound.expect(packet.id, qos, 1, code),
            },
            msg_id,
        });
        if version != Version::V5 || incoming.is_resent || packet.qos == QoS::AtLeastOnce {
            client.inbound.keep(&incoming);
        }
        incoming
    });
    if let (Some(incoming), Some(shelf)) = (incoming, shelf) {
        if is_retained_first {
            retain::write(connection, conn, &shelf, &incoming);
        }
        if !retain::defer(connection, &incoming) {
            route(connection, conn, &shelf, incoming);
        }
    }
    Ok(())
}

/// Sends a message to live subscribers and durable destinations.
fn route(connection: &Connection, conn: &Rc<Conn>, shelf: &Shelf, incoming: Arc<Incoming>) {
    let sender = storing::sender(connection, conn, Some(shelf));
    let authorized = match incoming.is_resent {
        false => publish_live(sender, &incoming.message()).ok(),
        true => Authorized::check(conn, &incoming.subject)
            .ok()
            .filter(|_| may_store_again(connection, &incoming.subject)),
    };
    let Some(authorized) = authorized else {
        let code = deny(connection);
        connection.with_client(|client| client.inbound.done(incoming.number, code));
        return answer(connection, conn);
    };
    if incoming.needs_retaining {
        retain::write(connection, conn, shelf, &incoming);
    }
    let accepted = Accepted { authorized, incoming };
    match accepted.incoming.qos {
        // The packet ID is committed first, so that a retransmission is recognized.
        QoS::ExactlyOnce => persistence::save(connection, conn, Some(After::Store(accepted))),
        _ => storing::store(connection, conn, &accepted),
    }
}

/// Counts a denied publish, and returns the reason code for its acknowledgement.
fn deny(connection: &Connection) -> ReasonCode {
    count(&connection.local.front.counts.denied);
    match connection.with_client(|client| client.version) {
        Some(Version::V5) => ReasonCode::NOT_AUTHORIZED,
        _ => ReasonCode::SUCCESS,
    }
}

/// Authorizes a resent message, which does not pass through a [`Publisher`] a second time.
fn may_store_again(connection: &Connection, subject: &[u8]) -> bool {
    let is_permitted = connection.with_client(|client| {
        let principal = &client.principal;
        principal.may_publish(subject) && !(principal.is_restricted() && subject.starts_with(API_PREFIX))
    });
    is_permitted == Some(true)
}

/// Whether the subject has no subscriber or route, and the account has no stored sessions.
fn is_for_nobody(shelf: &Shelf, subject: &[u8]) -> bool {
    !shelf.has_sessions.load(Ordering::Relaxed)
        && !shelf.account.has_interest(subject)
        && !shelf.routes.has_route(subject)
}

/// Returns the packet's topic, recording or resolving its topic alias.
fn resolve_alias(connection: &Connection, packet: &Publish<'_>) -> Result<Box<str>, CloseReason> {
    if packet.topic_alias == 0 {
        return Ok(packet.topic.into());
    }
    let most = connection.local.front.config.load().max_topic_aliases;
    let at = usize::from(packet.topic_alias) - 1;
    let known = connection.with_client(|client| {
        if !packet.topic.is_empty() && packet.topic_alias <= most {
            if client.aliases.len() <= at {
                client.aliases.resize(at + 1, Box::default());
            }
            client.aliases[at] = packet.topic.into();
        }
        client.aliases.get(at).filter(|topic| !topic.is_empty()).cloned()
    });
    if packet.topic_alias > most {
        return Err(CloseReason::code(ReasonCode::TOPIC_ALIAS_INVALID));
    }
    let unknown = || CloseReason::told(ReasonCode::PROTOCOL_ERROR, "unknown topic alias");
    known.flatten().ok_or_else(unknown)
}

/// Whether a QoS 1 or 2 publish is new. For a QoS 2 duplicate that was already acknowledged, repeats the PUBREC.
fn is_new(connection: &Connection, conn: &Rc<Conn>, packet: &Publish<'_>) -> Result<bool, CloseReason> {
    let most = usize::from(connection.local.front.config.load().receive_maximum);
    let known = connection.with_client(|client| {
        let inbound = &mut client.inbound;
        inbound.enforces_maximum &= !packet.dup;
        let is_known = packet.qos == QoS::ExactlyOnce && inbound.received.contains_key(&packet.id);
        let is_beyond =
            inbound.enforces_maximum && packet.qos == QoS::ExactlyOnce && inbound.received.len() >= most;
        (
            is_known,
            is_known && !inbound.awaits(packet.id),
            is_beyond,
            client.version,
        )
    });
    let Some((is_known, is_answered, is_beyond, version)) = known else {
        return Ok(false);
    };
    if is_known
        && !connection
            .with_client(|client| client.inbound.may_repeat(packet.id))
            .unwrap_or(true)
    {
        return Err(CloseReason::told(
            ReasonCode::PROTOCOL_ERROR,
            "too many retransmissions of the same message",
        ));
    }
    if is_answered {
        let worker = &connection.local.worker;
        worker.enqueue(conn, |out| {
            encode::pubrec(out, version, packet.id, ReasonCode::SUCCESS);
        });
    }
    if is_beyond && !is_known {
        return Err(CloseReason::code(ReasonCode::RECEIVE_MAXIMUM_EXCEEDED));
    }
    Ok(!is_known)
}

fn refuse(connection: &Connection, conn: &Rc<Conn>, packet: &Publish<'_>, code: ReasonCode) {
    if packet.qos != QoS::AtMostOnce {
        connection.with_client(|client| client.inbound.expect(packet.id, packet.qos, 0, code));
        answer(connection, conn);
    }
}

/// Sends the PUBACKs and PUBRECs that are due.
pub(crate) fn answer(connection: &Connection, conn: &Rc<Conn>) {
    let worker = &connection.local.worker;
    worker.enqueue(conn, |out| {
        connection.with_client(|client| client.inbound.answer(out, client.version));
    });
}

/// Handles PUBREL, which frees a QoS 2 packet ID in the session.
pub(crate) fn released(connection: &Connection, conn: &Rc<Conn>, id: u16) {
    let answered = connection.with_client(|client| {
        // Respond even if the ID is unknown, which means that an earlier PUBCOMP was lost.
        client.inbound.release(id);
        let mut packet = Vec::new();
        encode::pubcomp(&mut packet, client.version, id, ReasonCode::SUCCESS);
        packet
    });
    if let Some(packet) = answered {
        persistence::save(connection, conn, Some(After::Say(packet)));
    }
}
