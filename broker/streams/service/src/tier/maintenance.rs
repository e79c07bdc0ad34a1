//! The task that schedules maintenance passes over the tiered partitions that this node leads. It runs only if the node has a
//! bucket.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use foldhash::HashSet;
use mainstem_core::retry::Backoff;
use mainstem_streams_state::watches::Changed;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::partition::{CheckCursor, Failure, Pass};
use super::probe::watch_bucket;
use super::{Tier, TierOptions, sweep};
use crate::Streams;
use crate::command::StreamId;
use crate::config::StreamConfig;
use crate::machine::StreamState;
use crate::replica_manager::replica::Replica;

pub(super) const INTERVAL: Duration = Duration::from_secs(2);
/// Maximum time between two maintenance passes over an unchanged partition, and between two reads of a damaged object.
pub(super) const MAX_IDLE: Duration = Duration::from_secs(60);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Summary of a partition's state. A change in it triggers a maintenance pass before the scheduled time.
#[derive(PartialEq)]
struct Fingerprint {
    oldest_seq: u64,
    last_seq: u64,
    config: Arc<StreamConfig>,
}

/// Scheduling state for one partition's maintenance passes.
struct Schedule {
    /// The partition's state as of its last successful maintenance pass. `None` after a failure.
    seen: Option<Fingerprint>,
    due: Instant,
    backoff: Backoff,
    check: CheckCursor,
    is_running: bool,
}

/// The result of a maintenance pass.
struct Finished {
    stream: StreamId,
    /// The partition's state at the start of the pass; `None` if the pass failed.
    seen: Option<Fingerprint>,
    check: CheckCursor,
}

impl Streams {
    pub(crate) fn start_tier_maintenance(self: &Arc<Self>) {
        let tier = self.readers.tier();
        let Some(client) = &tier.client else { return };
        let passes = schedule_passes(Arc::downgrade(self), client.options.clone());
        let upkeep = watch_bucket(Arc::downgrade(self));
        let sweeps = sweep_deleted(Arc::downgrade(self));
        *tier.maintenance.lock() = client.spawn(async move {
            tokio::join!(passes, upkeep, sweeps);
        });
    }

    /// Returns the streams that have changed on this node since the last call.
    fn changed_streams(&self) -> Changed {
        let mut changed = Changed::Streams(HashSet::default());
        for replica in self.replicas.all() {
            match (
                replica.machine.with(|view| view.watches().take_changed()),
                &mut changed,
            ) {
                (Changed::Streams(streams), Changed::Streams(all)) => all.extend(streams),
                _ => changed = Changed::All,
            }
        }
        changed
    }
}

/// Finds the tiered partitions among `streams` that are hosted by `replicas`.
fn find_partitions(
    replicas: &[Arc<Replica>],
    streams: &HashSet<StreamId>,
) -> HashMap<StreamId, (Arc<Replica>, Fingerprint)> {
    let mut found = HashMap::new();
    for replica in replicas {
        replica.machine.with(|view| {
            let states = streams.iter().filter_map(|stream| view.stream(*stream));
            for stream in states.filter(|stream| stream.is_resident() && stream.uses_tier()) {
                found.insert(stream.id, (Arc::clone(replica), Fingerprint::of(stream)));
            }
        });
    }
    found
}

impl Fingerprint {
    fn of(stream: &StreamState) -> Self {
        Self {
            oldest_seq: stream.oldest_seq(),
            last_seq: stream.last_seq,
            config: Arc::clone(&stream.config),
        }
    }

    /// Maximum time that an unchanged partition waits for its next maintenance pass. It is at most half of each configured
    /// interval, so that short intervals take effect in time.
    fn idle_time(&self, options: &TierOptions) -> Duration {
        let local_age = self
            .config
            .local_retention()
            .age_ns
            .map_or(MAX_IDLE, Duration::from_nanos);
        let intervals = [
            options.upload_interval,
            options.delete_delay,
            options.check_interval,
            local_age,
        ];
        intervals
            .into_iter()
            .fold(MAX_IDLE, |idle, interval| idle.min(interval / 2))
    }
}

impl Schedule {
    fn new(options: &TierOptions) -> Self {
        Self {
            seen: None,
            due: Instant::now(),
            backoff: Backoff::new(INTERVAL / 2, MAX_RETRY_DELAY),
            check: CheckCursor::new(options.check_interval),
            is_running: false,
        }
    }

    fn is_due(&self, current: &Fingerprint) -> bool {
        !self.is_running
            && (Instant::now() >= self.due || self.seen.as_ref().is_some_and(|seen| seen != current))
    }
}

