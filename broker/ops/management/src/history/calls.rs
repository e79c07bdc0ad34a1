//! Inter-node calls that read a node's metrics history. Replies number time slots from the start of the requested window.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

use mainstem_core::{Traffic, reserved};
use mainstem_streams::command::StreamId;
use mainstem_topics::groups::progress::GroupPartition;
use serde::{Deserialize, Serialize};

use super::clock::{HOUR, Now, nearest_slots};
use super::recorder::{Change, Level, READS, Recorder, ResourceSample, STATE};
use super::ring::{Ring, Sample};
use crate::calls::{NodeCall, READ_TIMEOUT};
use crate::model::{GapReason, Protocol};
use crate::{Result, Service, Store};

/// The approximate maximum of history samples that a node returns per series, over all requested streams. Adjacent samples are
/// merged to stay below this limit.
const MAX_CHANGES: i64 = 20_000;

#[derive(Clone, Copy, Deserialize, Serialize)]
pub(super) struct Window {
    /// The calling node's current time, which the called node uses to convert time slot numbers to its own clock.
    pub(super) now_ms: i64,
    pub(super) first: i64,
}

impl Window {
    /// Converts the requested window's first time slot from the calling node's clock to this node's.
    fn local_first(self, now: Now) -> i64 {
        self.first + nearest_slots(now.ms - self.now_ms)
    }
}

/// The time slot before which a node has no metrics history, and the reason.
pub(super) type Gap = Option<(i64, GapReason)>;

