//! Writes retained values.
//!
//! In a cluster, the value is committed before its message, or any later one from the same connection, is routed. A subscriber
//! that receives the message can then read the value on any node, and the value of a [fenced](crate::session::fence) connection
//! reaches no subscriber. The publishes of one read share that wait, during which the socket is not read.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use mainstem_core::Conn;
use mainstem_mqtt_store::fence::Fence;
use mainstem_mqtt_store::outcomes::{Ticket, TicketKind};
use mainstem_mqtt_store::publish::{API_PREFIX, with_writer_process};
use mainstem_mqtt_store::store::{self, AccountStreams, RETAINED};
use mainstem_mqtt_store::takeover;
use mainstem_streams::command::Conditions;
use mainstem_streams::error::Error;
use wire_mqtt::ReasonCode;

use crate::connection::{Connection, WithClient};
use crate::error::{CloseReason, TAKEN_OVER_REMOTELY};
use crate::publish::route;
use crate::publish::storing::{self, Incoming, NO_ACK};
use crate::session::persistence::{self, AfterSave};

/// Publishes that wait for retained values to be committed.
pub(crate) struct Deferred {
    writes: usize,
    since: Instant,
    messages: Vec<Arc<Incoming>>,
}

/// Whether the retained value is written before the message is routed. That requires knowing in advance that the publish is
/// permitted, which rules out API subjects.
pub(super) fn writes_before_routing(connection: &Connection, subject: &[u8]) -> bool {
    !subject.starts_with(API_PREFIX)
        && connection.with_client(|client| client.defers_publishes && client.principal.may_publish(subject))
            == Some(true)
}

pub(super) fn is_deferring(connection: &Connection) -> bool {
    connection.with_client(|client| client.inbound.deferred.is_some()) == Some(true)
}

/// Queues the message if retained values are being written.
pub(super) fn defer(connection: &Connection, incoming: &Arc<Incoming>) -> bool {
    let queued = connection.with_client(|client| {
        client
            .inbound
            .deferred
            .as_mut()
            .map(|deferred| deferred.messages.push(Arc::clone(incoming)))
    });
    queued.flatten().is_some()
}

pub(super) fn write(
    connection: &Connection,
    conn: &Rc<Conn>,
    account_streams: &AccountStreams,
    incoming: &Incoming,
) {
    let Some(store) = connection.local.front.store() else {
        return;
    };
    let kind = if incoming.payload.is_empty() {
        TicketKind::Cleared
    } else {
        TicketKind::Retained
    };
    let ticket = storing::ticket(connection, conn, kind, incoming.number);
    let mut is_awaited = incoming.number != NO_ACK || kind == TicketKind::Cleared;
    connection.with_client(|client| {
        client.inbound.add_write(incoming.number);
        if store.streams.is_clustered() {
            client.inbound.unresolved_retained += 1;
        }
        if client.defers_publishes {
            let new = || {
                Box::new(Deferred {
                    writes: 0,
                    since: Instant::now(),
                    messages: Vec::new(),
                })
            };
            client.inbound.deferred.get_or_insert_with(new).writes += 1;
            is_awaited = true;
        }
    });
    let subject = [RETAINED.prefix.as_bytes(), &incoming.subject].concat();
    let headers = with_writer_process(&incoming.headers, store.process_id);
    let fence = Fence::new(&store, (store.process_id, conn.id()));
    let conditions = Conditions {
        msg_id: &incoming.msg_id,
        ..fence.conditions()
    };
    let message = store::native_publish(&subject, &headers, &incoming.payload, conditions);
    let bytes = subject.len() + headers.len() + incoming.payload.len();
    let encoded = ticket.encode();
    let submitted = connection
        .local
        .state
        .batch
        .borrow_mut()
        .to(&account_streams.retained, 1, bytes)
        .map(|mut publishing| publishing.push(&message, if is_awaited { &encoded[..] } else { &[] }));
    if let Err(error) = submitted {
        on_written(connection, conn, ticket, &Err(error));
    }
}

/// Handles the outcome of a [`write`].
pub(crate) fn on_written(
    connection: &Connection,
    conn: &Rc<Conn>,
    ticket: Ticket,
    result: &Result<u64, Error>,
) {
    if *result != Err(Error::OutcomeUnknown) {
        connection.with_client(|client| {
            client.inbound.unresolved_retained = client.inbound.unresolved_retained.saturating_sub(1);
        });
    }
    if let Err(Error::WrongLastSequence { .. }) = result {
        return connection.close(CloseReason::with_text(
            ReasonCode::SESSION_TAKEN_OVER,
            TAKEN_OVER_REMOTELY,
        ));
    }
    if let (TicketKind::Cleared, &Ok(seq)) = (ticket.kind, result)
        && let Some(account_streams) = connection
            .with_client(|client| client.account_streams.clone())
            .flatten()
        && let Some(store) = connection.local.front.store()
    {
        store
            .runtime
            .clone()
            .spawn(async move { store.remove(&account_streams.account.name, &RETAINED, seq).await });
    }
    if ticket.number != NO_ACK {
        storing::on_outcome(connection, conn, ticket.number, result);
    }
    let waited = connection.with_client(|client| {
        let deferred = client.inbound.deferred.as_mut()?;
        deferred.writes = deferred.writes.saturating_sub(1);
        (deferred.writes == 0).then(|| deferred.since.elapsed())
    });
    let Some(waited) = waited.flatten() else { return };
    if result.is_ok() && waited >= takeover::HANDOVER_TIMEOUT {
        // The write took so long that another node may have taken the session over. Write the session record first, which
        // succeeds only if this connection still owns it.
        connection.with_client(|client| client.save_state.has_record |= client.save_state.seq > 0);
        return persistence::save(connection, conn, Some(AfterSave::Release));
    }
    release(connection, conn);
    // Another node can only take over and fence a connection that has a session record. Write one now if a full store refused it
    // at connect time.
    let needs_record = connection.with_client(|client| {
        result.is_ok()
            && !client.is_id_assigned
            && !std::mem::replace(&mut client.save_state.has_record, true)
    });
    if needs_record == Some(true) {
        persistence::save(connection, conn, None);
    }
}

/// Routes the deferred messages.
pub(crate) fn release(connection: &Connection, conn: &Rc<Conn>) {
    let taken =
        connection.with_client(|client| client.inbound.deferred.take().zip(client.account_streams.clone()));
    if let Some((deferred, account_streams)) = taken.flatten() {
        for incoming in deferred.messages {
            route(connection, conn, &account_streams, incoming);
        }
        connection.wake();
    }
}
