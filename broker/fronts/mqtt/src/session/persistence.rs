//! Saves a connected session. One record is in flight at a time, and actions that depend on it wait until it is committed.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mainstem_core::Conn;
use mainstem_mqtt_store::journal::{self, Journal, Subscriber};
use mainstem_mqtt_store::message::Message;
use mainstem_mqtt_store::outcomes::{Ticket, TicketKind};
use mainstem_mqtt_store::record::{Extension, Record, SubscriptionStart};
use mainstem_mqtt_store::store::{self, MAX_ID_BYTES, session_subject};
use mainstem_routing::is_transient;
use mainstem_streams::command::Conditions;
use mainstem_streams::error::Error;
use wire_mqtt::{QoS, ReasonCode};

use crate::connection::authentication::owner_name;
use crate::connection::connect;
use crate::connection::{Connection, WithClient};
use crate::consume::message::DeliveryOptions;
use crate::consume::{claims, feed, outbox, shared};
use crate::error::{CloseReason, TAKEN_OVER_REMOTELY, code_of};
use crate::publish::storing::Accepted;
use crate::publish::{retain, storing};
use crate::session::client::Client;
use crate::session::retry::{self, PendingRecord};

/// Maximum number of subscription starts in the record of a connected session, which is rewritten often. Its final record has all.
const MAX_CONNECTED_STARTS: usize = 256;

#[derive(Default)]
pub(crate) struct SaveState {
    /// Whether the session has a stored record to keep up to date.
    pub(crate) has_record: bool,
    /// Sequence of the current record, or 0. Writes are conditional on it, which detects a takeover.
    pub(crate) seq: u64,
    /// The actions that wait for the record in flight, if there is one.
    in_flight: Option<Vec<AfterSave>>,
    /// The record in flight, for as long as it may have to be written again.
    pub(super) pending: Option<PendingRecord>,
    after_next_write: Vec<AfterSave>,
    needs_write: bool,
    /// Whether a temporary session has changes that were not worth a write.
    pub(crate) is_stale: bool,
    /// Deadline for saving unsaved acknowledgements.
    pub(crate) deadline: Option<Instant>,
    /// Time of the last write.
    last_written: Option<Instant>,
    pub(crate) journal: Option<Box<Journal>>,
}

/// An action that runs once the session's current state is committed.
pub(crate) enum AfterSave {
    /// Sends CONNACK.
    ConnAck(Box<connect::Acceptance>),
    /// Sends an encoded response packet.
    Respond(Vec<u8>),
    /// Stores an incoming QoS 2 message.
    Store(Accepted),
    /// Sends a negative PUBREC for the QoS 2 publish with this number.
    Refuse(u64, ReasonCode),
    /// Routes the deferred publishes.
    Release,
    /// Sends a QoS 2 message, or one queued behind it.
    Deliver {
        message: Arc<Message>,
        delivery: DeliveryOptions,
        id: u16,
    },
}

impl SaveState {
    pub(crate) fn new(has_record: bool, seq: u64) -> Self {
        Self {
            has_record,
            seq,
            ..Self::default()
        }
    }

    /// Notes that a subscription was added, replaced or removed.
    pub(crate) fn mark_changed(&mut self, filter: &str) {
        if let Some(journal) = &mut self.journal {
            journal.mark_changed(filter);
        }
    }

    /// Whether a delivery is waiting for a record.
    pub(crate) fn has_waiting_deliveries(&self) -> bool {
        let is_delivery = |after: &AfterSave| matches!(after, AfterSave::Deliver { .. });
        let in_flight = self.in_flight.iter().flatten();
        // Search from the newest, where a delivery is most likely.
        self.after_next_write
            .iter()
            .rev()
            .chain(in_flight)
            .any(is_delivery)
    }

    /// The size of the messages that are waiting for a record.
    pub(crate) fn waiting_delivery_bytes(&self) -> usize {
        let waiting = self
            .after_next_write
            .iter()
            .chain(self.in_flight.iter().flatten());
        waiting
            .map(|after| match after {
                AfterSave::Deliver { message, .. } => message.size_bytes(),
                _ => 0,
            })
            .sum()
    }

    /// Whether a response is waiting for a record.
    pub(crate) fn has_waiting_responses(&self) -> bool {
        self.after_next_write
            .iter()
            .chain(self.in_flight.iter().flatten())
            .any(|after| matches!(after, AfterSave::Respond(_)))
    }

    /// The actions that wait for the record in flight.
    pub(crate) fn waiting(&mut self) -> Option<&mut Vec<AfterSave>> {
        self.in_flight.as_mut()
    }

    /// Whether the record is at least `after` old, and should be refreshed.
    pub(crate) fn is_due(&self, now: Instant, after: Duration) -> bool {
        let is_old = self
            .last_written
            .is_some_and(|last_written| now.saturating_duration_since(last_written) >= after);
        self.has_record && is_old
    }

    /// Whether no write is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_none()
    }
}

