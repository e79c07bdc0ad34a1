//! Mosquitto-compatible `$SYS/broker/...` topics, for this node's MQTT subscribers.
//!
//! The values are not stored and bypass the core, so a NATS wildcard subscriber does not receive them. They are computed only
//! while there are subscribers.

mod load;
mod values;

use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use front_common::address;
use mainstem_core::{Conn, subject};
use mainstem_mqtt_store::message::Message;
use mainstem_mqtt_store::subscription::{Options, Subjects};
use mainstem_streams::StoredMessage;
use parking_lot::Mutex;
use wire_mqtt::QoS;

use self::values::Loads;
use crate::connection::{Connection, Local, WithClient};
use crate::consume::message::DeliveryOptions;
use crate::consume::outbox;
use crate::front::Front;

const PREFIX: &[u8] = b"$SYS.";
/// Interval for rechecking `sys_interval_ms` while it is 0, since a reload can change it.
const DISABLED_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two samples, because each one iterates over all clients.
const MIN_INTERVAL_MS: u64 = 100;

/// Node-wide state of the `$SYS` topics.
pub(crate) struct SysTopics {
    start: Instant,
    /// Whether there is, or recently was, a subscriber.
    has_subscribers: AtomicBool,
    loads: Mutex<Loads>,
    /// The most recent sample and its time.
    last_sample: tokio::sync::Mutex<Option<(Instant, Arc<[Message]>)>>,
}

impl Default for SysTopics {
    fn default() -> Self {
        let start = Instant::now();
        Self {
            start,
            has_subscribers: AtomicBool::new(false),
            loads: Mutex::new(Loads::new(start)),
            last_sample: Default::default(),
        }
    }
}

impl SysTopics {
    fn loads<R>(&self, access: impl FnOnce(&mut Loads) -> R) -> R {
        access(&mut self.loads.lock())
    }
}

/// Subscriptions, each as its subject filters and options.
type SubscriptionList = [(Vec<Vec<u8>>, Options)];

/// A worker's connections that subscribe to `$SYS` topics.
pub(crate) type SysSubscribers = RefCell<HashSet<u64>>;

/// Registers the connection if the new subscription covers `$SYS` topics.
#[inline]
pub(crate) fn on_subscribe(connection: &Connection, conn: &Rc<Conn>, subjects: &Subjects) {
    let is_sys_filter = |filter: &Vec<u8>| filter.starts_with(PREFIX);
    if subjects.group.is_none() && subjects.filters.iter().any(is_sys_filter) {
        connection
            .local
            .state
            .sys_subscribers
            .borrow_mut()
            .insert(conn.id());
        connection
            .local
            .front
            .sys
            .has_subscribers
            .store(true, Ordering::Relaxed);
    }
}

/// Sends the current values to a new subscriber, like retained messages. Periodic updates come from [`run`].
pub(crate) fn send_initial_values(connection: &Connection, subscriptions: &SubscriptionList) {
    let mut filters = subscriptions.iter().flat_map(|(filters, _)| filters);
    let front = &connection.local.front;
    let is_off = front.config.load().sys_interval_ms == 0;
    if is_off || !filters.any(|filter| filter.starts_with(PREFIX)) {
        return;
    }
    let Some(conn) = connection.conn() else { return };
    let front = Arc::clone(front);
    let local = Rc::clone(&connection.local);
    let subscriptions = subscriptions.to_vec();
    tokio::task::spawn_local(async move {
        let messages = current_messages(&front).await;
        if let Some(pair) = local.pair(conn.id()) {
            for message in messages.iter() {
                deliver(&pair.connection, &pair.conn, message, &subscriptions, true);
            }
            local.worker.finish_batch();
        }
    });
}

