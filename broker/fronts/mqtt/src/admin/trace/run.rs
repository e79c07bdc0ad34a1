//! Publishes a client's trace events to the requester, for as long as it listens.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use front_common::address;
use jiff::Timestamp;
use mainstem_core::account::Account;
use mainstem_core::{Injection, Node};
use mainstem_mqtt_store::admin::Order;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tokio::sync::mpsc;

use super::packet::{Said, describe};
use super::{Seen, Watch, What};
use crate::connection::Local;

/// Maximum number of concurrent traces on a node.
const MAX_TRACES: usize = 16;
/// Capacity of a trace's event queue. Further events are counted and dropped.
const WAITING: usize = 256;
/// Interval for checking that the requester is still subscribed.
const LOOK: Duration = Duration::from_secs(1);
/// A trace ends if it is not renewed within this time. Listeners renew every few seconds.
const LISTENS: Duration = Duration::from_secs(16);
/// Maximum number of topic aliases remembered per trace.
const MAX_ALIASES: usize = 1_024;

/// This node's active traces.
#[derive(Default)]
pub(crate) struct Traces {
    /// Time of the last renewal, by the listener's subject.
    open: Mutex<HashMap<Box<[u8]>, Instant>>,
    last: AtomicU64,
}

impl Traces {
    fn open(&self) -> MutexGuard<'_, HashMap<Box<[u8]>, Instant>> {
        self.open.lock()
    }

    fn is_wanted(&self, to: &[u8]) -> bool {
        self.open().get(to).is_some_and(|asked| asked.elapsed() < LISTENS)
    }

    /// Whether the packet carries a trace event. The traced client may receive those too, and tracing them would loop.
    fn is_own(&self, said: &Said) -> bool {
        let mut subject = Vec::new();
        let topic = said.topic.as_deref().unwrap_or_default();
        address::to_subject(topic.as_bytes(), &mut subject);
        self.open().contains_key(&*subject)
    }
}

#[derive(Serialize)]
struct Event<'a> {
    time: String,
    node: &'a str,
    address: String,
    connection: u64,
    /// `in` for packets from the client, `out` for packets to it.
    #[serde(skip_serializing_if = "str::is_empty")]
    direction: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    closed: Option<&'a str>,
    #[serde(flatten)]
    said: Option<Said>,
    /// Number of events dropped before this one because the queue was full.
    #[serde(skip_serializing_if = "Option::is_none")]
    left_out: Option<u64>,
}

/// Starts a trace, which is active on all workers when this returns. Returns `Ok(false)` if it only renewed a running one.
///
/// # Errors
/// The limit on concurrent traces is reached.
pub(crate) async fn begin(
    traces: &Arc<Traces>,
    node: &Arc<Node>,
    name: &str,
    order: Order,
) -> Result<bool, &'static str> {
    {
        let mut open = traces.open();
        if let Some(asked) = open.get_mut(&order.to.1) {
            *asked = Instant::now();
            return Ok(false);
        }
        if open.len() >= MAX_TRACES {
            return Err("too many concurrent traces");
        }
        open.insert(order.to.1.clone(), Instant::now());
    }
    let (sender, seen) = mpsc::channel(WAITING);
    let watch = Arc::new(Watch {
        number: traces.last.fetch_add(1, Ordering::Relaxed),
        client_id: order.client_id,
        account: order.account,
        with_payload: order.with_payload,
        seen: sender,
        lost: AtomicU64::new(0),
    });
    let begun = Arc::clone(&watch);
    node.ask_all(move |_| {
        if let Some(local) = Local::current() {
            local.own.spies.begin(&local, &begun);
        }
    })
    .await;
    let (traces, node, name) = (Arc::clone(traces), Arc::clone(node), name.to_owned());
    tokio::spawn(async move {
        let mut reloads = order.reloads;
        tokio::select! {
            biased;
            _ = reloads.changed() => {}
            () = send(&traces, (&node, &name), &watch, seen, &order.to) => {}
        }
        let number = watch.number;
        node.ask_all(move |_| {
            if let Some(local) = Local::current() {
                local.own.spies.end(number);
            }
        })
        .await;
        traces.open().remove(&order.to.1);
    });
    Ok(true)
}

/// Publishes events until the trace is no longer renewed or its listener unsubscribes.
async fn send(
    traces: &Traces,
    (node, name): (&Node, &str),
    watch: &Watch,
    mut seen: mpsc::Receiver<Seen>,
    (account, to): &(Arc<Account>, Box<[u8]>),
) {
    let mut topics: HashMap<(u64, bool, u16), String> = HashMap::new();
    while traces.is_wanted(to) && account.has_interest(to) {
        let Ok(Some(seen)) = tokio::time::timeout(LOOK, seen.recv()).await else {
            continue;
        };
        let mut event = event(name, &seen, watch);
        if let Some(said) = &mut event.said {
            resolve(&mut topics, (seen.conn, event.direction == "in"), said);
            if traces.is_own(said) {
                let before = event.left_out.unwrap_or_default();
                watch.lost.fetch_add(before, Ordering::Relaxed);
                continue;
            }
        }
        // Strings and numbers always serialize.
        let text = serde_json::to_vec(&event).unwrap_or_default();
        let mut injection = Injection::new(account);
        injection.push(to, to, b"", b"", &text);
        if node.inject(injection).full {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

fn event<'a>(name: &'a str, seen: &'a Seen, watch: &Watch) -> Event<'a> {
    let lost = watch.lost.swap(0, Ordering::Relaxed);
    let (direction, closed, said) = match &seen.what {
        What::Closed(why) => ("", Some(&**why), None),
        What::Packet {
            is_from_client,
            version,
            head,
            bytes,
        } => {
            let direction = if *is_from_client { "in" } else { "out" };
            let said = describe(head, *bytes, *version, watch.with_payload);
            (direction, None, Some(said))
        }
    };
    Event {
        time: Timestamp::try_from(seen.at).map_or_else(|_| String::new(), |time| format!("{time:.6}")),
        node: name,
        address: seen.peer.to_string(),
        connection: seen.conn,
        direction,
        closed,
        said,
        left_out: Some(lost).filter(|lost| *lost > 0),
    }
}

/// Fills in the topic of an aliased PUBLISH, if the alias was defined during the trace.
fn resolve(
    topics: &mut HashMap<(u64, bool, u16), String>,
    (conn, is_from_client): (u64, bool),
    said: &mut Said,
) {
    let (Some(alias), Some(topic)) = (said.topic_alias, &mut said.topic) else {
        return;
    };
    let key = (conn, is_from_client, alias);
    if !topic.is_empty() {
        if topics.len() >= MAX_ALIASES {
            topics.clear();
        }
        topics.insert(key, topic.clone());
    } else if let Some(known) = topics.get(&key) {
        topic.clone_from(known);
    }
}
