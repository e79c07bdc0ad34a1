//! Replays from the stream the QoS 1 and 2 messages that a client missed.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::Conn;
use mainstem_mqtt_store::message::Message;
use mainstem_mqtt_store::subscription::Options;
use mainstem_streams::error::Error;
use wire_mqtt::QoS;

use crate::connection::{Connection, Local, WithClient};
use crate::consume::filter_index::FilterIndex;
use crate::consume::message::Way;
use crate::consume::outbox::{State, pump};
use crate::session::client::Client;

/// Delay before retrying a failed read.
const PAUSE: Duration = Duration::from_millis(200);

/// Starts reading the next part of the client's backlog.
pub(crate) fn read(connection: &Connection, conn: &Rc<Conn>) {
    let Some(store) = connection.local.front.store() else {
        return;
    };
    let asked = connection.with_client(|client| {
        let filters: Vec<Vec<u8>> = client
            .stored_filters()
            .flat_map(|stored| stored.filters)
            .collect();
        let is_wanted = !filters.is_empty();
        client.outbox.state = if is_wanted { State::Reading } else { State::Idle };
        let shelf = client.shelf.clone().filter(|_| is_wanted)?;
        Some((shelf, filters, client.outbox.cursor))
    });
    let Some((shelf, filters, cursor)) = asked.flatten() else {
        return;
    };
    let (worker, conn) = (connection.local.worker.index(), conn.id());
    let most = connection.local.front.config.load().max_queued;
    store.clone().runtime.spawn(async move {
        let (found, next) = loop {
            match store.messages(&shelf, &filters, cursor, most).await {
                Ok(found) => break found,
                Err(Error::StreamNotFound) => return,
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        };
        store.node.call(worker, move |worker| {
            if let Some(local) = Local::current()
                && let Some(pair) = local.pair(conn)
            {
                take_read(&pair.connection, &pair.conn, found, next);
                local.own.batch.borrow_mut().send();
                worker.finish_batch();
            }
        });
    });
}

fn take_read(connection: &Connection, conn: &Rc<Conn>, found: Vec<Message>, next: u64) {
    connection.with_client(|client| {
        if std::mem::take(&mut client.outbox.is_outdated) {
            client.outbox.state = State::Behind;
            return;
        }
        let position = {
            let interests = connection.local.own.interests.borrow();
            let interest = interests.get(&client.principal.account().id);
            interest.map_or(0, |interest| interest.position)
        };
        let filters: Vec<_> = client.stored_filters().collect();
        let index = FilterIndex::new(filters.iter().map(|stored| &stored.filters));
        let ways = found
            .iter()
            .map(|message| client.way_of(message, &filters, &index));
        let ways: Vec<Option<Way>> = ways.collect();
        let outbox = &mut client.outbox;
        for (message, way) in found.into_iter().zip(ways) {
            if let Some(way) = way {
                outbox.queue.push_back((Arc::new(message), way));
            }
        }
        outbox.cursor = next;
        // If the read has caught up with the feed, all later messages will still be offered live.
        outbox.state = if next >= position {
            State::Live
        } else {
            State::Behind
        };
        if outbox.state == State::Live {
            outbox.begun.clear();
        }
    });
    pump(connection, conn);
}

/// An unshared QoS 1 or 2 subscription, which receives its messages from the stream.
pub(crate) struct Stored {
    /// Its subject filters.
    pub(crate) filters: Vec<Vec<u8>>,
    options: Options,
    /// Messages up to this sequence predate the subscription.
    since: u64,
}

impl Client {
    /// The subscriptions that receive their messages from the stream.
    pub(crate) fn stored_filters(&self) -> impl Iterator<Item = Stored> {
        let stored = self
            .subscriptions
            .iter()
            .filter(|(_, options)| options.qos != QoS::AtMostOnce);
        stored.filter_map(|(filter, options)| {
            let subjects = options
                .subjects(filter)
                .filter(|subjects| subjects.group.is_none())?;
            Some(Stored {
                filters: subjects.filters,
                options: *options,
                since: self.outbox.begun.get(filter).copied().unwrap_or_default(),
            })
        })
    }

    /// The delivery options for a message read from the stream, or `None` if no subscription matches it any more.
    fn way_of(&self, message: &Message, subscriptions: &[Stored], index: &FilterIndex) -> Option<Way> {
        let is_special = message.subject.first() == Some(&b'$');
        let is_own = message.publisher == Some(self.mark());
        let mut way: Option<Way> = None;
        for position in index.matching(&message.subject) {
            let Stored { options, since, .. } = subscriptions[position];
            if message.seq <= since || (is_own && options.no_local) || (is_special && options.is_wild) {
                continue;
            }
            match &mut way {
                Some(way) => way.widen(message, options),
                None => way = Some(Way::new(message, options)),
            }
        }
        way
    }
}
