//! Classifies streams as queues, topics, buckets or plain streams, and lists them.
//!
//! Lists are filtered and paged on this node's metadata. Only then are statistics fetched, with one call per leader.

use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use futures_util::future::join_all;
use mainstem_auth::Actor;
use mainstem_queues::{CONSUMER, Counts};
use mainstem_streams::command::StreamId;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{StreamDefinition, StreamInfo, StreamKind, TOPIC_KEY};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::calls::{ClusterQuery, NodeCall};
use crate::model::paging::MAX_LIMIT;
use crate::model::{BucketKind, Follower, ListQuery, Page, QueueCounts, Stats, U64, time};
use crate::{Error, Result, Service, Store};

/// Timeout for refreshing metadata. Without a quorum, a read continues with this node's copy.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// Time limit and retry interval for the statistics of a stream whose leader is changing.
const LEADER_CHANGE_TIMEOUT: Duration = Duration::from_secs(1);
const LEADER_CHANGE_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryClass {
    Stream,
    Internal,
    Queue,
    Topic,
    Bucket(BucketKind),
}

impl EntryClass {
    pub(crate) fn of(config: &StreamConfig) -> Self {
        let name = &config.name;
        match StreamKind::classify(name, config.metadata.contains_key(TOPIC_KEY)) {
            StreamKind::Queue => Self::Queue,
            StreamKind::Internal => Self::Internal,
            StreamKind::Partition if mainstem_topics::partition_of(name).is_some() => Self::Topic,
            StreamKind::Partition | StreamKind::Plain => {
                let mut kinds = [BucketKind::Kv, BucketKind::Object].into_iter();
                kinds
                    .find(|kind| name.starts_with(kind.prefix()))
                    .map_or(Self::Stream, Self::Bucket)
            }
        }
    }
}

pub(crate) struct CatalogEntry {
    pub(crate) class: EntryClass,
    /// The user-facing name of the queue, topic, bucket or stream.
    pub(crate) name: String,
    /// Definition of the backing stream; for a topic, that of partition 0.
    pub(crate) stream: StreamDefinition,
    /// A topic's other partitions.
    pub(crate) other_partitions: Vec<StreamId>,
}

impl CatalogEntry {
    /// Classifies a stream. Returns `None` for a topic partition other than the first.
    fn new(store: &Store, account: &str, stream: StreamDefinition) -> Option<Self> {
        let class = EntryClass::of(&stream.config);
        let mut other_partitions = Vec::new();
        let name = match class {
            EntryClass::Stream | EntryClass::Internal => stream.config.name.to_string(),
            EntryClass::Bucket(kind) => stream.config.name[kind.prefix().len()..].to_owned(),
            EntryClass::Queue => mainstem_queues::queue_of(&stream.config.name)?,
            EntryClass::Topic => {
                let (name, _) = mainstem_topics::partition_of(&stream.config.name)
                    .filter(|(_, partition)| *partition == 0)?;
                other_partitions.extend(
                    (1..mainstem_topics::partitions_of(&stream.config))
                        .map(|partition| store.partition_id(account, &name, partition)),
                );
                name
            }
        };
        Some(Self {
            class,
            name,
            stream,
            other_partitions,
        })
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = StreamId> {
        std::iter::once(self.stream.id).chain(self.other_partitions.iter().copied())
    }
}

#[derive(Default)]
pub(crate) struct Catalog {
    version: u64,
    /// The catalog's entries, sorted by name.
    pub(crate) entries: Vec<CatalogEntry>,
}

impl Store {
    /// Returns the stream ID of a partition, or an ID that no stream has if the partition does not exist.
    pub(crate) fn partition_id(&self, account: &str, topic: &str, partition: u32) -> StreamId {
        let stream = self
            .streams
            .definition(account, &mainstem_topics::stream_of(topic, partition));
        stream.map_or(StreamId(0), |stream| stream.id)
    }

    /// Catches up with metadata changes made through other nodes. Returns `false` if that fails or exceeds `REFRESH_TIMEOUT`.
    pub(crate) async fn refresh(&self) -> bool {
        timeout(REFRESH_TIMEOUT, self.streams.cluster().refresh()).await == Ok(Ok(()))
    }

