//! Stores clients' publishes at their durable destinations, and handles the outcomes.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::Conn;
use mainstem_mqtt_store::outcomes::{Ticket, TicketKind};
use mainstem_mqtt_store::publish::{API_PREFIX, quarantine};
use mainstem_mqtt_store::resends;
use mainstem_mqtt_store::store::AccountStreams;
use mainstem_record::Origin;
use mainstem_routing::{Ack, AuthorizedPublish, Committed, Message, Sender, is_permanent, is_transient};
use mainstem_streams::FrontId;
use mainstem_streams::command::StreamId;
use mainstem_streams::error::Error;
use wire_mqtt::{QoS, ReasonCode, Version};

use crate::connection::dispatch::{Continuation, Step};
use crate::connection::in_process::is_in_process;
use crate::connection::{Connection, WithClient, spawn_then};
use crate::error::CloseReason;
use crate::publish;
use crate::session::persistence::{self, AfterSave};

/// The publish number of a QoS 0 message, which has no acknowledgement.
pub(crate) const NO_ACK: u64 = u64::MAX;
/// Delay before disconnecting an MQTT 3 client whose message was refused. It resends as soon as it is disconnected, so this
/// limits its rate of attempts.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// A PUBLISH that outlives the read buffer.
pub(crate) struct Incoming {
    pub(crate) subject: Vec<u8>,
    pub(crate) headers: Vec<u8>,
    pub(crate) payload: Vec<u8>,
    pub(crate) qos: QoS,
    pub(crate) is_retained: bool,
    pub(crate) needs_retaining: bool,
    /// Whether it is a retransmission, which live subscribers have already received.
    pub(crate) is_resent: bool,
    /// The destinations that earlier attempts of a QoS 1 message reached.
    pub(crate) committed: Committed,
    /// Its position in the order of acknowledgements.
    pub(crate) number: u64,
    /// The deduplication ID, or empty.
    pub(crate) msg_id: Vec<u8>,
    /// Decides between the weighted destinations of a mapping.
    pub(crate) seed: Option<u64>,
}

impl Incoming {
    pub(crate) fn fingerprint(&self, sessions: StreamId) -> u64 {
        resends::fingerprint(sessions, &self.subject, &self.headers, &self.payload)
    }

    pub(crate) fn message(&self) -> Message<'_> {
        Message {
            origin: Origin::MQTT,
            subject: &self.subject,
            headers: &self.headers,
            payload: &self.payload,
            id: &self.msg_id,
            seed: self.seed,
            at_least_once: self.qos != QoS::AtMostOnce,
            // A client that subscribes before the retained value is committed can get the message only from the sessions' stream.
            may_skip_sessions: !self.is_retained,
            ..Message::default()
        }
    }
}

/// A message that the client may publish.
pub(crate) struct Accepted {
    pub(crate) authorized: AuthorizedPublish,
    pub(crate) incoming: Arc<Incoming>,
}

/// Submits a message to its durable destinations.
pub(crate) fn store(connection: &Connection, conn: &Rc<Conn>, Accepted { authorized, incoming }: &Accepted) {
    let client_state = connection.with_client(|client| {
        Some((
            client.account_streams.clone()?,
            client.inbound.pipeline.clone(),
            client.version,
        ))
    });
    let Some((account_streams, pipeline, version)) = client_state.flatten() else {
        return;
    };
    let sender = sender(connection, conn, Some(&account_streams));
    if incoming.qos == QoS::AtMostOnce {
        authorized.store(sender, &incoming.message(), None);
        return;
    }
    // Do not track the destinations of an API request: a repeated one must reach its handler again, which is a live subscriber.
    let is_tracked = incoming.qos == QoS::AtLeastOnce && !incoming.subject.starts_with(API_PREFIX);
    let copies = is_tracked
        .then(|| {
            connection.with_client(|client| client.inbound.track(incoming.number, incoming.committed.clone()))
        })
        .flatten()
        .flatten();
    let message = Message {
        copies: copies.as_ref(),
        is_retry: incoming.is_resent,
        pipeline: pipeline.as_ref(),
        may_quarantine: version != Version::V5 || is_in_process(connection),
        ..incoming.message()
    };
    let ack = Ack {
        front: FrontId::MQTT,
        ticket: &ticket(connection, conn, TicketKind::Inbound, incoming.number).encode(),
    };
    // No destination is left to wait for. This happens only for a resend, since a new message always has a destination.
    if !authorized.store(sender, &message, Some(ack)) {
        finish(connection, conn, incoming.number, ReasonCode::SUCCESS);
    }
}

pub(crate) fn sender<'a>(
    connection: &'a Connection,
    conn: &'a Rc<Conn>,
    account_streams: Option<&'a AccountStreams>,
) -> Sender<'a> {
    Sender::new(
        &connection.local.worker,
        conn,
        account_streams.map(|account_streams| &account_streams.routes),
    )
}

