//! The end of a connection: its will, and what is kept of its session.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::Conn;
use mainstem_front::Ended;
use mainstem_streams::error::Error;
use wire_mqtt::ReasonCode;

use crate::connection::Connection;
use crate::consume::message::now_ms;
use crate::consume::{shared, subscribe};
use crate::error::{CloseReason, ELSEWHERE};
use crate::front::{Front, count};
use crate::publish::will::Will;
use crate::session::client::Client;
use crate::session::persistence;
use crate::session::record::Record;
use crate::session::store::{Shelf, Store, session_subject};

/// Wills and ends of sessions that are due within this time get a timer of their own.
const SOON_S: u32 = 60;
/// Until a record that could not be written is tried again.
const PAUSE: Duration = Duration::from_secs(1);

/// The connection has ended.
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
    tracing::debug!(
        "{} - connection closed: {}",
        connection.label(conn),
        reason.name()
    );
    // Its session may still be looked up.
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

/// What the session leaves behind.
fn leave(connection: &Connection, conn: &Rc<Conn>, client: &Client, reason: &CloseReason) {
    let front: &Arc<Front> = &connection.local.front;
    let is_stopping =
        matches!(reason, CloseReason::Told { code, .. } if *code == ReasonCode::SERVER_SHUTTING_DOWN);
    let has_record = client.saved.is_kept && (client.saved.seq > 0 || !client.saved.is_settled());
    if is_stopping && client.will.is_some() && has_record {
        return hold(connection, conn, client);
    }
    let has_will = !matches!(reason, CloseReason::Disconnected { with_will: false });
    let will = client.will.clone().filter(|_| has_will);
    let (is_late, is_kept) = (
        will.as_ref()
            .is_some_and(|will| will.delay_s.min(client.expiry_s) > 0)
            && client.shelf.is_some(),
        client.expiry_s > 0,
    );
    let (account, user) = (
        client.principal.account(),
        client.principal.user().unwrap_or_default(),
    );
    let now = will.clone().filter(|_| !is_late);
    let now = now.and_then(|will| will.authorize(&front.access, account, user, Some(&client.id)));
    if now.is_some() {
        count(&front.counts.wills);
    }
    let (Some(shelf), Some(store)) = (&client.shelf, front.store()) else {
        if let Some(will) = now {
            will.send_live(&front.node, account);
        }
        return;
    };
    if let Some(will) = now {
        let (store, shelf) = (Arc::clone(&store), Arc::clone(shelf));
        store.runtime.clone().spawn(async move {
            let id = format!("mqtt-will/{:032x}", rand::random::<u128>());
            store.announce(&shelf, &will, id.as_bytes()).await;
        });
    }
    let is_elsewhere = matches!(reason, CloseReason::Told { why, .. } if why == ELSEWHERE);
    if has_record {
        let late = will.filter(|_| is_late);
        part(
            (connection, conn),
            client,
            (shelf, &store),
            late,
            is_kept,
            is_elsewhere,
        );
    }
}

/// The node stops, which is not the client's fault: it has as long to come back as if the node had died, and then its will goes
/// out.
fn hold(connection: &Connection, conn: &Rc<Conn>, client: &Client) {
    let (Some(shelf), Some(store)) = (&client.shelf, connection.local.front.store()) else {
        return;
    };
    let mut record = persistence::record(connection, client);
    record.attached = store.start;
    write(connection, conn, client, (shelf, &store), record);
}

/// Writes the last record of a connection; whether that can be done at once. Until it is there, its client counts as connected.
fn write(
    connection: &Connection,
    conn: &Rc<Conn>,
    client: &Client,
    (shelf, store): (&Arc<Shelf>, &Arc<Store>),
    record: Record,
) -> bool {
    let mut outcome = None;
    if client.saved.is_settled() {
        let ticket = || {
            let (ticket, told) = store.tickets.take();
            outcome = Some(told);
            ticket
        };
        if let Err(error) = persistence::put(connection, client, &record, ticket) {
            tracing::debug!("failed to write a session record; will retry: {error}");
        }
    }
    let is_written = outcome.is_some();
    let (store, shelf) = (Arc::clone(store), Arc::clone(shelf));
    let (subject, of) = (session_subject(&client.id), (store.start, conn.id()));
    let runtime = store.runtime.clone();
    if !is_written {
        store.parting().insert(subject.clone());
    }
    runtime.spawn(async move {
        let mut parted = match outcome {
            Some(outcome) => outcome.await.unwrap_or(Err(Error::OutcomeUnknown)).map(drop),
            None => {
                let parted = store.part_late(&shelf, &subject, of, &record).await;
                store.parting().remove(&subject);
                parted
            }
        };
        while let Err(Error::NotAvailable | Error::OutcomeUnknown | Error::TooManyRequests) = parted {
            tokio::time::sleep(PAUSE).await;
            parted = store.part_late(&shelf, &subject, of, &record).await;
        }
        if let Err(error) = parted {
            tracing::debug!("failed to update a session record: {error}");
        }
    });
    is_written
}

/// Writes the record of a session whose client is gone, or removes it.
fn part(
    (connection, conn): (&Connection, &Rc<Conn>),
    client: &Client,
    (shelf, store): (&Arc<Shelf>, &Arc<Store>),
    will: Option<Will>,
    is_kept: bool,
    is_elsewhere: bool,
) {
    if !is_kept && client.saved.is_settled() {
        let (store, shelf, seq) = (Arc::clone(store), Arc::clone(shelf), client.saved.seq);
        let subject = session_subject(&client.id);
        store.parting().insert(subject.clone());
        store.runtime.clone().spawn(async move {
            store.forget(&shelf.account.name, seq).await;
            store.parting().remove(&subject);
        });
        return;
    }
    if is_elsewhere {
        return;
    }
    let delay_s = will
        .as_ref()
        .map_or(client.expiry_s, |will| will.delay_s.min(client.expiry_s));
    let mut record = persistence::record(connection, client);
    (record.detached_ms, record.will) = (now_ms(), will);
    let is_written = write(connection, conn, client, (shelf, store), record);
    // What is due later is seen by whoever looks after all sessions.
    if is_written && delay_s <= SOON_S {
        let after = Duration::from_millis(u64::from(delay_s) * 1_000 + 50);
        let subject = session_subject(&client.id);
        let review = Arc::clone(store).review_after(Arc::clone(shelf), subject, after);
        store.runtime.spawn(review);
    }
}