    /// Looks up the entry for `stream`. `noun` and `name` describe it in the not-found error.
    pub(crate) async fn entry(
        &self,
        actor: &Actor,
        stream: &str,
        (noun, name): (&str, &str),
    ) -> Result<CatalogEntry> {
        let account = &actor.account().name;
        if !self.refresh().await && self.streams.definition(account, stream).is_none() {
            self.streams.cluster().refresh().await?;
        }
        let entry = self
            .streams
            .definition(account, stream)
            .and_then(|stream| CatalogEntry::new(self, account, stream));
        entry.ok_or_else(|| Error::not_found(noun, name))
    }

    /// Fetches the entries' statistics. No node reports a stream during a leadership transfer, so incomplete entries are
    /// requested again, unless a missing node may be their leader.
    async fn fetch_stats(
        &self,
        cluster: &mut ClusterQuery<'_>,
        mut entries: Vec<&CatalogEntry>,
    ) -> StatsByStream {
        let mut by_stream = StatsByStream::default();
        let deadline = Instant::now() + LEADER_CHANGE_TIMEOUT;
        loop {
            let ids: Vec<_> = entries.iter().flat_map(|entry| entry.ids()).collect();
            by_stream.fetch(cluster, &ids).await;
            entries.retain(|entry| {
                let mut unreported = entry.ids().filter(|id| !by_stream.is_complete(*id, entry.class));
                unreported.any(|id| self.streams.by_id(id).is_some())
            });
            if entries.is_empty() || !cluster.missing.is_empty() || Instant::now() >= deadline {
                return by_stream;
            }
            sleep(LEADER_CHANGE_INTERVAL).await;
        }
    }
}

impl Service {
    pub(crate) async fn catalog(&self, store: &Store, account: &str) -> Arc<Catalog> {
        let version = store.streams.definitions_version();
        if let Some(catalog) = self
            .caches
            .catalogs
            .get(account)
            .filter(|catalog| catalog.version == version)
        {
            return catalog;
        }
        let streams = store.streams.definitions(account).await;
        let scanned = streams.len();
        let mut entries: Vec<_> = streams
            .into_iter()
            .filter_map(|stream| CatalogEntry::new(store, account, stream))
            .collect();
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        self.caches
            .catalogs
            .insert_if_large(account, scanned, Catalog { version, entries })
    }

    pub(crate) async fn list_entries<T>(
        &self,
        actor: &Actor,
        query: &ListQuery,
        is_wanted: impl Fn(&CatalogEntry) -> bool,
        show: impl Fn(&CatalogEntry, &StatsByStream) -> T,
    ) -> Result<Page<T>> {
        let store = self.store()?;
        let account = &actor.account().name;
        let key = query.sort_key(&["name", "messages", "bytes"])?;
        store.refresh().await;
        let catalog = self.catalog(&store, account).await;
        let matcher = query.matcher();
        let mut cluster = self.cluster_query()?;
        let mut entries: Vec<&CatalogEntry> = catalog
            .entries
            .iter()
            .filter(|entry| matcher.matches(&entry.name) && is_wanted(entry))
            .collect();
        let total = entries.len();
        if key != "name" {
            let sizes = cluster
                .call_all(&GetStreamSizes {
                    account: account.clone(),
                    in_bytes: key == "bytes",
                })
                .await;
            let sizes: HashMap<u64, u64> = sizes.into_iter().flatten().collect();
            entries.sort_by_cached_key(|entry| {
                let size: u64 = entry.ids().filter_map(|id| sizes.get(&id.0)).sum();
                if query.is_descending() {
                    u64::MAX - size
                } else {
                    size
                }
            });
        } else if query.is_descending() {
            entries.reverse();
        }
        let entries = query.take_page(entries);
        let by_stream = store.fetch_stats(&mut cluster, entries.clone()).await;
        Ok(Page {
            items: entries.into_iter().map(|entry| show(entry, &by_stream)).collect(),
            total,
            missing: cluster.missing,
        })
    }

    pub(crate) async fn fetch_entry_stats(&self, entry: &CatalogEntry) -> Result<StatsByStream> {
        let mut cluster = self.cluster_query()?;
        Ok(self.store()?.fetch_stats(&mut cluster, vec![entry]).await)
    }
}

/// Statistics reported by the leaders, by stream ID.
#[derive(Default)]
pub(crate) struct StatsByStream(HashMap<u64, LeaderStats>);

type LeaderStats = (Stats, Option<QueueCounts>);

impl StatsByStream {
    pub(crate) fn stats(&self, id: StreamId) -> Option<&Stats> {
        Some(&self.0.get(&id.0)?.0)
    }