fn gap<T: Sample>(recorder: &Recorder, ring: &Ring<T>, first: i64) -> Gap {
    let (until, reason) = match ring.evicted_until {
        0 => (recorder.clock.first_slot(), GapReason::Started),
        until => (until, GapReason::Evicted),
    };
    (until > first).then_some((until - first, reason))
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct ReadTrafficHistory {
    pub(super) window: Window,
    /// The account whose traffic is read, or `None` for all accounts.
    pub(super) account: Option<String>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct TrafficHistory {
    pub(super) gap: Gap,
    /// Traffic by slot range and protocol. The four amounts are messages in, messages out, bytes in and bytes out.
    pub(super) samples: Vec<(Range<i64>, Protocol, [u64; 4])>,
}

impl NodeCall for ReadTrafficHistory {
    const NAME: &'static str = "history.traffic";
    type Reply = TrafficHistory;

    async fn run(self, service: &Service) -> Result<TrafficHistory> {
        let first = self.window.local_first(service.history.clock.now());
        let wanted = self
            .account
            .map(|name| service.node.accounts.get_or_create(&name).id);
        let ring = service.history.traffic.lock().await;
        let mut samples = Vec::new();
        for frame in ring.since(first) {
            let mut sums = BTreeMap::<Protocol, Traffic>::new();
            for sample in &frame.samples {
                if wanted.is_none_or(|wanted| wanted == sample.account) {
                    sums.entry(sample.protocol).or_default().add(&sample.traffic);
                }
            }
            samples.extend(sums.into_iter().map(|(protocol, sum)| {
                let amounts = [sum.in_msgs, sum.out_msgs, sum.in_bytes, sum.out_bytes];
                (
                    frame.slots.start - first..frame.slots.end - first,
                    protocol,
                    amounts,
                )
            }));
        }
        Ok(TrafficHistory {
            gap: gap(&service.history, &ring, first),
            samples,
        })
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct ReadResourceHistory {
    pub(super) window: Window,
    pub(super) streams: Vec<u64>,
    pub(super) group: Option<GroupOffsets>,
}

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct GroupOffsets {
    pub(super) account: String,
    pub(super) name: String,
    /// The group's current committed offset in each requested stream.
    pub(super) offsets: Vec<Option<u64>>,
}

pub(super) type Changes = Vec<(Range<i64>, Change)>;

/// One node's metrics history of the requested streams. The current stream leader or group coordinator appends an entry with an
/// empty time range, which means that nothing has happened since its last sample.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct ResourceHistory {
    pub(super) gap: Gap,
    pub(super) streams: Changes,
    pub(super) reads: Changes,
    pub(super) commits: Changes,
}

impl NodeCall for ReadResourceHistory {
    const NAME: &'static str = "history.resources";
    type Reply = ResourceHistory;

    async fn run(self, service: &Service) -> Result<ResourceHistory> {
        let Ok(store) = service.store() else {
            return Ok(ResourceHistory::default());
        };
        // Read the clock before waiting for the lock, because this time is compared with the caller's.
        let now = service.history.clock.now();
        service
            .history
            .with_resources(move |recorder, ring| self.read(recorder, ring, &store, now))
            .await
    }
}

impl ReadResourceHistory {
    fn read(
        &self,
        recorder: &Recorder,
        ring: &Ring<ResourceSample>,
        store: &Store,
        now: Now,
    ) -> ResourceHistory {
        let first = self.window.local_first(now);
        let read = |series| read_changes(ring, series, &self.streams, first);
        let current = |stream, since, before, after| {
            let change = Change {
                stream,
                since: now.slot_at(since).max(ring.evicted_until) - first,
                before,
                after,
                ..Change::default()
            };
            (now.slot() - first..now.slot() - first, change)
        };
        let mut reply = ResourceHistory {
            gap: gap(recorder, ring, first),
            streams: read(STATE),
            ..ResourceHistory::default()
        };
        // Reading a stream's current sequence and message count waits for its Raft group's lock. Stop at half the call's timeout,
        // and leave the remaining streams' values unknown.
        let began = Instant::now();
        let in_time = self
            .streams
            .iter()
            .take_while(|_| began.elapsed() < READ_TIMEOUT / 2);
        reply.streams.extend(in_time.filter_map(|&stream| {
            let (since, level) = store.streams.metered_level(StreamId(stream))?;
            Some(current(stream, since, level.into(), level.into()))
        }));
        let Some(group) = &self.group else {
            reply.reads = read(READS);
            return reply;
        };
        reply.commits = read(recorder.series_of(&group.name));
        // The group's coordinator adds the current offsets, including commits that have not been sampled yet.
        if let Ok(offsets) = store.streams.find(&group.account, reserved::KAFKA_OFFSETS)
            && let Some((since, _)) = store.streams.metered_level(offsets.id())
        {
            for (&stream, &committed) in self.streams.iter().zip(&group.offsets) {
                let unsampled = store.topics.offset_change(&GroupPartition {
                    offsets: offsets.id(),
                    group: group.name.clone(),
                    partition: StreamId(stream),
                });
                let before = Level::of_offset(unsampled.map_or(committed, |change| change.before));
                let after = Level::of_offset(committed);
                reply.commits.push(current(stream, since, before, after));
            }
        }
        reply
    }
}

fn read_changes(ring: &Ring<ResourceSample>, series: u64, streams: &[u64], first: i64) -> Changes {
    let step = HOUR * streams.len() as i64 / MAX_CHANGES + 1;
    let mut changes = Changes::new();
    for &stream in streams {
        for frame in ring.since(first) {
            let key = |sample: &ResourceSample| (sample.series, sample.change.stream);
            let at = frame
                .samples
                .partition_point(|sample| key(sample) < (series, stream));
            let samples = frame.samples[at..].iter();
            for sample in samples.take_while(|sample| key(sample) == (series, stream)) {
                let slots = frame.slots.start - first..frame.slots.end - first;
                let change = Change {
                    since: sample.change.since.max(ring.evicted_until) - first,
                    ..sample.change
                };
                // Merge consecutive changes of a stream that fall in the same interval of `step` slots.
                match changes.last_mut() {
                    Some((so_far, earlier))
                        if (earlier.stream, earlier.after) == (stream, change.before)
                            && (so_far.start + first) / step == (frame.slots.end - 1) / step =>
                    {
                        so_far.end = slots.end;
                        earlier.absorb(&change);
                    }
                    _ => changes.push((slots, change)),
                }
            }
        }
    }
    changes
}
