//! The topics under `$SYS/broker/` and their values, in Mosquitto's format.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::load::{Load, WINDOWS};
use crate::admin::summary::{self, ClientTotals, StoredTotals};
use crate::front::{Counts, Front};

const PREFIX: &str = "$SYS/broker/";
/// Minimum time between two updates of the averages.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// The moving averages of the counters in [`LOAD_TOPICS`], and the time of their last update.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loads {
    at: Instant,
    loads: [Load; LOAD_TOPICS.len()],
}

const LOAD_TOPICS: [&str; 8] = [
    "messages/received",
    "messages/sent",
    "publish/received",
    "publish/sent",
    "publish/dropped",
    "bytes/received",
    "bytes/sent",
    "connections",
];

impl Loads {
    pub(super) fn new(start: Instant) -> Self {
        Self {
            at: start,
            loads: Default::default(),
        }
    }

    fn update(&mut self, now: Instant, clients: &ClientTotals, dropped: u64, connections: u64) {
        let since = now.saturating_duration_since(self.at);
        if since < MIN_UPDATE_INTERVAL {
            return;
        }
        self.at = now;
        let traffic = &clients.traffic;
        let counts = [
            traffic.packets_in,
            traffic.packets_out,
            traffic.publishes_in,
            traffic.publishes_out,
            dropped,
            traffic.bytes_in,
            traffic.bytes_out,
            connections,
        ];
        for (load, count) in self.loads.iter_mut().zip(counts) {
            load.update(count, since);
        }
    }
}

/// Samples all topics and their current values.
pub(super) async fn sample(front: &Front) -> Vec<(String, String)> {
    let clients = summary::client_totals(front).await;
    let stored = summary::stored_totals(front).await;
    let counts = &front.counts;
    let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let dropped = read(&counts.dropped) + read(&counts.expired);
    let loads = front.sys.loads(|loads| {
        loads.update(Instant::now(), &clients, dropped, read(&counts.connections));
        *loads
    });
    let mut all = vec![
        (
            "version".to_owned(),
            format!("mainstem version {}", env!("CARGO_PKG_VERSION")),
        ),
        (
            "uptime".to_owned(),
            format!("{} seconds", front.sys.start.elapsed().as_secs()),
        ),
    ];
    let numbers = numeric_values(&clients, &stored, counts, dropped);
    all.extend(
        numbers
            .into_iter()
            .map(|(topic, number)| (topic.to_owned(), number.to_string())),
    );
    for (name, load) in LOAD_TOPICS.iter().zip(&loads.loads) {
        for (average, (_, span)) in load.per_minute.iter().zip(WINDOWS) {
            all.push((format!("load/{name}/{span}"), format!("{average:.2}")));
        }
    }
    let topics = all.into_iter();
    topics
        .map(|(topic, value)| (format!("{PREFIX}{topic}"), value))
        .collect()
}

fn numeric_values(
    clients: &ClientTotals,
    stored: &StoredTotals,
    counts: &Counts,
    dropped: u64,
) -> Vec<(&'static str, u64)> {
    let traffic = &clients.traffic;
    let connected = clients.connected_count();
    let max_clients = counts
        .peak_clients
        .fetch_max(connected, Ordering::Relaxed)
        .max(connected);
    vec![
        ("clients/connected", connected),
        ("clients/active", connected),
        ("clients/disconnected", stored.offline),
        ("clients/inactive", stored.offline),
        ("clients/total", connected + stored.offline),
        ("clients/maximum", max_clients),
        ("clients/expired", stored.expired),
        ("messages/received", traffic.packets_in),
        ("messages/sent", traffic.packets_out),
        ("messages/stored", stored.messages),
        ("messages/inflight", clients.inflight),
        ("store/messages/count", stored.messages),
        ("store/messages/bytes", stored.message_bytes),
        ("publish/messages/received", traffic.publishes_in),
        ("publish/messages/sent", traffic.publishes_out),
        ("publish/messages/dropped", dropped),
        ("bytes/received", traffic.bytes_in),
        ("bytes/sent", traffic.bytes_out),
        ("retained messages/count", stored.retained),
        ("subscriptions/count", clients.subscriptions),
        ("shared_subscriptions/count", clients.shared),
    ]
}