pub(crate) fn ticket(connection: &Connection, conn: &Rc<Conn>, kind: TicketKind, number: u64) -> Ticket {
    Ticket {
        worker: connection.local.worker.index() as u16,
        conn: conn.id(),
        kind,
        number,
    }
}

/// Handles the outcome of one of a message's writes.
pub(crate) fn on_outcome(connection: &Connection, conn: &Rc<Conn>, number: u64, result: &Result<u64, Error>) {
    let code = match result {
        Ok(_) => ReasonCode::SUCCESS,
        // The client resends after reconnecting.
        Err(error) if is_transient(error) => {
            connection.with_client(|client| client.inbound.is_refused = true);
            return connection.close(CloseReason::with_text(
                ReasonCode::SERVER_UNAVAILABLE,
                error.to_string(),
            ));
        }
        Err(error) if connection.with_client(|client| client.version) != Some(Version::V5) => {
            return if is_permanent(error) {
                quarantine_and_acknowledge(connection, conn, number, error.clone())
            } else {
                disconnect_later(connection, error)
            };
        }
        Err(error)
            if (is_in_process(connection) || connection.info.embedded.is_some()) && is_permanent(error) =>
        {
            match error {
                Error::SchemaViolation | Error::StreamSealed | Error::Counter(_) => {
                    ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR
                }
                _ => ReasonCode::PACKET_TOO_LARGE,
            }
        }
        // A negative PUBREC frees the packet ID, so the client's next attempt would be a second message.
        Err(error) if !is_in_process(connection) && may_be_stored(connection, number, error) => {
            return disconnect_later(connection, error);
        }
        Err(_) => {
            connection.with_client(|client| {
                if let Some(account_streams) = &client.account_streams {
                    client.inbound.expect_retry(number, account_streams.sessions.id());
                }
            });
            ReasonCode::QUOTA_EXCEEDED
        }
    };
    if code.is_error()
        && connection.with_client(|client| client.inbound.release_refused(number, code)) == Some(true)
    {
        // Save the freed packet ID before refusing: the client may reuse it, and if it were still in the record after a crash,
        // the new message would count as a duplicate.
        return persistence::save(connection, conn, Some(AfterSave::Refuse(number, code)));
    }
    finish(connection, conn, number, code);
}

pub(crate) fn finish(connection: &Connection, conn: &Rc<Conn>, number: u64, code: ReasonCode) {
    connection.with_client(|client| client.inbound.on_write_done(number, code));
    publish::send_due_acks(connection, conn);
    connection.wake();
}

/// Whether a retransmission was refused before deduplication, which leaves the outcome of its first attempt unknown.
fn may_be_stored(connection: &Connection, number: u64, error: &Error) -> bool {
    let kept = connection.with_client(|client| client.inbound.kept_message(number));
    kept.flatten()
        .is_some_and(|incoming| incoming.is_resent && incoming.qos == QoS::ExactlyOnce)
        && matches!(
            error,
            Error::InsufficientResources | Error::AccountResourcesExceeded | Error::AccountDisabled
        )
}

/// Disconnects after a delay, so that the client retransmits. MQTT 3 has no other way to refuse a message.
fn disconnect_later(connection: &Connection, error: &Error) {
    connection.with_client(|client| client.inbound.is_refused = true);
    let reason = CloseReason::with_text(ReasonCode::QUOTA_EXCEEDED, error.to_string());
    connection.session.borrow_mut().step = Some(Step::new(async move {
        tokio::time::sleep(REFUSAL_DELAY).await;
        let then: Continuation = Box::new(|_, _| Err(reason));
        then
    }));
    connection.wake();
}

/// Quarantines a permanently refused message and then acknowledges it. Otherwise an MQTT 3 client would resend it forever.
fn quarantine_and_acknowledge(connection: &Connection, conn: &Rc<Conn>, number: u64, error: Error) {
    let client_state = connection.with_client(|client| {
        Some((
            client.inbound.kept_message(number)?,
            client.account_streams.clone()?,
            client.id.clone(),
        ))
    });
    let (Some((incoming, account_streams, client_id)), Some(store)) =
        (client_state.flatten(), connection.local.front.store())
    else {
        return disconnect_later(connection, &error);
    };
    let work =
        async move { quarantine(&account_streams.routes, &client_id, incoming.message(), &error).await };
    spawn_then(&store, (connection, conn), work, move |open, result| {
        match (open, result) {
            (Some((connection, conn)), Ok(())) => on_outcome(connection, conn, number, &Ok(0)),
            (Some((connection, _)), Err(error)) => disconnect_later(connection, &error),
            (None, _) => {}
        }
    });
}
