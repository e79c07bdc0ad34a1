//! Replays from the stream the QoS 1 and 2 messages that a client missed.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::Conn;
use mainstem_mqtt_store::lookup::PageSize;
use mainstem_mqtt_store::message::Message;
use mainstem_mqtt_store::subscription::Options;
use mainstem_streams::error::Error;
use wire_mqtt::QoS;

use crate::connection::{Connection, Local, WithClient};
use crate::consume::filter_index::FilterIndex;
use crate::consume::message::DeliveryOptions;
use crate::consume::outbox::{FeedState, pump};
use crate::consume::{credit, feed};
use crate::session::client::Client;

/// Delay before retrying a failed read.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Starts reading the next part of the client's backlog, of about `bytes`.
pub(crate) fn read(connection: &Connection, conn: &Rc<Conn>, bytes: usize) {
    let Some(store) = connection.local.front.store() else {
        return;
    };
    let budget = store.node.output_budget();
    let max_queued = connection.local.front.config.load().max_queued;
    let query = connection.with_client(|client| {
        let filters: Vec<Vec<u8>> = client
            .stream_subscriptions()
            .flat_map(|stored| stored.filters)
            .collect();
        let has_filters = !filters.is_empty();
        client.outbox.state = if has_filters {
            FeedState::Reading
        } else {
            FeedState::Idle
        };
        let account_streams = client.account_streams.clone().filter(|_| has_filters)?;
        let messages = client
            .outbox
            .read_limit(max_queued.min(credit::max_messages(bytes)), budget);
        Some((
            account_streams,
            filters,
            client.outbox.cursor,
            PageSize { messages, bytes },
        ))
    });
    let Some((account_streams, filters, cursor, size)) = query.flatten() else {
        return;
    };
    let worker = connection.local.worker.index();
    let conn = conn.id();
    let reservation = budget.reserve(bytes);
    store.clone().runtime.spawn(async move {
        let (found, next) = loop {
            match store
                .read_messages(&account_streams, &filters, cursor, size)
                .await
            {
                Ok(found) => break found,
                Err(Error::StreamNotFound) => return,
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        };
        store.node.call(worker, move |worker| {
            drop(reservation);
            if let Some(local) = Local::current()
                && let Some(pair) = local.pair(conn)
            {
                on_read(&pair.connection, &pair.conn, found, next);
                local.state.batch.borrow_mut().send();
                worker.finish_batch();
            }
        });
    });
}

fn on_read(connection: &Connection, conn: &Rc<Conn>, found: Vec<Message>, next: u64) {
    connection.with_client(|client| {
        if std::mem::take(&mut client.outbox.is_read_outdated) {
            client.outbox.state = FeedState::Behind;
            return;
        }
        let position = feed::position(&connection.local, client.principal.account().id);
        let filters: Vec<_> = client.stream_subscriptions().collect();
        let index = FilterIndex::new(filters.iter().map(|stored| &stored.filters));
        let deliveries = found
            .iter()
            .map(|message| client.delivery_options(message, &filters, &index));
        let deliveries: Vec<Option<DeliveryOptions>> = deliveries.collect();
        let outbox = &mut client.outbox;
        for (message, delivery) in found.into_iter().zip(deliveries) {
            if let Some(delivery) = delivery {
                outbox.enqueue(Arc::new(message), delivery);
            }
        }
        outbox.cursor = next;
        // If the read has caught up with the live feed of the message stream, all later messages will be offered by that feed.
        outbox.state = if next >= position {
            FeedState::Live
        } else {
            FeedState::Behind
        };
        outbox.forget_passed_starts(position);
    });
    pump(connection, conn);
}

/// An unshared QoS 1 or 2 subscription, which receives its messages from the stream.
pub(crate) struct StreamSubscription {
    /// Its subject filters.
    pub(crate) filters: Vec<Vec<u8>>,
    options: Options,
    /// Messages up to this sequence predate the subscription.
    since: u64,
}

impl Client {
    /// The subscriptions that receive their messages from the stream.
    pub(crate) fn stream_subscriptions(&self) -> impl Iterator<Item = StreamSubscription> {
        let stored = self
            .subscriptions
            .iter()
            .filter(|(_, options)| options.qos != QoS::AtMostOnce);
        stored.filter_map(|(filter, options)| {
            let subjects = options
                .subjects(filter)
                .filter(|subjects| subjects.group.is_none())?;
            Some(StreamSubscription {
                filters: subjects.filters,
                options: *options,
                since: self.outbox.start_of(filter),
            })
        })
    }

    /// The delivery options for a message read from the stream, or `None` if no subscription matches it any more.
    fn delivery_options(
        &self,
        message: &Message,
        subscriptions: &[StreamSubscription],
        index: &FilterIndex,
    ) -> Option<DeliveryOptions> {
        let is_dollar_subject = message.subject.first() == Some(&b'$');
        let is_own = message.publisher == Some(self.publisher_mark());
        let mut delivery: Option<DeliveryOptions> = None;
        for position in index.matching(&message.subject) {
            let StreamSubscription { options, since, .. } = subscriptions[position];
            if message.seq <= since
                || (is_own && options.no_local)
                || (is_dollar_subject && options.starts_with_wildcard)
            {
                continue;
            }
            match &mut delivery {
                Some(delivery) => delivery.add_subscription(message, options),
                None => delivery = Some(DeliveryOptions::new(message, options)),
            }
        }
        delivery
    }
}
