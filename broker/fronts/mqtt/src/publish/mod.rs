//! Handles PUBLISH from a client. Messages go to live subscribers, and QoS 1, QoS 2 and retained ones also to streams.

pub(crate) mod inbound;
pub(crate) mod retain;
mod spans;
pub(crate) mod storing;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use front_common::address;
use mainstem_core::auth::Principal;
use mainstem_core::imports::{Mapped, seed_of};
use mainstem_core::limits::Limit;
use mainstem_core::telemetry::reason;
use mainstem_core::{Conn, Publisher, subject};
use mainstem_message::mqtt::{self, Envelope};
use mainstem_mqtt_store::publish::{API_PREFIX, is_reserved};
use mainstem_mqtt_store::resends;
use mainstem_mqtt_store::store::AccountStreams;
use mainstem_record::Origin;
use mainstem_routing::{AuthorizedPublish, Message, publish_live};
use wire_mqtt::{Packet, Parsed, Properties, Property, Publish, QoS, ReasonCode, Version, encode, parse};

use crate::connection::in_process::is_in_process;
use crate::connection::{Connection, WithClient};
use crate::error::CloseReason;
use crate::front::count;
use crate::publish::storing::{Accepted, Incoming, NO_ACK};
use crate::session::persistence::{self, AfterSave};

/// The core's limit on subject tokens also bounds topic levels.
const MAX_LEVELS: usize = subject::MAX_TOKENS;

/// Maximum number of properties in a message. Limits the cost of a delivery, which converts them one by one.
const MAX_PROPERTIES: usize = 4_096;

/// The size and reply subject of a message, for checking limits and permissions.
#[derive(Clone)]
pub(crate) struct PublishSummary {
    bytes: usize,
    properties: usize,
    /// The subject of the response topic; empty if there is none.
    reply: Vec<u8>,
}

impl PublishSummary {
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