    pub(crate) fn counts(&self, id: StreamId) -> Option<&QueueCounts> {
        self.0.get(&id.0)?.1.as_ref()
    }

    fn is_complete(&self, id: StreamId, class: EntryClass) -> bool {
        match class {
            EntryClass::Queue => self.counts(id).is_some(),
            _ => self.stats(id).is_some(),
        }
    }

    async fn fetch(&mut self, cluster: &mut ClusterQuery<'_>, ids: &[StreamId]) {
        // Make one call even without streams, to find out which nodes are missing.
        for start in (0..ids.len().max(1)).step_by(MAX_LIMIT) {
            let call = GetStreamStats {
                streams: ids[start..].iter().take(MAX_LIMIT).map(|id| id.0).collect(),
            };
            self.0.extend(cluster.call_all(&call).await.into_iter().flatten());
        }
    }
}

/// Node call that returns the sizes of the non-empty streams that the node leads, for sorting a list.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct GetStreamSizes {
    account: String,
    in_bytes: bool,
}

impl NodeCall for GetStreamSizes {
    const NAME: &'static str = "streams.measure";
    type Reply = Vec<(u64, u64)>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let mut sizes = Vec::new();
        if let Ok(store) = service.store() {
            store.streams.visit_led_streams(&self.account, |stream| {
                if stream.msgs > 0 {
                    sizes.push((
                        stream.id.0,
                        if self.in_bytes {
                            stream.total_bytes()
                        } else {
                            stream.total_msgs()
                        },
                    ));
                }
            });
        }
        Ok(sizes)
    }
}

/// Node call that returns statistics for each of `streams` that the node leads.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct GetStreamStats {
    streams: Vec<u64>,
}

impl NodeCall for GetStreamStats {
    const NAME: &'static str = "streams.statistics";
    type Reply = Vec<(u64, LeaderStats)>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let Ok(store) = &service.store() else {
            return Ok(Vec::new());
        };
        let led = store
            .streams
            .describe_led_streams(self.streams.into_iter().map(StreamId));
        let by_stream = led.into_iter().map(|(id, info)| async move {
            let counts = queue_counts(store, id, &info).await;
            (id.0, (stats(info, &service.node_name), counts))
        });
        Ok(join_all(by_stream).await)
    }
}

fn stats(StreamInfo { state, cluster, .. }: StreamInfo, leader: &str) -> Stats {
    let followers = cluster.into_iter().flat_map(|cluster| cluster.replicas);
    Stats {
        messages: state.msgs,
        bytes: state.bytes,
        remote_bytes: state.remote_bytes,
        backlog_bytes: state.backlog_bytes,
        first_sequence: U64(state.first_seq),
        last_sequence: U64(state.last_seq),
        last_time: (state.last_ts_ns > 0).then(|| time(state.last_ts_ns)),
        subjects: state.num_subjects,
        consumers: state.consumers as u64,
        leader: leader.to_owned(),
        followers: followers
            .map(|replica| Follower {
                node: replica.name.into(),
                online: !replica.offline,
                lag: replica.lag,
            })
            .collect(),
    }
}

/// Reads a queue's counts. This does not count as using the queue, so `x-expires` still applies.
async fn queue_counts(
    store: &Store,
    id: StreamId,
    StreamInfo { config, state, .. }: &StreamInfo,
) -> Option<QueueCounts> {
    if EntryClass::of(config) != EntryClass::Queue {
        return None;
    }
    let stored = QueueCounts {
        ready: state.msgs,
        published: state.last_seq,
        settled: state.last_seq.saturating_sub(state.msgs),
        ..QueueCounts::default()
    };
    if state.consumers == 0 || mainstem_queues::is_stream_queue(&config.metadata) {
        return Some(stored);
    }
    let consumer = store.streams.consumers().local_info(id, CONSUMER).await?;
    let counts = Counts::from_consumer_info(&consumer, store.streams.clock());
    let delivered = consumer.delivered;
    Some(QueueCounts {
        ready: counts.ready,
        unacknowledged: counts.unacked,
        consumers: counts.readers,
        delivered: delivered.consumer,
        last_delivery: (delivered.last_active_ns > 0).then(|| time(delivered.last_active_ns)),
        ..stored
    })
}
