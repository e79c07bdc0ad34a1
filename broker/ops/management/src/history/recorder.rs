//! Samples this node's traffic, streams and consumer groups after each five-second slot with activity, and sleeps when idle.

use std::any::TypeId;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::{Arc, Weak};

use front_common::connection_registry::ConnectionSource;
use mainstem_core::Traffic;
use mainstem_core::account::AccountId;
use mainstem_core::config::allowances::HISTORY;
use mainstem_streams::command::StreamId;
use mainstem_streams::{TrustedClock, machine};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::clock::Clock;
use super::ring::{Ring, Sample};
use crate::model::Protocol;
use crate::{Kind, Result, Service, Store};

/// Traffic gets the history's memory divided by this, and resources get the rest.
const TRAFFIC_DIVISOR: usize = 9;

/// The series IDs for a stream's own state (`STATE`) and for fetches from it (`READS`). All other IDs belong to consumer
/// groups.
pub(super) const STATE: u64 = 0;
pub(super) const READS: u64 = 1;

pub(crate) struct Recorder {
    pub(super) clock: Clock,
    pub(super) traffic: Mutex<Ring<TrafficSample>>,
    /// The samples of streams and groups. The sampler holds this lock from taking changes until it has stored them, so that
    /// readers miss none.
    resources: Arc<Mutex<Ring<ResourceSample>>>,
    hasher: RandomState,
}

impl Recorder {
    pub(crate) fn new(clock: Arc<TrustedClock>) -> Self {
        let traffic_bytes = HISTORY.limit() / TRAFFIC_DIVISOR;
        Self {
            clock: Clock::new(clock),
            traffic: Mutex::new(Ring::new(traffic_bytes)),
            resources: Arc::new(Mutex::new(Ring::new(HISTORY.limit() - traffic_bytes))),
            hasher: RandomState::new(),
        }
    }

    /// Runs `work` with the resource samples on a blocking thread. It may wait for stream groups' locks, which must not stall
    /// the threads that serve clients.
    #[expect(clippy::disallowed_methods, reason = "the lock admits one job at a time")]
    pub(super) async fn with_resources<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut Ring<ResourceSample>) -> T + Send + 'static,
    ) -> Result<T> {
        let mut ring = Arc::clone(&self.resources).lock_owned().await;
        let recorder = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&recorder, &mut ring))
            .await
            .map_err(|error| Kind::Unavailable.with(error))
    }

    /// The series ID of a consumer group, which is a hash of its name. The hasher's key is random, so clients cannot provoke a
    /// collision.
    pub(super) fn series_of(&self, group: &str) -> u64 {
        self.hasher.hash_one(group).max(READS + 1)
    }
}

pub(super) struct TrafficSample {
    pub(super) account: AccountId,
    pub(super) protocol: Protocol,
    pub(super) traffic: Traffic,
}

impl Sample for TrafficSample {
    type Key = (u32, Protocol);

    fn key(&self) -> Self::Key {
        (self.account.0, self.protocol)
    }

    fn absorb(&mut self, later: &Self) {
        self.traffic.add(&later.traffic);
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Level {
    /// A stream's last sequence, or a group's committed offset plus one. 0 before the first message or commit.
    pub(super) position: u64,
    pub(super) messages: u64,
}

impl Level {
    pub(super) fn of_offset(committed: Option<u64>) -> Self {
        Self {
            position: committed.map_or(0, |offset| offset.saturating_add(1)),
            messages: 0,
        }
    }
}

impl From<machine::Level> for Level {
    fn from(level: machine::Level) -> Self {
        Self {
            position: level.last_seq,
            messages: level.msgs,
        }
    }
}

/// A history sample: how a stream, or a consumer group's offset in it, changed during a sampling period.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(super) struct Change {
    pub(super) stream: u64,
    /// The slot since which this node has led the stream, and so has seen all of its changes.
    pub(super) since: i64,
    pub(super) added: u64,
    /// The number of messages delivered, fetched or committed during the sampling period.
    pub(super) taken: u64,
    pub(super) before: Level,
    pub(super) after: Level,
}

impl Change {
    pub(super) fn absorb(&mut self, later: &Self) {
        self.added = self.added.saturating_add(later.added);
        self.taken = self.taken.saturating_add(later.taken);
        self.after = later.after;
    }
}

pub(super) struct ResourceSample {
    pub(super) series: u64,
    pub(super) change: Change,
}

impl Sample for ResourceSample {
    type Key = (u64, u64, i64);

    fn key(&self) -> Self::Key {
        (self.series, self.change.stream, self.change.since)
    }

