//! Handles the end of a connection: its will and its final session record.

use std::rc::Rc;

use front_common::Ended;
use mainstem_core::Conn;
use mainstem_mqtt_store::message::now_ms;
use mainstem_mqtt_store::record::Record;
use mainstem_mqtt_store::resends::{RESEND_WINDOW_S, Resends};
use wire_mqtt::ReasonCode;

use crate::connection::Connection;
use crate::consume::{shared, subscribe};
use crate::error::{CloseReason, ELSEWHERE};
use crate::front::count;
use crate::session::client::Client;
use crate::session::departure::Departure;
use crate::session::persistence;

/// Removes a closed connection's subscriptions and registration, then handles its will and session.
pub(crate) fn closed(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
    connection.local.own.spies.closed(conn.id(), reason.name());
    let front = &connection.local.front;
    if matches!(
        reason,
        CloseReason::WriteDeadline | CloseReason::Ended(Ended::Behind { .. })
    ) {
        count(&front.counts.slow_consumers);
        tracing::info!("{} - slow consumer: {}", connection.label(conn), reason.name());
    }
    if let CloseReason::Told {
        code: ReasonCode::PACKET_TOO_LARGE | ReasonCode::RECEIVE_MAXIMUM_EXCEEDED,
        why,
    } = reason
    {
        tracing::warn!("{} - disconnected: {why}", connection.label(conn));
    }
    tracing::debug!(
        "{} - connection closed: {}",
        connection.label(conn),
        reason.name()
    );
    // A client is registered before it is admitted, so this also covers a close during the session lookup.
    let seat = connection.session.borrow_mut().seat.take();
    if let Some(seat) = seat {
        let key = (seat.account.id, seat.client_id);
        let mut clients = connection.local.own.clients.borrow_mut();
        if clients.get(&key) == Some(&conn.id()) {
            clients.remove(&key);
        }
    }
    connection.session.borrow_mut().connected = None;
    let Some(mut client) = connection.session.borrow_mut().client.take() else {
        return;
    };
    shared::give_back(connection, conn, &mut client);
    for (filter, options) in &client.subscriptions {
        if let Some(subjects) = options.subjects(filter) {
            subscribe::end(connection, conn, &subjects, *options);
        }
    }
    leave(connection, conn, &client, reason);
    connection.local.own.batch.borrow_mut().send();
}

/// Publishes the will if it is due, and stores what remains of the session.
fn leave(connection: &Connection, conn: &Rc<Conn>, client: &Client, reason: &CloseReason) {
    if matches!(reason, CloseReason::Told { why, .. } if why == ELSEWHERE) {
        return;
    }
    let front = &connection.local.front;
    let storage = front.store().zip(client.shelf.clone());
    // A shutdown is not the client's fault: it gets `mqtt.return_grace`, as after a crash.
    let is_stopping = matches!(
        reason,
        CloseReason::Told {
            code: ReasonCode::SERVER_SHUTTING_DOWN,
            ..
        }
    );
    let mut will = client
        .will
        .clone()
        .filter(|_| *reason != CloseReason::Disconnected { with_will: false });
    let delayed =
        will.take_if(|will| storage.is_some() && (is_stopping || will.delay_s.min(client.expiry_s) > 0));
    let (account, user) = (
        client.principal.account(),
        client.principal.user().unwrap_or_default(),
    );
    let will = will.and_then(|will| will.authorize(&front.access, account, user, Some(&client.id)));
    if will.is_some() {
        count(&front.counts.wills);
    }
    let Some((store, shelf)) = storage else {
        if let Some(will) = will {
            will.send_live(&front.node, account);
        }
        return;
    };
    let mut resends = client.inbound.unacknowledged(shelf.sessions.id());
    let can_return = !client.is_id_assigned || client.expiry_s > 0;
    if !resends.is_empty() && (!can_return || store.streams.try_level_6().is_none()) {
        resends = Resends::default();
    }
    if client.saved.seq == 0 && client.saved.is_settled() && resends.is_empty() {
        return;
    }
    let mut last = persistence::record(connection, client);
    match is_stopping && delayed.is_some() {
        true => last.attached = store.start,
        false => last.detached_ms = now_ms(),
    }
    last.will = delayed;
    if store.streams.try_level_5().is_some() {
        last.extension.copies = client.replays.copies();
    }
    if !resends.is_empty() && last.expiry_s == 0 && last.will.is_none() {
        last = Record {
            user: last.user,
            expiry_s: RESEND_WINDOW_S,
            detached_ms: last.detached_ms,
            cursor: last.cursor,
            ..Record::default()
        };
        last.extension.has_ended = true;
    }
    last.extension.resends = resends;
    Departure::new(store, shelf, client, conn.id()).start(connection, client, last, will);
}
