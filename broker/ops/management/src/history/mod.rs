//! The last hour of traffic, and of each resource's rates and backlog.
//!
//! Each node records what changed on it: its clients' traffic, the streams that it leads and the groups that it coordinates. A
//! request joins those records with the current state, so an idle resource needs no records. A group's lag is derived from the
//! history of its partitions and of its commits, so it also grows for a group that does nothing.

mod calls;
mod clock;
mod recorder;
mod ring;
mod timeline;

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use mainstem_auth::Actor;
use tokio::task::coop::consume_budget;

use self::calls::{Changes, Gap, GroupOffsets, ResourceHistory, Window};
pub(crate) use self::calls::{ReadResourceHistory, ReadTrafficHistory};
use self::clock::{HOUR, Now, SLOT_MS};
use self::recorder::Level;
pub(crate) use self::recorder::{Recorder, record};
use self::timeline::{Timeline, spread};
use crate::calls::ClusterQuery;
use crate::catalog::CatalogEntry;
use crate::model::{GroupPartition, History, HistoryGap, HistoryKind, HistoryQuery, U64};
use crate::queues::require_name;
use crate::{Kind, Result, Service};

/// Longer series are averaged down to about this many points.
const MAX_POINTS: usize = 180;
/// How long the history withholds a finished time slot, so that all nodes can sample it first.
const SAMPLING_MS: i64 = 1_000;
const COUNTERS: [&str; 4] = ["messages_in", "messages_out", "bytes_in", "bytes_out"];

impl Service {
    /// Returns the recent history of client traffic or of one resource. Needs the same permissions as reading the overview or
    /// the resource.
    pub async fn history(&self, actor: &Actor, query: &HistoryQuery) -> Result<History> {
        let ms = query
            .seconds
            .map_or(HOUR * SLOT_MS, |seconds| i64::from(seconds) * 1000);
        if !(SLOT_MS..=HOUR * SLOT_MS).contains(&ms) {
            return Err(Kind::Invalid.with("seconds must be between 5 and 3600"));
        }
        let len = (ms / SLOT_MS) as usize;
        let store = self.store()?;
        let name = || require_name(&query.name);
        let entry = match query.kind {
            HistoryKind::Traffic if !query.name.is_empty() => {
                return Err(Kind::Invalid.with("name needs a kind: queue, topic, stream or group"));
            }
            HistoryKind::Traffic => return self.traffic_history(actor, len).await,
            HistoryKind::Group => return self.group_history(actor, name()?, len).await,
            HistoryKind::Topic => self.topic_entry(actor, name()?).await?,
            HistoryKind::Stream => store.entry(actor, name()?, ("stream", name()?)).await?,
            HistoryKind::Queue => {
                let stream = mainstem_queues::stream_name_of(name()?);
                store.entry(actor, &stream, ("queue", name()?)).await?
            }
        };
        self.entry_history(&entry, len).await
    }

    async fn traffic_history(&self, actor: &Actor, len: usize) -> Result<History> {
        let mut series = Series::new(self, len);
        let mut cluster = self.cluster_query()?;
        let call = ReadTrafficHistory {
            window: series.window(),
            account: self.client_scope(actor),
        };
        let replies = cluster.call_all(&call).await;
        // Sum all nodes' samples into one series for each protocol and counter.
        let mut sums = BTreeMap::new();
        for (protocol, _) in &self.connection_sources {
            sums.insert(*protocol, COUNTERS.map(|_| vec![0.0; len]));
        }
        for (slots, protocol, amounts) in replies.iter().flat_map(|reply| &reply.samples) {
            for (sum, amount) in sums.get_mut(protocol).into_iter().flatten().zip(amounts) {
                spread(sum, slots, *amount);
            }
        }
        for (protocol, sums) in sums {
            let protocol = serde_json::json!(protocol);
            let names =
                COUNTERS.map(|counter| format!("{}.{counter}", protocol.as_str().unwrap_or_default()));
            series.amounts.extend(names.into_iter().zip(sums));
        }
        // Traffic is unknown before the earliest slot that any node has history for.
        let gaps = Vec::from_iter(replies.iter().map(|reply| reply.gap));
        let starts = gaps.iter().map(|gap| gap.map_or(0, |(until, _)| until));
        series.forget_before(starts.min().unwrap_or(i64::MAX));
        Ok(series.finish(cluster, gaps))
    }

