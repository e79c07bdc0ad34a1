//! Publishes a client's trace events to the requester, for as long as it listens.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use front_common::address;
use jiff::Timestamp;
use mainstem_core::account::Account;
use mainstem_core::{Injection, Node};
use mainstem_mqtt_store::admin::TraceRequest;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tokio::sync::mpsc;

use super::packet::{PacketInfo, describe};
use super::{CapturedEvent, CapturedKind, ClientTrace};
use crate::connection::Local;

/// Maximum number of concurrent traces on a node.
const MAX_TRACES: usize = 16;
/// Capacity of a trace's event queue. Further events are counted and dropped.
const MAX_QUEUED_EVENTS: usize = 256;
/// Interval for checking that the requester is still subscribed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A trace ends if it is not renewed within this time. Listeners renew every few seconds.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(16);
/// Maximum number of topic aliases remembered per trace.
const MAX_ALIASES: usize = 1_024;

/// This node's active traces.
#[derive(Default)]
pub(crate) struct Traces {
    /// Time of the last renewal, by the listener's subject.
    renewed_at: Mutex<HashMap<Box<[u8]>, Instant>>,
    next_id: AtomicU64,
}

impl Traces {
    fn renewed_at(&self) -> MutexGuard<'_, HashMap<Box<[u8]>, Instant>> {
        self.renewed_at.lock()
    }

    fn is_within_renewal_timeout(&self, to: &[u8]) -> bool {
        self.renewed_at()
            .get(to)
            .is_some_and(|renewed_at| renewed_at.elapsed() < RENEWAL_TIMEOUT)
    }

    /// Whether the packet carries a trace event. The traced client may receive those too, and tracing them would loop.
    fn is_trace_event(&self, packet: &PacketInfo) -> bool {
        let mut subject = Vec::new();
        let topic = packet.topic.as_deref().unwrap_or_default();
        address::to_subject(topic.as_bytes(), &mut subject);
        self.renewed_at().contains_key(&*subject)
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
    packet: Option<PacketInfo>,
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
    request: TraceRequest,
) -> Result<bool, &'static str> {
    {
        let mut open = traces.renewed_at();
        if let Some(renewed_at) = open.get_mut(&request.destination.1) {
            *renewed_at = Instant::now();
            return Ok(false);
        }
        if open.len() >= MAX_TRACES {
            return Err("too many concurrent traces");
        }
        open.insert(request.destination.1.clone(), Instant::now());
    }
    let (sender, captured) = mpsc::channel(MAX_QUEUED_EVENTS);
    let trace = Arc::new(ClientTrace {
        id: traces.next_id.fetch_add(1, Ordering::Relaxed),
        client_id: request.client_id,
        account: request.account,
        with_payload: request.with_payload,
        events: sender,
        dropped: AtomicU64::new(0),
    });
    let worker_trace = Arc::clone(&trace);
    node.query_workers(move |_| {
        if let Some(local) = Local::current() {
            local.state.traces.begin(&local, &worker_trace);
        }
    })
    .await;
    let traces = Arc::clone(traces);
    let node = Arc::clone(node);
    let name = name.to_owned();
    tokio::spawn(async move {
        let mut reloads = request.reloads;
        tokio::select! {
            biased;
            _ = reloads.changed() => {}
            () = send(&traces, (&node, &name), &trace, captured, &request.destination) => {}
        }
        let id = trace.id;
        node.query_workers(move |_| {
            if let Some(local) = Local::current() {
                local.state.traces.end(id);
            }
        })
        .await;
        traces.renewed_at().remove(&request.destination.1);
    });
    Ok(true)
}

/// Publishes events until the trace is no longer renewed or its listener unsubscribes.
async fn send(
    traces: &Traces,
    (node, name): (&Node, &str),
    trace: &ClientTrace,
    mut captured: mpsc::Receiver<CapturedEvent>,
    (account, to): &(Arc<Account>, Box<[u8]>),
) {
    let mut topics: HashMap<(u64, bool, u16), String> = HashMap::new();
    while traces.is_within_renewal_timeout(to) && account.has_interest(to) {
        let Ok(Some(captured)) = tokio::time::timeout(POLL_INTERVAL, captured.recv()).await else {
            continue;
        };
        let mut event = build_event(name, &captured, trace);
        if let Some(packet) = &mut event.packet {
            resolve_alias(&mut topics, (captured.conn, event.direction == "in"), packet);
            if traces.is_trace_event(packet) {
                let before = event.left_out.unwrap_or_default();
                trace.dropped.fetch_add(before, Ordering::Relaxed);
                continue;
            }
        }
        // Strings and numbers always serialize.
        let text = serde_json::to_vec(&event).unwrap_or_default();
        let mut injection = Injection::new(account);
        injection.push(to, to, b"", b"", &text);
        if node.inject(injection).is_queue_full {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

fn build_event<'a>(name: &'a str, captured: &'a CapturedEvent, trace: &ClientTrace) -> Event<'a> {
    let dropped = trace.dropped.swap(0, Ordering::Relaxed);
    let (direction, closed, packet) = match &captured.kind {
        CapturedKind::Closed(reason) => ("", Some(&**reason), None),
        CapturedKind::Packet {
            is_from_client,
            version,
            head,
            bytes,
        } => {
            let direction = if *is_from_client { "in" } else { "out" };
            let packet = describe(head, *bytes, *version, trace.with_payload);
            (direction, None, Some(packet))
        }
    };
    Event {
        time: Timestamp::try_from(captured.at).map_or_else(|_| String::new(), |time| format!("{time:.6}")),
        node: name,
        address: captured.peer.to_string(),
        connection: captured.conn,
        direction,
        closed,
        packet,
        left_out: Some(dropped).filter(|dropped| *dropped > 0),
    }
}

/// Fills in the topic of an aliased PUBLISH, if the alias was defined during the trace.
fn resolve_alias(
    topics: &mut HashMap<(u64, bool, u16), String>,
    (conn, is_from_client): (u64, bool),
    packet: &mut PacketInfo,
) {
    let (Some(alias), Some(topic)) = (packet.topic_alias, &mut packet.topic) else {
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