    fn absorb(&mut self, later: &Self) {
        self.change.absorb(&later.change);
    }
}

/// Samples history until the service is dropped. Holds no strong reference to the service while it waits.
pub(crate) async fn record(weak: Weak<Service>) -> Option<()> {
    let mut produced = HashMap::new();
    let mut end = 0;
    loop {
        let service = weak.upgrade()?;
        let traffic = Arc::clone(&service.node.traffic_began);
        let turnover = service
            .store()
            .map(|store| Arc::clone(store.streams.turnover_began()))
            .unwrap_or_default();
        drop(service);
        // Sleep until there is activity to record, and then until the end of that slot.
        tokio::select! {
            () = traffic.notified() => {}
            () = turnover.notified() => {}
        }
        let now = weak.upgrade()?.history.clock.now();
        let start = now.slot().max(end);
        tokio::time::sleep(now.until_start_of(start + 1)).await;

        let service = weak.upgrade()?;
        // Spread a late sample over all elapsed time slots, so that it does not look like a traffic burst.
        end = service.history.clock.now().slot().max(start + 1);
        if let Ok(store) = service.store() {
            let sampling = service
                .history
                .with_resources(move |recorder, ring| sample_resources(recorder, ring, &store, start..end));
            if let Err(error) = sampling.await {
                tracing::debug!(%error, "the history of resources was not sampled");
            }
        }
        let samples = take_traffic(&service, &mut produced).await;
        service.history.traffic.lock().await.push(start..end, samples);
    }
}

fn sample_resources(recorder: &Recorder, ring: &mut Ring<ResourceSample>, store: &Store, slots: Range<i64>) {
    let now = recorder.clock.now();
    let mut samples = Vec::new();
    let mut add = |series, change| samples.push(ResourceSample { series, change });
    for turnover in store.streams.take_turnover() {
        let change = Change {
            stream: turnover.stream.0,
            since: now.slot_at(turnover.since),
            added: turnover.stored,
            taken: turnover.delivered,
            before: turnover.before.into(),
            after: turnover.after.into(),
        };
        add(STATE, change);
    }
    for (StreamId(stream), taken) in store.streams.take_reads() {
        let change = Change {
            stream,
            taken,
            ..Change::default()
        };
        add(READS, change);
    }
    let mut coordinated_since = HashMap::new();
    for (of, offsets) in store.topics.take_offset_changes() {
        let since = coordinated_since.entry(of.offsets).or_insert_with(|| {
            let metered = store.streams.metered_level(of.offsets);
            metered.map_or(slots.start, |(since, _)| now.slot_at(since))
        });
        // Where a group began to read is not known, so its first commit does not count as progress.
        let moved = offsets.after.zip(offsets.before);
        let change = Change {
            stream: of.partition.0,
            since: *since,
            added: 0,
            taken: moved.map_or(0, |(after, before)| after.saturating_sub(before)),
            before: Level::of_offset(offsets.before),
            after: Level::of_offset(offsets.after),
        };
        add(recorder.series_of(&of.group), change);
    }
    ring.push(slots, samples);
}

/// Takes the traffic since the last call, counted as in the overview. `produced` keeps each account's total of produced Kafka
/// records between calls.
async fn take_traffic(service: &Service, produced: &mut HashMap<AccountId, u64>) -> Vec<TrafficSample> {
    let by_worker = service
        .node
        .query_workers(|worker| worker.take_metered_traffic())
        .await;
    let mut samples = Vec::new();
    let mut add = |account, protocol, traffic| {
        if traffic != Traffic::default() {
            samples.push(TrafficSample {
                account,
                protocol,
                traffic,
            });
        }
    };
    // Add the traffic of the connections that worker threads serve.
    for ((account, frontend), metered) in by_worker.into_iter().flatten() {
        let protocol = protocol_of(service, frontend);
        let traffic = match protocol {
            Protocol::Nats => metered.core,
            _ => Traffic {
                out_msgs: metered.own.out_msgs + metered.core.out_msgs,
                ..metered.own
            },
        };
        add(account, protocol, traffic);
    }
    // Add the traffic of the connections that run as their own async tasks.
    for (protocol, source) in &service.connection_sources {
        let ConnectionSource::Tasks(registry) = source else {
            continue;
        };
        for (account, mut traffic) in registry.take_recent_traffic() {
            if *protocol == Protocol::Kafka {
                traffic.in_msgs = 0;
            }
            add(account, *protocol, traffic);
        }
    }
    // Kafka's incoming messages are counted as produced records, per account instead of per connection.
    for account in service.node.accounts.all().iter() {
        let records = account.topics.total();
        let total = records.produced - records.routed;
        let traffic = Traffic {
            in_msgs: total.saturating_sub(produced.insert(account.id, total).unwrap_or(0)),
            ..Traffic::default()
        };
        add(account.id, Protocol::Kafka, traffic);
    }
    samples
}

/// The protocol of a frontend. In-process clients belong to no frontend, and count as NATS clients.
fn protocol_of(service: &Service, wanted: Option<TypeId>) -> Protocol {
    let found = service.connection_sources.iter().find(
        |(_, source)| matches!(source, ConnectionSource::Workers { frontend, .. } if Some(*frontend) == wanted),
    );
    found.map_or(Protocol::Nats, |(protocol, _)| *protocol)
}