    async fn entry_history(&self, entry: &CatalogEntry, len: usize) -> Result<History> {
        let mut series = Series::new(self, len);
        let mut cluster = self.cluster_query()?;
        let call = ReadResourceHistory {
            window: series.window(),
            streams: entry.ids().map(|id| id.0).collect(),
            group: None,
        };
        let replies = cluster.call_all(&call).await;
        let mut changes = by_stream(&replies, |reply| &reply.streams);
        for stream in &call.streams {
            consume_budget().await;
            let timeline = Timeline::new(len, changes.remove(stream).unwrap_or_default());
            let stored = timeline.levels.iter().map(|level| Some((*level)?.messages));
            series.add(&timeline.added, &timeline.taken, stored);
        }
        let out = series.amounts.entry("out".to_owned()).or_default();
        for (slots, read) in replies.iter().flat_map(|reply| &reply.reads) {
            spread(out, slots, read.taken);
        }
        // Keep one time slot from before the resource was created, so that its series starts from zero.
        let created_ms = (entry.stream.created_ns / 1_000_000) as i64 - series.now.wall_offset_ms;
        if created_ms <= series.now.ms + SLOT_MS {
            series.forget_before(created_ms / SLOT_MS - 1 - series.first);
        }
        Ok(series.finish(cluster, replies.iter().map(|reply| reply.gap).collect()))
    }

    async fn group_history(&self, actor: &Actor, name: &str, len: usize) -> Result<History> {
        let group = self.group(actor, name).await?;
        // A share group commits no offsets from which its past lag could be derived.
        if group.is_share_group() {
            return Ok(History::default());
        }
        let partitions = group.partitions;
        let store = self.store()?;
        let account = &actor.account().name;
        let id = |of: &GroupPartition| store.partition_id(account, &of.topic, of.partition as u32).0;
        let committed = |of: &GroupPartition| of.committed.then_some(of.offset.0);
        let mut series = Series::new(self, len);
        let mut cluster = self.cluster_query()?;
        let call = ReadResourceHistory {
            window: series.window(),
            streams: partitions.iter().map(id).collect(),
            group: Some(GroupOffsets {
                account: account.clone(),
                name: name.to_owned(),
                offsets: partitions.iter().map(committed).collect(),
            }),
        };
        let replies = cluster.call_all(&call).await;
        let mut changes = by_stream(&replies, |reply| &reply.streams);
        let mut commits = by_stream(&replies, |reply| &reply.commits);
        // Derive each partition's lag from the timelines of its log and of the group's commits.
        let mut first_commits = Vec::new();
        for (stream, partition) in call.streams.iter().zip(&partitions) {
            consume_budget().await;
            let log = Timeline::new(len, changes.remove(stream).unwrap_or_default());
            let group = Timeline::new(len, commits.remove(stream).unwrap_or_default());
            let latest = log.levels.last().copied().flatten();
            let levels = log.levels.iter().zip(&group.levels);
            let lags = levels.map(|(log, group)| Some(lag(partition, latest, (*log)?, (*group)?)));
            series.add(&log.added, &group.taken, lags);
            if partition.committed {
                first_commits.push(group.began.unwrap_or(0));
            }
        }
        // A group's history starts at its first commit.
        series.forget_before(first_commits.into_iter().min().unwrap_or(0));
        Ok(series.finish(cluster, replies.iter().map(|reply| reply.gap).collect()))
    }
}

/// A consumer group's lag at a past time, from the partition's state (`log`) and the committed offset (`group`) at that time. The
/// lag is exact if neither has changed since; otherwise it also counts transaction markers and compaction gaps.
fn lag(now: &GroupPartition, latest: Option<Level>, log: Level, group: Level) -> u64 {
    let offset = group.position.saturating_sub(1);
    let is_unchanged =
        (Some(log), Some(U64(log.position)), U64(offset)) == (latest, now.end_offset, now.offset);
    if is_unchanged && let Some(exact) = now.lag {
        return exact;
    }
    log.position.saturating_sub(offset).min(log.messages)
}

