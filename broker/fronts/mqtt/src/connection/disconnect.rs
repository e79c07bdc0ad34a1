//! Handles the end of a connection: its will and its final session record.

use std::rc::Rc;

use front_common::Close as _;
use mainstem_core::Conn;
use mainstem_mqtt_store::record::Record;
use mainstem_mqtt_store::resends::{RESEND_WINDOW_S, Resends};
use mainstem_net::disconnects::{self, Level};
use wire_mqtt::ReasonCode;

use crate::connection::Connection;
use crate::consume::{shared, subscribe};
use crate::error::{CloseReason, TAKEN_OVER_REMOTELY};
use crate::front::count;
use crate::session::client::Client;
use crate::session::departure::Departure;
use crate::session::persistence;

/// Removes a closed connection's subscriptions and registration, then handles its will and session.
pub(crate) fn closed(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
    connection.local.state.traces.on_close(conn.id(), reason.name());
    let label = connection.label(conn);
    let text = reason.name();
    match reason {
        _ if reason.is_slow_consumer() => {
            count(&connection.local.front.counts.slow_consumers);
            disconnects::log_as(Level::INFO, label, format_args!("slow consumer: {text}"));
        }
        CloseReason::WithCode {
            code: ReasonCode::PACKET_TOO_LARGE | ReasonCode::RECEIVE_MAXIMUM_EXCEEDED,
            ..
        } => disconnects::log_as(Level::WARN, label, format_args!("disconnected: {text}")),
        CloseReason::Ended(_) | CloseReason::Disconnected { .. } => {
            tracing::debug!("{label} - connection closed: {text}")
        }
        _ => disconnects::log(label, text),
    }
    // A client is registered before it is admitted, so this also covers a close during the session lookup.
    let registration = connection.session.borrow_mut().registration.take();
    if let Some(registration) = registration {
        let key = (registration.account.id, registration.client_id);
        let mut clients = connection.local.state.clients.borrow_mut();
        if clients.get(&key) == Some(&conn.id()) {
            clients.remove(&key);
        }
    }
    connection.session.borrow_mut().connected = None;
    let Some(mut client) = connection.session.borrow_mut().client.take() else {
        return;
    };
    shared::requeue_all(connection, conn, &mut client);
    for (filter, options) in &client.subscriptions {
        if let Some(subjects) = options.subjects(filter) {
            subscribe::unregister(connection, conn, &subjects, *options);
        }
    }
    finish_session(connection, conn, &client, reason);
    connection.local.state.batch.borrow_mut().send();
}

/// Publishes the will if it is due, and stores what remains of the session.
fn finish_session(connection: &Connection, conn: &Rc<Conn>, client: &Client, reason: &CloseReason) {
    if matches!(reason, CloseReason::WithCode { text, .. } if text == TAKEN_OVER_REMOTELY) {
        return;
    }
    let front = &connection.local.front;
    let storage = front.store().zip(client.account_streams.clone());
    // On shutdown, delay the will by `mqtt.return_grace`, as after a crash, so that the client can reconnect first.
    let is_stopping = matches!(
        reason,
        CloseReason::WithCode {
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
    let account = client.principal.account();
    let user = client.principal.owner().unwrap_or_default();
    let will = will.and_then(|will| will.authorize(&front.access, account, user, Some(&client.id)));
    if will.is_some() {
        count(&front.counts.wills);
    }
    let Some((store, account_streams)) = storage else {
        if let Some(will) = will {
            will.send_live(&front.node, account);
        }
        return;
    };
    let mut resends = client.inbound.unacknowledged(account_streams.sessions.id());
    let can_reconnect = !client.is_id_assigned || client.expiry_s > 0;
    if !can_reconnect {
        resends = Resends::default();
    }
    if client.save_state.seq == 0 && client.save_state.is_idle() && resends.is_empty() {
        return;
    }
    let mut final_record = persistence::record(connection, client);
    if is_stopping && delayed.is_some() {
        final_record.attached_process = store.process_id;
    } else {
        final_record.detached_ms = front.clock.wall_ms();
    }
    final_record.will = delayed;

    final_record.extension.retained_copies = client.replays.unacknowledged_copies();
    if !resends.is_empty() && final_record.expiry_s == 0 && final_record.will.is_none() {
        final_record = Record {
            user: final_record.user,
            expiry_s: RESEND_WINDOW_S,
            detached_ms: final_record.detached_ms,
            cursor: final_record.cursor,
            ..Record::default()
        };
        final_record.extension.has_ended = true;
    }
    final_record.extension.resends = resends;
    Departure::new(store, account_streams, client, conn.id()).start(connection, client, final_record, will);
}