/// Publishes the values periodically, until the frontend is dropped.
pub(crate) async fn run(front: Weak<Front>) {
    loop {
        let interval_ms = match front.upgrade() {
            Some(front) => front.config.load().sys_interval_ms,
            None => return,
        };
        if interval_ms == 0 {
            tokio::time::sleep(DISABLED_POLL_INTERVAL).await;
            continue;
        }
        tokio::time::sleep(Duration::from_millis(interval_ms.max(MIN_INTERVAL_MS))).await;
        let Some(front) = front.upgrade() else { return };
        if !front.sys.has_subscribers.swap(false, Ordering::Relaxed) {
            continue;
        }
        let messages = current_messages(&front).await;
        let results = front
            .node
            .query_workers(move |_| deliver_on_worker(&messages))
            .await;
        if results.into_iter().any(|has_subscribers| has_subscribers) {
            front.sys.has_subscribers.store(true, Ordering::Relaxed);
        }
    }
}

/// Returns the current values. Concurrent callers share one sample, because sampling iterates over all clients.
async fn current_messages(front: &Front) -> Arc<[Message]> {
    let requested_at = Instant::now();
    let mut last_sample = front.sys.last_sample.lock().await;
    if let Some((at, messages)) = &*last_sample {
        if *at >= requested_at {
            return Arc::clone(messages);
        }
        tokio::time::sleep(Duration::from_millis(MIN_INTERVAL_MS).saturating_sub(at.elapsed())).await;
    }
    let at = Instant::now();
    let messages = sample(front).await;
    *last_sample = Some((at, Arc::clone(&messages)));
    messages
}

/// Samples the values and wraps them as retained messages.
async fn sample(front: &Front) -> Arc<[Message]> {
    let values = values::sample(front).await.into_iter();
    let message = |(topic, value): (String, String)| {
        let mut subject = Vec::new();
        address::to_subject(topic.as_bytes(), &mut subject);
        let stored = StoredMessage {
            seq: 0,
            timestamp_ns: 0,
            subject: subject.into(),
            headers: Default::default(),
            payload: value.into(),
            last_seq: 0,
            pending: 0,
        };
        Message::new(&stored, "", true)
    };
    values.map(message).collect()
}

/// Delivers the messages to this worker's subscribers. Returns whether there are any.
fn deliver_on_worker(messages: &[Message]) -> bool {
    let Some(local) = Local::current() else {
        return false;
    };
    let mut subscribers = local.state.sys_subscribers.take();
    subscribers.retain(|conn| {
        let Some(pair) = local.pair(*conn) else {
            return false;
        };
        let client_subscriptions = pair.connection.with_client(|client| {
            let all = client.subscriptions.iter();
            let all = all.filter_map(|(filter, options)| Some((options.subjects(filter)?, *options)));
            let sys_subscriptions = all.filter(|(subjects, _)| {
                subjects.group.is_none() && subjects.filters.iter().any(|filter| filter.starts_with(PREFIX))
            });
            sys_subscriptions
                .map(|(subjects, options)| (subjects.filters, options))
                .collect::<Vec<_>>()
        });
        let subscriptions = client_subscriptions.unwrap_or_default();
        for message in messages {
            deliver(&pair.connection, &pair.conn, message, &subscriptions, false);
        }
        !subscriptions.is_empty()
    });
    let has_subscribers = !subscribers.is_empty();
    local.state.sys_subscribers.borrow_mut().extend(subscribers);
    has_subscribers
}

/// Writes a message to a client if it matches one of `subscriptions` and is permitted. `is_new` marks the initial delivery after
/// subscribing.
fn deliver(
    connection: &Connection,
    conn: &Rc<Conn>,
    message: &Message,
    subscriptions: &SubscriptionList,
    is_new: bool,
) {
    let matches = |(filters, _): &&(Vec<Vec<u8>>, Options)| {
        filters
            .iter()
            .any(|filter| subject::is_subset(&message.subject, filter))
    };
    let matching: Vec<Options> = subscriptions
        .iter()
        .filter(matches)
        .map(|(_, options)| *options)
        .collect();
    if matching.is_empty() {
        return;
    }
    let ids = matching.iter().map(|options| options.subscription_id);
    let delivery = DeliveryOptions {
        qos: QoS::AtMostOnce,
        retain: is_new || matching.iter().any(|options| options.retain_as_published),
        subscription_ids: ids.filter(|id| *id != 0).collect(),
        share: None,
        group: None,
    };
    outbox::write(connection, conn, message, &delivery, 0, false);
}