fn by_stream(replies: &[ResourceHistory], part: fn(&ResourceHistory) -> &Changes) -> HashMap<u64, Changes> {
    let mut all = HashMap::<u64, Changes>::new();
    for (slots, change) in replies.iter().flat_map(part) {
        all.entry(change.stream)
            .or_default()
            .push((slots.clone(), *change));
    }
    all
}

/// Accumulates a history response, with one value for each time slot.
struct Series {
    now: Now,
    first: i64,
    is_known: Vec<bool>,
    amounts: BTreeMap<String, Vec<f64>>,
    backlog: Vec<u64>,
}

impl Series {
    /// Starts a series of the last `len` slots that have been sampled.
    fn new(service: &Service, len: usize) -> Self {
        let now = service.history.clock.now();
        Self {
            now,
            first: (now.ms - SAMPLING_MS) / SLOT_MS - len as i64,
            is_known: vec![true; len],
            amounts: BTreeMap::new(),
            backlog: Vec::new(),
        }
    }

    fn window(&self) -> Window {
        Window {
            now_ms: self.now.ms,
            first: self.first,
        }
    }

    /// Adds one stream's or partition's values to the totals. A time slot's total is unknown if any backlog in it is unknown.
    fn add(&mut self, added: &[f64], taken: &[f64], backlog: impl Iterator<Item = Option<u64>>) {
        let len = self.is_known.len();
        for (name, amounts) in [("in", added), ("out", taken)] {
            let sums = self.amounts.entry(name.to_owned()).or_default();
            sums.resize(len, 0.0);
            sums.iter_mut()
                .zip(amounts)
                .for_each(|(sum, amount)| *sum += amount);
        }
        self.backlog.resize(len, 0);
        for (slot, backlog) in backlog.enumerate() {
            self.is_known[slot] &= backlog.is_some();
            self.backlog[slot] = self.backlog[slot].saturating_add(backlog.unwrap_or(0));
        }
    }

    fn forget_before(&mut self, slot: i64) {
        let earlier = self.is_known.iter_mut().take(slot.max(0) as usize);
        earlier.for_each(|is_known| *is_known = false);
    }

    /// Groups the time slots into one interval per data point, starting at the first slot with data. Interval bounds are aligned,
    /// so they stay the same from one request to the next.
    fn intervals(&self) -> Vec<Range<usize>> {
        if self.amounts.is_empty() {
            return Vec::new();
        }
        let len = self.is_known.len();
        let known = self.is_known.iter().position(|is_known| *is_known);
        let mut start = known.unwrap_or(len);
        let step = (len - start).div_ceil(MAX_POINTS);
        let mut intervals = Vec::new();
        while start < len {
            let end = len.min(start + step - (self.first + start as i64).rem_euclid(step as i64) as usize);
            intervals.push(start..end);
            start = end;
        }
        intervals
    }

    /// Builds the response by averaging each interval. `gaps` has one entry for each node of `cluster`, in the same order.
    fn finish(self, cluster: ClusterQuery<'_>, gaps: Vec<Gap>) -> History {
        let intervals = self.intervals();
        let known = |slots: &Range<usize>| slots.clone().filter(|slot| self.is_known[*slot]);
        let rate = |amounts: &[f64], slots: &Range<usize>| {
            let ms = known(slots).count() as i64 * SLOT_MS;
            let sum: f64 = known(slots).map(|slot| amounts[slot]).sum();
            (ms > 0).then(|| (sum * 1e6 / ms as f64).round() / 1e3)
        };
        let mut history = History {
            missing: cluster.missing,
            ..History::default()
        };
        for slots in &intervals {
            history
                .times_ms
                .push(self.now.wall_ms(self.first + slots.end as i64));
            if !self.backlog.is_empty() {
                history
                    .backlog
                    .push(known(slots).next_back().map(|slot| self.backlog[slot]));
            }
        }
        for (name, amounts) in &self.amounts {
            let rates = intervals.iter().map(|slots| rate(amounts, slots));
            history.rates.insert(name.clone(), rates.collect());
        }
        for (node, gap) in cluster.nodes.into_iter().zip(gaps) {
            history.gaps.extend(gap.map(|(until, reason)| HistoryGap {
                node: node.name,
                until_ms: self.now.wall_ms(self.first + until),
                reason,
            }));
        }
        history.gaps.sort_by(|one, other| one.node.cmp(&other.node));
        history
    }
}
