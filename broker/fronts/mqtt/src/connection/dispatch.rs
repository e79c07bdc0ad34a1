//! The protocol state machine of one connection. It does no I/O.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use front_common::Progress;
use mainstem_core::account::Account;
use mainstem_core::auth::Connected;
use mainstem_core::limits::Limit;
use mainstem_core::telemetry::{reason, trace_drop};
use mainstem_core::{Conn, Entry, Run, RunSelection, Span};
use mainstem_mqtt_store::outcomes::{TicketKind, TicketOutcome};
use mainstem_mqtt_store::subscription::Options;
use wire_mqtt::{Packet, Parsed, QoS, ReasonCode, Version, encode, parse};

use crate::connection::scram::Scram;
use crate::connection::{Connection, Local, WithClient};
use crate::connection::{connect, scram};
use crate::consume::{credit, encoder, outbox, redelivery, retained, shared, spans, subscribe};
use crate::error::{CloseReason, connack_code};
use crate::front::count;
use crate::publish;
use crate::publish::{retain, storing};
use crate::session::client::Client;
use crate::session::persistence;

/// Interval at which a connected client's session is saved, so that the stream can release messages that it has received.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);

/// Maximum number of live subjects tracked during a retained replay. For further subjects, an older retained message may follow
/// a live one.
const MAX_LIVE_SUBJECTS: usize = 65_536;

/// Protocol state of one connection.
pub struct Session {
    /// Set by CONNECT.
    pub(crate) version: Option<Version>,
    /// Set once the session is attached.
    pub(crate) client: Option<Box<Client>>,
    /// Whether a successful CONNACK was sent.
    pub(crate) is_connack_sent: bool,
    /// Kept while the record that admits the client is being written, in case the lookup must be retried.
    pub(crate) pending_connect: Option<Box<connect::PendingConnect>>,
    /// Asynchronous work that must finish before the next packet is handled.
    pub(crate) step: Option<Step>,
    /// Set if CONNECT named an authentication method.
    pub(crate) scram: Option<Box<Scram>>,
    /// CONNECT named the [`bearer`](super::bearer) method.
    pub(crate) uses_bearer: bool,
    /// Set once the client is authenticated.
    pub(crate) registration: Option<Registration>,
    /// The client's slot in the account's connection limit, taken after any takeover.
    pub(crate) connected: Option<Connected>,
    pub(crate) last_inbound: Instant,
    /// The number of input bytes handled before the current buffer.
    input_offset: u64,
    /// Time of the next keep alive check. The timer also fires earlier, for write deadlines.
    next_check: Instant,
}

/// The identity under which a connection is registered on its worker.
pub(crate) struct Registration {
    pub(crate) account: Arc<Account>,
    pub(crate) client_id: Box<str>,
    pub(crate) user: Option<Arc<str>>,
}

pub(crate) type Step = front_common::Step<Session>;
pub(crate) type Continuation = front_common::Continuation<Session>;

impl Session {
    pub(crate) fn new() -> Self {
        Self {
            version: None,
            client: None,
            is_connack_sent: false,
            pending_connect: None,
            step: None,
            scram: None,
            uses_bearer: false,
            registration: None,
            connected: None,
            last_inbound: Instant::now(),
            input_offset: 0,
            next_check: Instant::now(),
        }
    }

    /// Whether retained messages are being written or read. Meanwhile, only packets accepted by [`Self::can_pass_barrier`] are
    /// handled.
    pub(crate) fn has_barrier(&self) -> bool {
        self.client
            .as_ref()
            .is_some_and(|client| client.inbound.deferred.is_some() || client.replays.is_active())
    }

    fn can_pass_barrier(&self, packet: &Packet<'_>) -> bool {
        self.client.as_ref().is_none_or(|client| match packet {
            Packet::Publish(_) => !client.replays.is_active(),
            Packet::Subscribe(_) => client.inbound.deferred.is_none(),
            Packet::PubAck(_) | Packet::PubRec(_) | Packet::PubRel(_) | Packet::PubComp(_) => true,
            _ => false,
        })
    }

    pub(crate) fn is_busy(&self) -> bool {
        let is_waiting = self
            .client
            .as_ref()
            .is_some_and(|client| client.inbound.is_full() || client.outbox.redeliveries.is_read_due());
        self.step.is_some() || is_waiting || (self.client.is_some() && !self.is_connack_sent)
    }
}

