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
use crate::consume::message::Way;
use crate::consume::outbox;
use crate::front::Front;

const PREFIX: &[u8] = b"$SYS.";
/// Interval for rechecking `sys_interval_ms` while it is 0, since a reload can change it.
const OFF: Duration = Duration::from_secs(1);
/// Minimum time between two samples, because each one iterates over all clients.
const SHORTEST_MS: u64 = 100;

/// Node-wide state of the `$SYS` topics.
pub(crate) struct Sys {
    start: Instant,
    /// Whether there is, or recently was, a subscriber.
    is_watched: AtomicBool,
    loads: Mutex<Loads>,
    /// The most recent sample and its time.
    said: tokio::sync::Mutex<Option<(Instant, Arc<[Message]>)>>,
}

impl Default for Sys {
    fn default() -> Self {
        let start = Instant::now();
        Self {
            start,
            is_watched: AtomicBool::new(false),
            loads: Mutex::new(Loads::new(start)),
            said: Default::default(),
        }
    }
}

impl Sys {
    fn loads<R>(&self, look: impl FnOnce(&mut Loads) -> R) -> R {
        look(&mut self.loads.lock())
    }
}

/// Subscriptions, each as its subject filters and options.
type Wanted = [(Vec<Vec<u8>>, Options)];

/// A worker's connections that subscribe to `$SYS` topics.
pub(crate) type Watchers = RefCell<HashSet<u64>>;

/// Registers the connection if the new subscription covers `$SYS` topics.
#[inline]
pub(crate) fn subscribed(connection: &Connection, conn: &Rc<Conn>, subjects: &Subjects) {
    let is_watched = |filter: &Vec<u8>| filter.starts_with(PREFIX);
    if subjects.group.is_none() && subjects.filters.iter().any(is_watched) {
        connection.local.own.watchers.borrow_mut().insert(conn.id());
        connection
            .local
            .front
            .sys
            .is_watched
            .store(true, Ordering::Relaxed);
    }
}

/// Sends the current values to a new subscriber, like retained messages. Periodic updates come from [`run`].
pub(crate) fn greet(connection: &Connection, wanted: &Wanted) {
    let mut filters = wanted.iter().flat_map(|(filters, _)| filters);
    let front = &connection.local.front;
    let is_off = front.config.load().sys_interval_ms == 0;
    if is_off || !filters.any(|filter| filter.starts_with(PREFIX)) {
        return;
    }
    let Some(conn) = connection.conn() else { return };
    let (front, local, wanted) = (Arc::clone(front), Rc::clone(&connection.local), wanted.to_vec());
    tokio::task::spawn_local(async move {
        let messages = messages(&front).await;
        if let Some(pair) = local.pair(conn.id()) {
            for message in messages.iter() {
                give(&pair.connection, &pair.conn, message, &wanted, true);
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
            tokio::time::sleep(OFF).await;
            continue;
        }
        tokio::time::sleep(Duration::from_millis(interval_ms.max(SHORTEST_MS))).await;
        let Some(front) = front.upgrade() else { return };
        if !front.sys.is_watched.swap(false, Ordering::Relaxed) {
            continue;
        }
        let messages = messages(&front).await;
        let told = front.node.ask_all(move |_| tell(&messages)).await;
        if told.into_iter().any(|is_watched| is_watched) {
            front.sys.is_watched.store(true, Ordering::Relaxed);
        }
    }
}

/// Returns the current values. Concurrent callers share one sample, because sampling iterates over all clients.
async fn messages(front: &Front) -> Arc<[Message]> {
    let asked = Instant::now();
    let mut said = front.sys.said.lock().await;
    if let Some((at, messages)) = &*said {
        if *at >= asked {
            return Arc::clone(messages);
        }
        tokio::time::sleep(Duration::from_millis(SHORTEST_MS).saturating_sub(at.elapsed())).await;
    }
    let at = Instant::now();
    let messages = look_up(front).await;
    *said = Some((at, Arc::clone(&messages)));
    messages
}

/// Samples the values and wraps them as retained messages.
async fn look_up(front: &Front) -> Arc<[Message]> {
    let values = values::now(front).await.into_iter();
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
fn tell(messages: &[Message]) -> bool {
    let Some(local) = Local::current() else {
        return false;
    };
    let mut watchers = local.own.watchers.take();
    watchers.retain(|conn| {
        let Some(pair) = local.pair(*conn) else {
            return false;
        };
        let of_client = pair.connection.with_client(|client| {
            let its = client.subscriptions.iter();
            let its = its.filter_map(|(filter, options)| Some((options.subjects(filter)?, *options)));
            let watched = its.filter(|(subjects, _)| {
                subjects.group.is_none() && subjects.filters.iter().any(|filter| filter.starts_with(PREFIX))
            });
            watched
                .map(|(subjects, options)| (subjects.filters, options))
                .collect::<Vec<_>>()
        });
        let wanted = of_client.unwrap_or_default();
        for message in messages {
            give(&pair.connection, &pair.conn, message, &wanted, false);
        }
        !wanted.is_empty()
    });
    let is_watched = !watchers.is_empty();
    local.own.watchers.borrow_mut().extend(watchers);
    is_watched
}

/// Writes a message to a client if it matches one of `subscriptions` and is permitted. `is_new` marks the initial delivery after
/// subscribing.
fn give(connection: &Connection, conn: &Rc<Conn>, message: &Message, wanted: &Wanted, is_new: bool) {
    let matches = |(filters, _): &&(Vec<Vec<u8>>, Options)| {
        filters
            .iter()
            .any(|filter| subject::is_subset(&message.subject, filter))
    };
    let its: Vec<Options> = wanted
        .iter()
        .filter(matches)
        .map(|(_, options)| *options)
        .collect();
    if its.is_empty() {
        return;
    }
    let ids = its.iter().map(|options| options.subscription_id);
    let way = Way {
        qos: QoS::AtMostOnce,
        retain: is_new || its.iter().any(|options| options.retain_as_published),
        subscription_ids: ids.filter(|id| *id != 0).collect(),
        share: None,
        group: None,
    };
    outbox::write(connection, conn, message, &way, 0, false);
}