impl Tier {
    pub(crate) async fn stop_maintenance(&self) {
        let task = self.maintenance.lock().take();
        if let Some(task) = task {
            task.abort();
            let _ = task.await;
        }
    }
}

async fn schedule_passes(streams: Weak<Streams>, options: TierOptions) {
    let mut schedules: HashMap<StreamId, Schedule> = HashMap::new();
    let mut passes: JoinSet<Finished> = JoinSet::new();
    // The times at which partitions are checked again even if they have not changed.
    let mut timers: BTreeSet<(Instant, StreamId)> = BTreeSet::new();
    let mut led_groups = Vec::new();
    loop {
        let Some(streams) = streams.upgrade() else { return };
        let tier = Arc::clone(streams.readers.tier());
        let mut replicas = streams.replicas.all();
        replicas.retain(|replica| replica.is_leader());
        let led_before = std::mem::replace(
            &mut led_groups,
            replicas.iter().map(|replica| replica.number()).collect(),
        );
        let mut candidates = match streams.changed_streams() {
            Changed::Streams(changed) if led_groups == led_before => changed,
            _ => {
                let mut all: HashSet<StreamId> = schedules.keys().copied().collect();
                for replica in &replicas {
                    replica.machine.with(|view| {
                        all.extend(
                            view.streams()
                                .filter(|stream| stream.uses_tier())
                                .map(|stream| stream.id),
                        )
                    });
                }
                all
            }
        };
        let later = timers.split_off(&(Instant::now(), StreamId(u64::MAX)));
        candidates.extend(
            std::mem::replace(&mut timers, later)
                .into_iter()
                .map(|(_, stream)| stream),
        );
        let led = find_partitions(&replicas, &candidates);
        drop(replicas);
        for stream in candidates.iter().filter(|stream| !led.contains_key(stream)) {
            if schedules.get(stream).is_some_and(|schedule| !schedule.is_running) {
                schedules.remove(stream);
            }
            tier.reports.lock().remove(stream);
        }
        for (stream, (replica, fingerprint)) in led {
            let schedule = schedules.entry(stream).or_insert_with(|| Schedule::new(&options));
            if schedule.is_due(&fingerprint) {
                schedule.is_running = true;
                passes.spawn(run_pass(
                    Arc::clone(&streams),
                    replica,
                    stream,
                    fingerprint,
                    schedule.check,
                ));
            }
        }
        tier.review_damage(&streams);
        drop(streams);

        sleep(INTERVAL).await;
        while let Some(Ok(finished)) = passes.try_join_next() {
            let Some(schedule) = schedules.get_mut(&finished.stream) else {
                continue;
            };
            let wait = match &finished.seen {
                Some(seen) => {
                    schedule.backoff.reset();
                    seen.idle_time(&options)
                }
                // Back off, because each failed upload leaves an object to delete. During an outage no upload is attempted, so no
                // backoff is needed.
                None if tier.is_available() => schedule.backoff.next_delay(),
                None => INTERVAL,
            };
            schedule.due = Instant::now() + wait.saturating_sub(INTERVAL);
            // The partition may have changed during the pass, so it is also checked right away.
            timers.extend([Instant::now(), schedule.due].map(|at| (at, finished.stream)));
            schedule.seen = finished.seen;
            schedule.check = finished.check;
            schedule.is_running = false;
        }
    }
}

async fn run_pass(
    streams: Arc<Streams>,
    replica: Arc<Replica>,
    stream: StreamId,
    fingerprint: Fingerprint,
    mut check: CheckCursor,
) -> Finished {
    let tier = streams.readers.tier();
    let mut seen = None;
    if let Some(client) = &tier.client {
        let pass = Pass {
            streams: &streams,
            tier,
            client,
            replica,
            stream,
        };
        seen = pass.run(&mut check).await.then_some(fingerprint);
    }
    Finished { stream, seen, check }
}

async fn sweep_deleted(streams: Weak<Streams>) {
    loop {
        sleep(INTERVAL).await;
        let Some(streams) = streams.upgrade() else { return };
        let tier = streams.readers.tier();
        let Some(client) = &tier.client else { return };
        if !streams.meta_group.is_leader() || !tier.is_available() {
            continue;
        }
        match sweep::sweep(&streams, client).await {
            Ok(()) => {}
            Err(Failure::Bucket(error)) => {
                tier.record_failure("delete a deleted partition's objects", &error)
            }
            Err(Failure::Stream(error)) => {
                tracing::debug!(%error, "cannot update the list of tiers; will retry")
            }
        }
    }
}