/// Handles all complete packets in `data`.
///
/// # Errors
/// The connection must be closed.
pub(crate) fn process(
    connection: &Connection,
    conn: &Rc<Conn>,
    data: &[u8],
    shared: Option<&Bytes>,
) -> Result<Progress, CloseReason> {
    let result = handle_packets(connection, conn, data, shared);
    // On an error, count and trace all of the input, so that the offending packet is included.
    let used = result.as_ref().map_or(data.len(), |progress| progress.used);
    let own = &connection.local.state;
    own.traffic.count_read(used);
    if own.traces.any_active() {
        own.traces.on_read(connection, conn.id(), &data[..used]);
    }
    connection.local.state.batch.borrow_mut().send();
    let mut session = connection.session.borrow_mut();
    session.last_inbound = Instant::now();
    session.input_offset += used as u64;
    result
}

fn handle_packets(
    connection: &Connection,
    conn: &Rc<Conn>,
    data: &[u8],
    shared: Option<&Bytes>,
) -> Result<Progress, CloseReason> {
    let max_packet_bytes = connection.local.front.config.load().max_packet_bytes;
    let mut used = 0;
    let mut needs = 0;
    while used < data.len() && !conn.is_closed() && !connection.session.borrow().is_busy() {
        let (version, max_payload) = {
            let session = connection.session.borrow();
            (
                session.version,
                session.client.as_ref().map(|client| client.max_payload),
            )
        };
        let is_admitted = max_payload.is_some();
        let max_payload = max_payload.unwrap_or_default();
        let has_barrier = connection.session.borrow().has_barrier();
        let (packet, len) = match parse(&data[used..], version, max_packet_bytes) {
            Ok(Parsed::Packet(packet, _))
                if has_barrier && !connection.session.borrow().can_pass_barrier(&packet) =>
            {
                break;
            }
            Err(_) if has_barrier => break,
            Ok(Parsed::Packet(packet, len)) => (packet, len),
            Ok(Parsed::Incomplete { total }) => {
                needs = total;
                break;
            }
            Err(error) if version.is_none() && !connect::gets_connack(error.code) => {
                // As in other brokers, close without a CONNACK: the peer is probably not an MQTT client.
                return Err(error.into());
            }
            Err(error) => {
                let mut session = connection.session.borrow_mut();
                session.version = session.version.or(error.version);
                if error.code == ReasonCode::PACKET_TOO_LARGE {
                    Limit::MqttPacket.report("refused a packet");
                    return Err(CloseReason::with_text(
                        error.code,
                        format!("packet exceeds mqtt.max_packet ({max_packet_bytes} bytes)"),
                    ));
                }
                return Err(error.into());
            }
        };
        match (&packet, version) {
            (Packet::Auth(_) | Packet::Disconnect(_), _) => used += len,
            (_, Some(_)) if !is_admitted => {
                let text = "only AUTH is allowed before CONNACK";
                return Err(CloseReason::with_text(ReasonCode::PROTOCOL_ERROR, text));
            }
            (Packet::Publish(_), _) if !connection.admit_message(conn, len) => break,
            (Packet::Publish(message), Some(version))
                if !has_barrier
                    && publish::is_plain(message, max_payload)
                    && connection.info.http_context().is_none() =>
            {
                let limits = (version, max_packet_bytes, max_payload);
                used = publish::publish_run(connection, conn, (data, shared), (used, len), message, limits)?;
                continue;
            }
            _ => used += len,
        }
        connection.local.state.traffic.count_incoming(&packet);
        connection
            .count_traffic(|traffic| traffic.in_msgs += u64::from(matches!(packet, Packet::Publish(_))));
        let offset = connection.session.borrow().input_offset;
        handle_packet(
            connection,
            conn,
            &packet,
            offset + used as u64..offset + data.len() as u64,
        )?;
    }
    Ok(Progress { used, needs })
}

/// `buffered` is the range of the connection's input that has already arrived behind the packet.
fn handle_packet(
    connection: &Connection,
    conn: &Rc<Conn>,
    packet: &Packet<'_>,
    buffered: Range<u64>,
) -> Result<(), CloseReason> {
    match packet {
        Packet::Connect(packet) => connect::connect(connection, conn, packet)?,
        Packet::Publish(packet) => publish::publish(connection, conn, packet)?,
        Packet::PubAck(ack) => {
            spans::on_acknowledged(connection, conn, ack.id, ack.code);
            outbox::on_acknowledged(connection, conn, ack.id);
        }
        Packet::PubRec(ack) => {
            spans::on_acknowledged(connection, conn, ack.id, ack.code);
            outbox::on_pubrec(connection, conn, ack.id, ack.code);
        }
        Packet::PubRel(ack) => publish::on_pubrel(connection, conn, ack.id),
        Packet::PubComp(ack) => outbox::on_acknowledged(connection, conn, ack.id),
        Packet::Subscribe(packet) => subscribe::subscribe(connection, conn, packet, buffered)?,
        Packet::Unsubscribe(packet) => subscribe::unsubscribe(connection, conn, packet),
        Packet::PingReq => connection.local.worker.enqueue(conn, encode::pingresp),
        Packet::Disconnect(packet) => {
            if let Some(expiry_s) = packet.session_expiry_s {
                let max = connection
                    .local
                    .front
                    .config
                    .load()
                    .session_expiry_limit_s(wire_mqtt::Version::V5);
                let is_raised = connection.with_client(|client| {
                    let is_raised = client.expiry_s == 0 && expiry_s > 0;
                    if !is_raised {
                        client.expiry_s = expiry_s.min(max);
                    }
                    is_raised
                });
                if is_raised == Some(true) {
                    return Err(CloseReason::code(ReasonCode::PROTOCOL_ERROR));
                }
            }
            let with_will = packet.code == ReasonCode::DISCONNECT_WITH_WILL_MESSAGE;
            return Err(CloseReason::Disconnected { with_will });
        }
        Packet::Auth(packet) => scram::auth(connection, conn, packet)?,
    }
    Ok(())
}