/// Whether this save must write a session record. A temporary session is never resumed: its record only holds the will, and
/// keeps a backlog and shared subscriptions alive.
fn needs_record(client: &Client, after: Option<&AfterSave>) -> bool {
    let saved = &client.save_state;
    client.expiry_s > 0
        || client.shares.is_some()
        || client.outbox.is_behind()
        || matches!(after, None | Some(AfterSave::ConnAck(_) | AfterSave::Release))
        || saved
            .after_next_write
            .iter()
            .chain(saved.in_flight.iter().flatten())
            .next()
            .is_some()
}

/// Saves the session, and then runs `after`. If the session needs no record, `after` runs immediately.
pub(crate) fn save(connection: &Connection, conn: &Rc<Conn>, after: Option<AfterSave>) {
    let mut immediate = None;
    connection.with_client(|client| {
        if client.save_state.has_record && needs_record(client, after.as_ref()) {
            client.save_state.after_next_write.extend(after);
            client.save_state.needs_write = true;
        } else {
            client.save_state.is_stale = true;
            immediate = after;
        }
    });
    match immediate {
        Some(after) => run(connection, conn, after),
        None => write_next_record(connection, conn),
    }
}

/// Writes the record by which other nodes take over and fence the connection, and then runs `after`. A temporary session writes
/// only this one, and continues without it if the store refuses it.
pub(crate) fn register(connection: &Connection, conn: &Rc<Conn>, after: AfterSave) {
    connection.with_client(|client| {
        client.save_state.after_next_write.push(after);
        client.save_state.needs_write = true;
    });
    write_next_record(connection, conn);
}

/// Handles a session record write that definitely failed.
fn on_refused(connection: &Connection, conn: &Rc<Conn>, error: &Error) {
    if connection.with_client(|client| client.save_state.has_record) == Some(false) {
        tracing::debug!(
            "{} - continuing without a session record: {error}",
            connection.label(conn)
        );
        return complete(connection, conn);
    }
    close_unsaved(connection, error);
}

fn close_unsaved(connection: &Connection, error: &Error) {
    let text = format!("cannot save the session: {error}");
    connection.close(CloseReason::with_text(code_of(error), text));
}

fn write_next_record(connection: &Connection, conn: &Rc<Conn>) {
    let store = connection.local.front.store();
    let ticket = storing::ticket(connection, conn, TicketKind::Record, 0);
    let sent = connection.with_client(|client| {
        if client.save_state.in_flight.is_some()
            || put_segment(connection, client, ticket)
            || !client.save_state.needs_write
        {
            return Ok(());
        }
        client.save_state.needs_write = false;
        client.save_state.is_stale = false;
        client.save_state.last_written = Some(Instant::now());
        client.save_state.in_flight = Some(std::mem::take(&mut client.save_state.after_next_write));
        client
            .outbox
            .forget_passed_starts(feed::position(&connection.local, client.principal.account().id));
        let mut record = without_subscriptions(connection, client, MAX_CONNECTED_STARTS);
        (record.attached_process, record.conn) =
            (store.as_ref().map_or(0, |store| store.process_id), conn.id());
        let subscriber = Subscriber {
            subscriptions: &client.subscriptions,
            filter_cost: client.filter_cost,
            expiry_s: client.expiry_s,
        };
        let row = journal::encode_row(&mut client.save_state.journal, &subscriber, record);
        let submitted = put(connection, client, &row, || ticket);
        client.save_state.pending = Some(PendingRecord::new(row));
        submitted
    });
    if let Some(Err(error)) = sent
        && !retry::on_failure(connection, conn, &error)
    {
        on_refused(connection, conn, &error);
    }
}

/// Writes the journal's pending segment, if any. Returns whether one is now in flight.
fn put_segment(connection: &Connection, client: &mut Client, ticket: Ticket) -> bool {
    let saved = &mut client.save_state;
    let segment = saved
        .journal
        .as_mut()
        .and_then(|journal| journal.take_segment(&client.id, saved.seq));
    let (Some((subject, payload)), Some(account_streams)) = (segment, &client.account_streams) else {
        return false;
    };
    let mut batch = connection.local.state.batch.borrow_mut();
    let Ok(mut publishing) = batch.to(&account_streams.sessions, 1, subject.len() + payload.len()) else {
        saved.journal = None;
        return false;
    };
    publishing.push(
        &store::native_publish(&subject, b"", &payload, Conditions::default()),
        &ticket.encode(),
    );
    saved.in_flight = Some(Vec::new());
    true
}

/// The session's current record, not attached to any connection.
pub(crate) fn record(connection: &Connection, client: &Client) -> Record {
    let subscriptions = client.subscriptions.iter();
    Record {
        subscriptions: subscriptions
            .map(|(filter, options)| (filter.clone(), *options))
            .collect(),
        ..without_subscriptions(connection, client, usize::MAX)
    }
}