    pub(crate) fn check_size(&self, max_payload: usize, principal: &Principal) -> Result<(), CloseReason> {
        let text = if self.bytes > max_payload {
            Limit::AccountPayload.report_in(
                &principal.account().name,
                format_args!("refused an MQTT message of {} bytes", self.bytes),
            );
            "message exceeds the account's max_payload"
        } else if self.properties > MAX_PROPERTIES {
            "message has too many properties"
        } else {
            return Ok(());
        };
        Err(CloseReason::with_text(ReasonCode::PACKET_TOO_LARGE, text))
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
pub(crate) fn publish_run(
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
    let mut payload = first.payload;
    let mut messages = 1;
    loop {
        if is_reserved || publisher.publish(&subject, b"", 0, payload).is_err() {
            count(&connection.local.front.counts.denied);
        }
        at += len;
        match parse(&data[at..], Some(version), max_packet_bytes) {
            Ok(Parsed::Packet(Packet::Publish(next), next_len))
                if is_plain(&next, max_payload)
                    && next.topic == first.topic
                    && connection.admit_message(conn, next_len) =>
            {
                (payload, len) = (next.payload, next_len);
                messages += 1;
            }
            _ => {
                connection.local.state.traffic.count_publish_run(messages);
                connection.count_traffic(|traffic| traffic.in_msgs += messages as u64);
                return Ok(at);
            }
        }
    }
}

pub(crate) fn subject_of(connection: &Connection, topic: &str) -> Result<Vec<u8>, CloseReason> {
    let config = connection.local.front.config.load();
    let levels = 1 + topic.bytes().filter(|&byte| byte == b'/').count();
    if topic.len() > config.max_topic_bytes || levels > config.max_topic_levels.min(MAX_LEVELS) {
        let limit = if topic.len() > config.max_topic_bytes {
            Limit::MqttTopic
        } else {
            Limit::MqttTopicLevels
        };
        limit.report("refused a topic");
        return Err(CloseReason::with_text(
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
    let client_state = connection.with_client(|client| {
        let publisher = client.uses_no_local.then(|| client.publisher_mark());
        (client.version, client.account_streams.clone(), publisher)
    });
    let Some((version, account_streams, publisher)) = client_state else {
        return Ok(());
    };
    if account_streams.is_none() && packet.qos != QoS::AtMostOnce {
        return Err(CloseReason::code(ReasonCode::QOS_NOT_SUPPORTED));
    }
    if account_streams.is_none() && packet.retain {
        return Err(CloseReason::code(ReasonCode::RETAIN_NOT_SUPPORTED));
    }
    let earlier = (packet.qos != QoS::AtMostOnce)
        .then(|| connection.with_client(|client| client.inbound.resends.take(packet.id)))
        .flatten()
        .flatten()
        .filter(|_| packet.dup && packet.qos == QoS::AtLeastOnce);
    let unconfirmed_nonce = match packet.qos {
        QoS::ExactlyOnce => connection.with_client(|client| client.inbound.take_unconfirmed(packet.id)),
        _ => None,
    };
    let unconfirmed_nonce = unconfirmed_nonce.flatten();
    if packet.qos != QoS::AtMostOnce
        && unconfirmed_nonce.is_none()
        && !check_is_new(connection, conn, packet)?
    {
        return Ok(());
    }
    let summary = PublishSummary::of(packet.payload, packet.properties);
    let mut receive = spans::receive(connection, conn, (&topic, packet), &summary);
    let checked = connection.with_client(|client| summary.check_size(client.max_payload, &client.principal));
    let Some(checked) = checked else {
        return Ok(());
    };
    // These two checks are the only refusals besides permissions.
    receive.explain(if checked.is_err() {
        reason::TOO_LARGE
    } else {
        reason::INVALID_DESTINATION
    });
    let subject = match checked.and_then(|()| subject_of(connection, &topic)) {
        Ok(subject) => subject,
        // Refuse only this message for a bridge: if disconnected, it would send the same message again and never get past it.
        Err(CloseReason::WithCode { code, .. }) if is_in_process(connection) => {
            refuse(connection, conn, packet, code);
            return Ok(());
        }
        Err(reason) => return Err(reason),
    };
    let (mapped, seed) = map(connection, packet, &subject);
    let subject = match mapped {
        Mapped::Same => subject,
        Mapped::To(mapped) => mapped,
        Mapped::Dropped => {
            receive.lose_to_mapping();
            refuse(connection, conn, packet, ReasonCode::SUCCESS);
            return Ok(());
        }
        Mapped::Refused => {
            receive.deny();
            refuse(connection, conn, packet, deny(connection));
            return Ok(());
        }
    };
    if is_reserved(&subject) || summary.has_reserved_reply() {
        receive.deny();
        refuse(connection, conn, packet, deny(connection));
        return Ok(());
    }
    let envelope = Envelope {
        qos: packet.qos,
        retain: packet.retain,
        publisher,
    };
    let headers = receive.extend(mqtt::encode(envelope, packet.properties.iter()));
    receive.accept();
    if receive.is_recording() && !packet.retain {
        let sender = storing::sender(connection, conn, account_streams.as_deref());
        sender.trace_unroutable(&mut receive, &subject, packet.qos != QoS::AtMostOnce);
    }
    let code = if packet.qos == QoS::AtLeastOnce
        && account_streams
            .as_ref()
            .is_some_and(|account_streams| has_no_recipients(account_streams, &subject))
    {
        ReasonCode::NO_MATCHING_SUBSCRIBERS
    } else {
        ReasonCode::SUCCESS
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
            storing::sender(connection, conn, account_streams.as_deref()),
            &message,
            None,
        )
        .is_err()
        {
            receive.deny();
            deny(connection);
        }
        return Ok(());
    }
    let earlier = earlier
        .zip(account_streams.as_ref())
        .and_then(|(attempt, account_streams)| {
            let fingerprint =
                resends::fingerprint(account_streams.sessions.id(), &subject, &headers, packet.payload);
            (fingerprint == attempt.fingerprint).then_some(attempt.committed)
        });
    let is_retained_first = packet.retain && retain::writes_before_routing(connection, &subject);
    let incoming = connection.with_client(|client| {
        let mut msg_id = connection.info.message_id();
        if packet.qos == QoS::ExactlyOnce {
            let number = unconfirmed_nonce.unwrap_or_else(rand::random);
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
            is_retained: packet.retain,
            needs_retaining: packet.retain && !is_retained_first,
            is_resent: unconfirmed_nonce.is_some() || earlier.is_some(),
            committed: earlier.unwrap_or_default(),
            number: match packet.qos {
                QoS::AtMostOnce => NO_ACK,
                qos => client.inbound.expect_ack(packet.id, qos, 1, code),
            },
            msg_id,
            seed,
        });
        if version != Version::V5 || incoming.is_resent || packet.qos == QoS::AtLeastOnce {
            client.inbound.keep(&incoming);
        }
        incoming
    });
    if let (Some(incoming), Some(account_streams)) = (incoming, account_streams) {
        if is_retained_first {
            retain::write(connection, conn, &account_streams, &incoming);
        }
        if !retain::defer(connection, &incoming) {
            receive.authorize(route(connection, conn, &account_streams, incoming));
        }
    }
    Ok(())
}

/// Applies the account's mappings. Also returns the seed of their weighted choices, which a retransmission shares.
fn map(connection: &Connection, packet: &Publish<'_>, subject: &[u8]) -> (Mapped, Option<u64>) {
    let id = connection.info.message_id();
    let mapped = connection.with_client(|client| {
        let account = client.principal.account();
        let seed = match packet.qos {
            _ if !account.has_table() => None,
            _ if !id.is_empty() => Some(seed_of(&id)),
            QoS::AtMostOnce => None,
            _ => {
                let payload = seed_of(packet.payload).to_le_bytes();
                let parts = [client.id.as_bytes(), &packet.id.to_le_bytes(), subject, &payload];
                Some(seed_of(&parts.concat()))
            }
        };
        (account.map(subject, seed), seed)
    });
    mapped.unwrap_or((Mapped::Refused, None))
}

/// Sends a message to live subscribers and durable destinations. Returns false if the client may not publish it.
fn route(
    connection: &Connection,
    conn: &Rc<Conn>,
    account_streams: &AccountStreams,
    incoming: Arc<Incoming>,
) -> bool {
    let sender = storing::sender(connection, conn, Some(account_streams));
    let authorized = if incoming.is_resent {
        AuthorizedPublish::check(sender, &incoming.message())
            .ok()
            .filter(|_| may_store_again(connection, &incoming.subject))
    } else {
        publish_live(sender, &incoming.message()).ok()
    };
    let Some(authorized) = authorized else {
        let code = deny(connection);
        connection.with_client(|client| client.inbound.on_write_done(incoming.number, code));
        send_due_acks(connection, conn);
        return false;
    };
    if incoming.needs_retaining {
        retain::write(connection, conn, account_streams, &incoming);
    }
    let accepted = Accepted { authorized, incoming };
    match accepted.incoming.qos {
        // The packet ID is committed first, so that a retransmission is recognized.
        QoS::ExactlyOnce => persistence::save(connection, conn, Some(AfterSave::Store(accepted))),
        _ => storing::store(connection, conn, &accepted),
    }
    true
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
fn has_no_recipients(account_streams: &AccountStreams, subject: &[u8]) -> bool {
    !account_streams.has_sessions.load(Ordering::Relaxed)
        && !account_streams.account.has_interest(subject)
        && !account_streams.routes.has_route(subject)
}

/// Returns the packet's topic, recording or resolving its topic alias.
fn resolve_alias(connection: &Connection, packet: &Publish<'_>) -> Result<Box<str>, CloseReason> {
    if packet.topic_alias == 0 {
        return Ok(packet.topic.into());
    }
    let max = connection.local.front.config.load().max_topic_aliases;
    let index = usize::from(packet.topic_alias) - 1;
    let client_state = connection.with_client(|client| {
        if !packet.topic.is_empty() && packet.topic_alias <= max {
            if client.incoming_aliases.len() <= index {
                client.incoming_aliases.resize(index + 1, Box::default());
            }
            client.incoming_aliases[index] = packet.topic.into();
        }
        client
            .incoming_aliases
            .get(index)
            .filter(|topic| !topic.is_empty())
            .cloned()
    });
    if packet.topic_alias > max {
        Limit::MqttTopicAliases.report("refused a topic alias");
        return Err(CloseReason::code(ReasonCode::TOPIC_ALIAS_INVALID));
    }
    let unknown = || CloseReason::with_text(ReasonCode::PROTOCOL_ERROR, "unknown topic alias");
    client_state.flatten().ok_or_else(unknown)
}

/// Whether a QoS 1 or 2 publish is new. For a QoS 2 duplicate that was already acknowledged, repeats the PUBREC.
fn check_is_new(connection: &Connection, conn: &Rc<Conn>, packet: &Publish<'_>) -> Result<bool, CloseReason> {
    let max = usize::from(connection.local.front.config.load().receive_maximum);
    let client_state = connection.with_client(|client| {
        let inbound = &mut client.inbound;
        inbound.enforces_maximum &= !packet.dup;
        let is_known = packet.qos == QoS::ExactlyOnce && inbound.received.contains_key(&packet.id);
        let exceeds_maximum =
            inbound.enforces_maximum && packet.qos == QoS::ExactlyOnce && inbound.received.len() >= max;
        (
            is_known,
            is_known && !inbound.is_ack_pending(packet.id),
            exceeds_maximum,
            client.version,
        )
    });
    let Some((is_known, is_acknowledged, exceeds_maximum, version)) = client_state else {
        return Ok(false);
    };
    if is_known
        && !connection
            .with_client(|client| client.inbound.record_retransmission(packet.id))
            .unwrap_or(true)
    {
        return Err(CloseReason::with_text(
            ReasonCode::PROTOCOL_ERROR,
            "too many retransmissions of the same message",
        ));
    }
    if is_acknowledged {
        let worker = &connection.local.worker;
        worker.enqueue(conn, |out| {
            encode::pubrec(out, version, packet.id, ReasonCode::SUCCESS);
        });
    }
    if exceeds_maximum && !is_known {
        Limit::MqttReceiveMaximum.report("refused a QoS 2 message");
        return Err(CloseReason::code(ReasonCode::RECEIVE_MAXIMUM_EXCEEDED));
    }
    Ok(!is_known)
}

fn refuse(connection: &Connection, conn: &Rc<Conn>, packet: &Publish<'_>, code: ReasonCode) {
    if packet.qos != QoS::AtMostOnce {
        connection.with_client(|client| client.inbound.expect_ack(packet.id, packet.qos, 0, code));
        send_due_acks(connection, conn);
    }
}

/// Sends the PUBACKs and PUBRECs that are due.
pub(crate) fn send_due_acks(connection: &Connection, conn: &Rc<Conn>) {
    let worker = &connection.local.worker;
    worker.enqueue(conn, |out| {
        connection.with_client(|client| client.inbound.write_due_acks(out, client.version));
    });
}

/// Handles PUBREL, which frees a QoS 2 packet ID in the session.
pub(crate) fn on_pubrel(connection: &Connection, conn: &Rc<Conn>, id: u16) {
    let pubcomp = connection.with_client(|client| {
        // Respond even if the ID is unknown, which means that an earlier PUBCOMP was lost.
        client.inbound.release(id);
        let mut packet = Vec::new();
        encode::pubcomp(&mut packet, client.version, id, ReasonCode::SUCCESS);
        packet
    });
    if let Some(packet) = pubcomp {
        persistence::save(connection, conn, Some(AfterSave::Respond(packet)));
    }
}