/// Completes the pending step, or waits until the session can handle packets again.
pub(crate) fn poll_resume(connection: &Connection, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()> {
    let mut session = connection.session.borrow_mut();
    if session.step.is_none() {
        session.step = session.client.as_mut().and_then(|client| {
            redelivery::next_step(connection, client)
                .or_else(|| retained::next_step(connection, conn, client))
        });
    }
    drop(session);
    let flush = || connection.local.state.batch.borrow_mut().send();
    connection.poll_step(conn, cx, |session| &mut session.step, flush)
}

/// Dispatches the outcomes of this worker's stream publishes to their connections.
pub(crate) fn on_publish_outcomes(local: &Rc<Local>, outcomes: &[TicketOutcome]) {
    for (ticket, result) in outcomes {
        let Some(pair) = local.pair(ticket.conn) else {
            continue;
        };
        match ticket.kind {
            TicketKind::Inbound => storing::on_outcome(&pair.connection, &pair.conn, ticket.number, result),
            TicketKind::Record => persistence::on_outcome(&pair.connection, &pair.conn, result),
            TicketKind::Cleared | TicketKind::Retained => {
                retain::on_written(&pair.connection, &pair.conn, *ticket, result)
            }
        }
    }
}

/// Filters a live run for one subscription. Skips messages that the session also gets from the stream, and those that exceed the
/// client's packet size.
pub(crate) fn select_live_messages(
    connection: &Connection,
    run: &Run<'_>,
    id: &[u8],
    own: bool,
    out: &mut Vec<u8>,
) -> RunSelection {
    if shared::is_inbox(id) {
        shared::on_inbox_run(connection, run, id);
        return RunSelection::Written(0);
    }
    let options = Options::from_id(id);
    if (own && options.no_local) || (options.starts_with_wildcard && run.subject.first() == Some(&b'$')) {
        return RunSelection::Written(0);
    }
    let session = connection.session.try_borrow();
    // Until CONNACK the client is offline, and misses live messages.
    if session.as_ref().is_ok_and(|session| !session.is_connack_sent) {
        return RunSelection::Written(0);
    }
    let client = session
        .as_ref()
        .ok()
        .and_then(|session| session.client.as_deref());
    let Some(client) = client else {
        return RunSelection::All;
    };
    if client.overlaps.is_redundant(run.subject, id) {
        return RunSelection::Written(0);
    }
    if let Some(live) = &mut *client.live_subjects.borrow_mut()
        && live.len() < MAX_LIVE_SUBJECTS
    {
        live.insert(run.subject.into());
    }
    // Hide the reply subject if a stream captures the message: it is then meant for the JetStream PubAck. Other reply addresses
    // are in the headers.
    let hides_reply = run.entries.iter().any(|entry| !entry.reply.is_empty())
        && client
            .account_streams
            .as_ref()
            .is_some_and(|account_streams| account_streams.routes.is_captured(run.subject));
    // Skip messages that are stored in the MQTT message stream: a QoS 1 or 2 subscription receives them from there.
    let is_from_stream = |entry: &Entry| {
        let block = &run.body(entry)[..entry.header_len as usize];
        (hides_reply && !entry.reply.is_empty())
            || mainstem_message::is_stored_for_sessions(block)
            || client
                .account_streams
                .as_ref()
                .is_some_and(|account_streams| account_streams.routes.is_batched(run.subject, block))
    };
    let any_from_stream = options.qos != QoS::AtMostOnce && run.entries.iter().any(is_from_stream);
    let mut aliases = client.outgoing_aliases.borrow_mut();
    if !any_from_stream && !hides_reply && !aliases.is_enabled() && client.max_packet_bytes == usize::MAX {
        return RunSelection::All;
    }
    let mut written = 0;
    for entry in run.entries {
        if any_from_stream && is_from_stream(entry) {
            continue;
        }
        let entry = &if hides_reply {
            Entry {
                reply: Span::default(),
                ..*entry
            }
        } else {
            *entry
        };
        let encoder = encoder::for_version(client.version);
        if encoder.write_one(out, (run, entry), id, &mut aliases, client.max_packet_bytes) {
            written += 1;
        } else {
            count(&connection.local.front.counts.dropped);
            let (headers, payload) = run.body(entry).split_at(entry.header_len as usize);
            trace_drop(
                &client.principal.account().name,
                run.subject,
                headers,
                payload,
                reason::TOO_LARGE,
            );
        }
    }
    RunSelection::Written(written)
}

/// Handles a timer expiry. Timers carry no type, so this checks each of the connection's deadlines.
pub(crate) fn on_timer(connection: &Connection, conn: &Rc<Conn>) {
    let now = Instant::now();
    if connection
        .write_deadline()
        .is_some_and(|deadline| now >= deadline)
    {
        return connection.close(CloseReason::WriteDeadline);
    }
    connection.schedule_write_check(conn.id());
    credit::resume(connection, conn);
    let has_unsaved = connection.with_client(|client| {
        client
            .save_state
            .deadline
            .take_if(|deadline| *deadline <= now)
            .is_some()
            && std::mem::take(&mut client.outbox.unsaved_acks) > 0
    });
    if has_unsaved == Some(true) {
        persistence::save(connection, conn, None);
        connection.local.state.batch.borrow_mut().send();
    }
    if now >= connection.session.borrow().next_check {
        check_keep_alive(connection, conn, now);
    }
}

/// Enforces the connect and keep alive timeouts, schedules the next check, and saves the session if that is due.
pub(crate) fn check_keep_alive(connection: &Connection, conn: &Rc<Conn>, now: Instant) {
    let (is_waiting, last_inbound, timeout) = {
        let session = connection.session.borrow();
        let timeout = session.client.as_ref().map(|client| client.keep_alive_timeout);
        // Suspend the keep alive while input is paused for retained messages, since the client's pings are not read then.
        let last_inbound = if session.has_barrier() {
            now
        } else {
            connection.last_heard(conn, session.last_inbound)
        };
        (session.step.is_some(), last_inbound, timeout)
    };
    let next = match timeout {
        // No timeout applies while the broker waits for password verification or a stream leader.
        None if is_waiting => now + SAVE_INTERVAL,
        None => {
            let limit = connection.local.front.config.load().connect_timeout_ms;
            let deadline = connection.info.start + Duration::from_millis(limit);
            if now >= deadline {
                return connection.close(CloseReason::with_text(
                    ReasonCode::PROTOCOL_ERROR,
                    "timed out waiting for CONNECT or AUTH (mqtt.connect_timeout)",
                ));
            }
            deadline
        }
        Some(None) => now + SAVE_INTERVAL,
        Some(Some(timeout)) if now >= last_inbound + timeout => {
            return connection.close(CloseReason::code(ReasonCode::KEEP_ALIVE_TIMEOUT));
        }
        Some(Some(timeout)) => last_inbound + timeout,
    };
    connection.session.borrow_mut().next_check = next;
    connection.local.timers.schedule(next, conn.id());
    let is_due = connection.with_client(|client| client.save_state.is_due(now, SAVE_INTERVAL));
    if is_due == Some(true) {
        persistence::save(connection, conn, None);
        connection.local.state.batch.borrow_mut().send();
    }
}

/// Sends the final packet: CONNACK to a client that was not admitted, or DISCONNECT to an MQTT 5 client.
pub(crate) fn write_close_packet(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
    let CloseReason::WithCode { code, text } = reason else {
        return;
    };
    let (version, is_connack_sent) = {
        let session = connection.session.borrow();
        (session.version, session.is_connack_sent)
    };
    let text = if text == code.name() { "" } else { &**text };
    let worker = &connection.local.worker;
    match version {
        None if *code == ReasonCode::UNSUPPORTED_PROTOCOL_VERSION => {
            worker.enqueue(conn, |out| {
                encode::connack(out, Version::V3_1_1, false, *code, &Default::default());
            });
        }
        None => {}
        Some(Version::V5) if is_connack_sent => {
            worker.enqueue(conn, |out| encode::disconnect(out, *code, "", None));
        }
        Some(version) if !is_connack_sent => worker.enqueue(conn, |out| {
            let properties = encode::ConnAck {
                reason: text,
                ..Default::default()
            };
            encode::connack(out, version, false, connack_code(*code), &properties);
        }),
        Some(_) => {}
    }
}
