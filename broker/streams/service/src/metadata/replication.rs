//! Streams that have fewer replicas than they should: recording the wanted count, growing to it, and reporting.

use std::collections::{HashMap, HashSet};

use mainstem_core::reserved;
use serde::Serialize;

use super::enforce::ROUTE_STREAMS;
use crate::Cluster;
use crate::config::StreamConfig;
use crate::error::Error;
use crate::kind::TOPIC_KEY;
use crate::meta::{Members, MetaCommand, StreamRecord};
use crate::replica_manager::replica::META;

/// Default replica count of the streams that frontends create.
pub(crate) const DEFAULT_REPLICAS: i32 = 3;

/// Stream metadata key of the wanted replica count, present only if it differs from [`implied_replicas`].
pub const WANTED_REPLICAS_KEY: &str = "mainstem.replicas";
/// Name prefixes of queues and internal streams. Earlier releases recorded no wanted replica count for them.
const MANAGED_PREFIXES: [&str; 6] = [
    reserved::QUEUE_PREFIX,
    reserved::MQTT_PREFIX,
    reserved::KAFKA_OFFSETS,
    reserved::EXCHANGES,
    reserved::POLICIES,
    reserved::MAINSTEM_PREFIX,
];
/// Replica count of the [`ROUTE_STREAMS`] if there are enough nodes: they must survive any failure that another stream of their
/// account survives.
const MAX_REPLICAS: i32 = 5;
const MAX_LISTED_STREAMS: usize = 100;

/// The cluster's replica shortfall, from this node's metadata. A replica on a node that is only offline still counts.
#[derive(Debug, Default, Serialize)]
pub struct Replication {
    pub under_replicated: u64,
    /// The first [`MAX_LISTED_STREAMS`] under-replicated streams.
    pub streams: Vec<UnderReplicated>,
    /// Topic partitions with one replica, which may be deliberate. They are not grown.
    pub single_replica_partitions: u64,
    /// The first [`MAX_LISTED_STREAMS`] single-replica partitions.
    pub partitions: Vec<UnderReplicated>,
    /// Groups in use, with three or more replicas, that may lose their quorum with one zone. 0 unless there are several zones.
    pub zone_dependent_groups: u64,
}

#[derive(Debug, Serialize)]
pub struct UnderReplicated {
    pub account: String,
    pub stream: String,
    pub replicas: i32,
    pub wanted: i32,
}

fn implied_replicas(config: &StreamConfig) -> i32 {
    let is_managed = MANAGED_PREFIXES
        .iter()
        .any(|prefix| config.name.starts_with(prefix));
    // Kafka users choose two replicas to survive one failure, which takes three here.
    let is_topic_pair = config.num_replicas == 2 && config.metadata.contains_key(TOPIC_KEY);
    if is_topic_pair || (is_managed && config.num_replicas <= 1) {
        DEFAULT_REPLICAS
    } else {
        config.num_replicas.max(1)
    }
}

pub(crate) fn wanted_replicas(config: &StreamConfig) -> i32 {
    let recorded = config
        .metadata
        .get(WANTED_REPLICAS_KEY)
        .and_then(|count| count.parse().ok());
    let recorded = recorded.filter(|count| (config.num_replicas..=DEFAULT_REPLICAS).contains(count));
    recorded.unwrap_or_else(|| implied_replicas(config))
}

pub(crate) fn set_wanted_replicas(config: &mut StreamConfig, count: i32) {
    if count == implied_replicas(config) {
        config.metadata.remove(WANTED_REPLICAS_KEY);
    } else {
        config
            .metadata
            .insert(WANTED_REPLICAS_KEY.into(), count.to_string().into());
    }
}

/// Whether the stream is a queue, a topic's partition or internal.
pub(crate) fn is_managed(config: &StreamConfig) -> bool {
    MANAGED_PREFIXES
        .iter()
        .any(|prefix| config.name.starts_with(prefix))
        || config.metadata.contains_key(TOPIC_KEY)
}

/// Returns the replica count that the stream will have with this many active nodes. Only [`ROUTE_STREAMS`] shrink.
pub(crate) fn replicas_with(config: &StreamConfig, nodes: usize) -> usize {
    let count = config.num_replicas.max(1) as usize;
    if count > nodes && ROUTE_STREAMS.contains(&&*config.name) {
        count.min(DEFAULT_REPLICAS as usize)
    } else {
        count
    }
}

impl<'a> Cluster<'a> {
    /// Sets the replica count for this cluster's size. A managed stream grows again when nodes join.
    pub(crate) fn fit_replicas(self, config: &mut StreamConfig) {
        let wanted = wanted_replicas(config);
        let takes_all_nodes = is_managed(config) && self.awaits_third_node();
        let nodes = self.active_nodes().max(1);
        config.num_replicas = if wanted <= nodes || takes_all_nodes {
            wanted.min(nodes)
        } else {
            (nodes - 1) | 1
        };
        if is_managed(config) {
            set_wanted_replicas(config, wanted.min(DEFAULT_REPLICAS).max(config.num_replicas));
        }
    }