fn without_subscriptions(connection: &Connection, client: &Client, max_starts: usize) -> Record {
    let position = feed::position(&connection.local, client.principal.account().id);
    let cursor = client.outbox.resume_at(position);
    let mut subscription_starts = Vec::new();
    if client.expiry_s > 0
        && !client.outbox.new_subscriptions.is_empty()
        && let Some(store) = connection.local.front.store()
        && store.streams.cluster().load_format_version() >= 8
    {
        let ahead = client
            .outbox
            .new_subscriptions
            .iter()
            .filter(|(_, since)| **since >= cursor);
        subscription_starts.extend(ahead.take(max_starts).map(|(filter, since)| SubscriptionStart {
            filter: filter.clone(),
            since: *since,
        }));
    }
    let in_flight = client.outbox.in_flight.iter().copied();
    Record {
        user: client
            .principal
            .owner()
            .or(owner_name(&client.principal))
            .unwrap_or_default()
            .into(),
        expiry_s: client.expiry_s,
        cursor,
        in_flight: in_flight
            .filter(|in_flight| !shared::belongs_to_group(in_flight.seq, in_flight.qos))
            .collect(),
        received_qos2: client
            .inbound
            .received
            .iter()
            .map(|(id, number)| (*id, *number))
            .collect(),
        will: client.will.clone(),
        extension: Extension {
            client_id: (client.id.len() > MAX_ID_BYTES && client.will.is_some()).then(|| client.id.clone()),
            claims: shared::unclaimed(client),
            retained_replays: client.replays.unsent(),
            subscription_starts,
            ..Extension::default()
        },
        ..Record::default()
    }
}

/// Submits the record, conditional on the sequence of the current one. `ticket` is called only if the stream accepts the
/// submission.
pub(crate) fn put(
    connection: &Connection,
    client: &Client,
    payload: &[u8],
    ticket: impl FnOnce() -> Ticket,
) -> Result<(), Error> {
    let Some(account_streams) = &client.account_streams else {
        return Ok(());
    };
    account_streams.has_sessions.store(true, Ordering::Relaxed);
    let subject = session_subject(&client.id);
    let conditions = Conditions {
        expected_last_subject_seq: Some(client.save_state.seq),
        ..Conditions::default()
    };
    let bytes = subject.len() + payload.len();
    let mut batch = connection.local.state.batch.borrow_mut();
    let mut publishing = if client.save_state.has_record {
        store::begin_publish(
            &mut batch,
            &account_streams.sessions,
            &subject,
            bytes,
            &conditions,
        )?
    } else {
        // The record that only registers a temporary connection is accepted even by a full store, since it is small and is
        // deleted with its connection.
        batch.to_free_space(&account_streams.sessions, bytes)
    };
    let message = store::native_publish(&subject, b"", payload, conditions);
    publishing.push(&message, &ticket().encode());
    Ok(())
}

/// Handles the outcome of a record or journal write.
pub(crate) fn on_outcome(connection: &Connection, conn: &Rc<Conn>, result: &Result<u64, Error>) {
    if connection.with_client(|client| journal::on_written(&mut client.save_state.journal, result))
        == Some(true)
    {
        return complete(connection, conn);
    }
    let seq = match result {
        Ok(seq) => *seq,
        Err(error) if retry::on_failure(connection, conn, error) => return,
        Err(Error::WrongLastSequence { .. }) if connect::retry_lookup(connection, conn) => return,
        // Another connection has taken the session over.
        Err(Error::WrongLastSequence { .. }) => {
            return connection.close(CloseReason::with_text(
                ReasonCode::SESSION_TAKEN_OVER,
                TAKEN_OVER_REMOTELY,
            ));
        }
        Err(error) if !is_transient(error) => return on_refused(connection, conn, error),
        Err(error) => return close_unsaved(connection, error),
    };
    connection.with_client(|client| client.save_state.seq = seq);
    if !claims::start(connection, conn) {
        complete(connection, conn);
    }
}

/// Runs the actions that waited for the record, and writes the next one.
pub(crate) fn complete(connection: &Connection, conn: &Rc<Conn>) {
    let due = connection.with_client(|client| {
        client.save_state.pending = None;
        client.save_state.in_flight.take().unwrap_or_default()
    });
    let mut has_deliveries = false;
    for after in due.into_iter().flatten() {
        has_deliveries |= matches!(after, AfterSave::Deliver { .. });
        run(connection, conn, after);
    }
    if has_deliveries {
        // A skipped delivery frees its slot in the window without an acknowledgement.
        outbox::pump(connection, conn);
    }
    if connection.session.borrow().has_barrier() {
        connection.wake();
    }
    write_next_record(connection, conn);
}

fn run(connection: &Connection, conn: &Rc<Conn>, after: AfterSave) {
    match after {
        AfterSave::ConnAck(acceptance) => connect::send_connack(connection, conn, &acceptance),
        AfterSave::Respond(packet) => {
            let worker = &connection.local.worker;
            worker.enqueue(conn, |out| out.extend_from_slice(&packet));
        }
        AfterSave::Release => retain::release(connection, conn),
        AfterSave::Refuse(number, code) => storing::finish(connection, conn, number, code),
        AfterSave::Store(accepted) => storing::store(connection, conn, &accepted),
        AfterSave::Deliver {
            message,
            delivery,
            id,
        } => {
            outbox::write(connection, conn, &message, &delivery, id, false);
            if delivery.qos == QoS::ExactlyOnce {
                shared::acknowledge(connection, id);
            }
        }
    }
}
