//! Retained messages for new subscriptions.

use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;

use mainstem_core::Conn;
use mainstem_streams::table::Page;
use wire_mqtt::ReasonCode;

use crate::connection::dispatch::{Step, Then};
use crate::connection::{Connection, WithClient};
use crate::consume::filter_index::FilterIndex;
use crate::consume::message::{Message, Way};
use crate::consume::outbox;
use crate::error::{CloseReason, code_of};
use crate::session::client::{Client, Options};

/// With more waiting for the client, no further ones are read; and how often that is looked at.
const WAITING_BYTES: usize = 1 << 20;
const PAUSE: Duration = Duration::from_millis(5);
/// With more retained messages queued for a client, those of its new subscriptions are read later.
const MAX_QUEUED_BYTES: usize = 8 << 20;

/// A subscription whose retained messages are wanted.
pub(crate) type Wanted = (Vec<Vec<u8>>, Options);

/// Sends the retained messages of new subscriptions, now or when the client has caught up.
pub(crate) fn request(connection: &Connection, wanted: Vec<Wanted>) {
    let is_behind = connection.with_client(|client| {
        let renewed: HashSet<_> = wanted.iter().map(|(filters, _)| filters).collect();
        client.retained.retain_mut(|(earlier, _)| {
            earlier.retain(|(filters, _)| !renewed.contains(filters));
            !earlier.is_empty()
        });
        let queued = client
            .outbox
            .queue
            .iter()
            .filter(|(message, _)| message.is_retained);
        queued.map(|(message, _)| message.size_bytes()).sum::<usize>() > MAX_QUEUED_BYTES
    });
    if is_behind != Some(true) {
        return look_up(connection, wanted, None);
    }
    connection.with_client(|client| client.retained.push((wanted, Page::default())));
    connection.session.borrow_mut().step = Some(Step::next_turn(Box::new(|_, _| Ok(()))));
}

/// Sends the retained messages, a piece after the other. `so_far`: the last piece.
fn look_up(connection: &Connection, wanted: Vec<Wanted>, so_far: Option<(Page, Rc<Conn>)>) {
    let shelf = connection.with_client(|client| client.shelf.clone()).flatten();
    let (Some(shelf), Some(store)) = (shelf, connection.local.front.store()) else {
        return;
    };
    let filters: Vec<Vec<u8>> = wanted.iter().flat_map(|(filters, _)| filters).cloned().collect();
    connection.session.borrow_mut().step = Some(Step::new(async move {
        if let Some((_, conn)) = &so_far {
            while conn.pending_bytes() > WAITING_BYTES && !conn.is_closed() {
                tokio::time::sleep(PAUSE).await;
            }
        }
        // A deferred request has no piece to continue from.
        let so_far = so_far.map(|(piece, _)| piece).filter(|piece| piece.is_cut);
        let reading = store.runtime.clone();
        let found = reading.spawn(async move { store.retained(&shelf, &filters, so_far.as_ref()).await });
        let found = found.await;
        let then: Then = Box::new(move |connection, conn| {
            let (messages, piece) = match found {
                Ok(Ok(found)) => found,
                Ok(Err(error)) => return Err(CloseReason::told(code_of(&error), error.to_string())),
                Err(_) => return Err(CloseReason::code(ReasonCode::UNSPECIFIED_ERROR)),
            };
            let index = FilterIndex::new(wanted.iter().map(|(filters, _)| filters));
            for message in messages {
                let is_older = |client: &mut Client| {
                    let live = client.live.get_mut().as_ref();
                    live.is_some_and(|live| live.contains(&message.subject))
                };
                let way = way_of(&message, &wanted, &index)
                    .filter(|_| connection.with_client(is_older) == Some(false));
                if let Some(way) = way {
                    outbox::offer_retained(connection, conn, message, way);
                }
            }
            let is_waiting = connection.with_client(|client| client.outbox.queued() > 0) == Some(true);
            if piece.is_cut && !is_waiting {
                look_up(connection, wanted, Some((piece, Rc::clone(conn))));
                return Ok(());
            }
            connection.with_client(|client| {
                if piece.is_cut {
                    client.retained.push((wanted, piece));
                } else if client.retained.is_empty() {
                    client.live.take();
                }
            });
            read_on(connection, conn);
            Ok(())
        });
        then
    }));
}

/// Goes on with retained messages when the client has been sent those before.
pub(crate) fn read_on(connection: &Connection, conn: &Rc<Conn>) {
    let next = connection.with_client(|client| match client.outbox.queued() {
        0 => client.retained.pop(),
        _ => None,
    });
    if let Some((wanted, piece)) = next.flatten() {
        look_up(connection, wanted, Some((piece, Rc::clone(conn))));
    }
}

/// How a retained message goes to a client that has just subscribed.
fn way_of(message: &Message, wanted: &[Wanted], index: &FilterIndex) -> Option<Way> {
    let is_special = message.subject.first() == Some(&b'$');
    let mut way: Option<Way> = None;
    for position in index.matching(&message.subject) {
        let (_, options) = &wanted[position];
        if is_special && options.is_wild {
            continue;
        }
        match &mut way {
            Some(way) => way.widen(message, *options),
            None => way = Some(Way::new(message, *options)),
        }
    }
    way
}