    /// Prepares an operator's update: a changed replica count becomes the wanted one, and any other update keeps the wanted count.
    pub fn keep_wanted_replicas(self, account: &str, config: &mut StreamConfig) {
        let count = config.num_replicas.max(1);
        let unchanged = self
            .streams
            .config(account, &config.name)
            .filter(|old| old.num_replicas == count);
        set_wanted_replicas(config, unchanged.map_or(count, |old| wanted_replicas(&old)));
    }

    /// Raises a stream's replica count to the wanted one if there are enough active nodes, or lowers that of a route stream if
    /// there are too few. The controller then moves it. The caller leads the stream and holds its lock.
    #[crate::boxed]
    pub(super) async fn grow_replicas(self, record: &'a StreamRecord) -> Result<(), Error> {
        let mut replicas = wanted_replicas(&record.config);
        let nodes = self.active_nodes();
        if replicas >= DEFAULT_REPLICAS && ROUTE_STREAMS.contains(&&*record.config.name) {
            if nodes >= MAX_REPLICAS && record.config.num_replicas >= DEFAULT_REPLICAS {
                let three_are_safer = self.streams.meta.with_members(|members| {
                    members.are_three_replicas_safer(&members.active_by_zone(), MAX_REPLICAS as usize)
                });
                replicas = if three_are_safer {
                    DEFAULT_REPLICAS
                } else {
                    MAX_REPLICAS
                };
            } else if nodes < replicas {
                replicas = DEFAULT_REPLICAS;
            }
        }
        if !self.streams.is_clustered() || replicas == record.config.num_replicas.max(1) || nodes < replicas {
            return Ok(());
        }
        let mut config = StreamConfig::clone(&record.config);
        config.num_replicas = replicas;
        set_wanted_replicas(&mut config, replicas);
        let limits = self.streams.stream_limits(&record.account, &config);
        if config.validate(&limits, false).is_err()
            || self.streams.controller.check_placement(&config).is_err()
        {
            return Ok(());
        }
        tracing::info!(
            account = &*record.account,
            stream = &*config.name,
            replicas,
            "changing the replica count of stream"
        );
        // Another node may have updated the stream since this one read it.
        let id = record.id;
        let expected = Box::new(StreamConfig::clone(&record.config));
        let update = MetaCommand::UpdateIf { id, expected, config };
        let grown = self.streams.change_stream(&update).await?;
        self.streams.apply_newest_config(grown).await
    }

    /// Counts the groups that one zone's failure could leave without a quorum. Checks both the recorded members and the actual
    /// voters of local replicas, which differ during a move.
    fn zone_dependent_groups(self) -> u64 {
        if !self.streams.meta.with_members(Members::has_several_zones) {
            return 0;
        }
        let local = self.streams.local_groups().into_iter();
        let local: Vec<_> = local
            .map(|group| (group.id().0, group.members().voters))
            .collect();
        self.streams.meta.with_all(|catalog, members| {
            let recorded = members.groups().map(|group| (group.id, &group.members));
            let dependent = recorded
                .chain(local.iter().map(|(id, voters)| (*id, voters)))
                .filter(|(id, voters)| {
                    *id == META || (voters.len() >= 3 && catalog.group_totals(*id).streams > 0)
                })
                .filter(|(_, voters)| members.depends_on_a_zone(voters));
            dependent.map(|(id, _)| id).collect::<HashSet<_>>().len() as u64
        })
    }

    pub fn replication(self) -> Replication {
        let mut report = Replication::default();
        if !self.streams.is_clustered() {
            return report;
        }
        report.zone_dependent_groups = self.zone_dependent_groups();
        self.streams.meta.with_all(|catalog, members| {
            let mut sizes = HashMap::new();
            for group in members.groups() {
                sizes.insert(
                    group.id,
                    group.members.iter().filter(|id| members.is_member(**id)).count() as i32,
                );
            }
            // A cluster of one node is deliberate: it cannot be a larger one that is still forming.
            let has_peers = members.nodes().count() > 1;
            for record in catalog.all() {
                let config = &record.config;
                let replicas = sizes.get(&record.group).copied().unwrap_or(1);
                let wanted = if has_peers {
                    wanted_replicas(config)
                } else {
                    config.num_replicas
                };
                let (count, list) = if replicas < wanted {
                    (&mut report.under_replicated, &mut report.streams)
                } else if has_peers && replicas == 1 && config.metadata.contains_key(TOPIC_KEY) {
                    (&mut report.single_replica_partitions, &mut report.partitions)
                } else {
                    continue;
                };
                *count += 1;
                if list.len() < MAX_LISTED_STREAMS {
                    list.push(UnderReplicated {
                        account: record.account.to_string(),
                        stream: config.name.to_string(),
                        replicas,
                        wanted,
                    });
                }
            }
        });
        report
    }
}
