//! Moves streams off a node that leads too many of them, as the last phase of a rebalance.
//!
//! A topic's partitions are spread evenly over the preferred leaders. Because each move copies the stream, other streams move
//! only while one node leads most of the streams with the same durability, replica count and placement tags.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Controller;
use super::leadership::Leaders;
use super::nodes::stream_label;
use super::placement::{active_move_count, group_fits_stream, is_spread, replica_count};
use super::reassign::ClusterSurvey;
use crate::command::StreamId;
use crate::error::Error;
use crate::kind::TOPIC_KEY;
use crate::meta::totals::is_dedicated;
use crate::meta::{GroupRecord, Members, MetaCommand, StreamCatalog, StreamRecord};
use crate::metadata::cluster::durability_of;

/// Minimum time before rebalancing moves the same stream again, so that aborted moves cannot keep a rebalance going forever.
const MOVE_AGAIN_DELAY: Duration = Duration::from_secs(600);

/// The streams that rebalancing has moved or tried to move, and when.
#[derive(Default)]
pub(super) struct RecentMoves(Mutex<BTreeMap<StreamId, Instant>>);

/// Identifies the streams that should not share a leader: a topic's partitions, or other streams that fit the same groups.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Family<'a> {
    /// The account and the `mainstem.topic` metadata value, if the streams are a topic's partitions.
    topic: Option<(&'a str, &'a str)>,
    durability: u8,
    replicas: usize,
    tags: &'a [Box<str>],
}

impl<'a> Family<'a> {
    fn of(record: &'a StreamRecord) -> Self {
        let config = &*record.config;
        Self {
            topic: config
                .metadata
                .get(TOPIC_KEY)
                .map(|mark| (&*record.account, &**mark)),
            durability: durability_of(config) as u8,
            replicas: replica_count(config),
            tags: config
                .placement
                .as_ref()
                .map_or(&[][..], |placement| &placement.tags),
        }
    }
}

/// The inputs for choosing the next stream to move.
struct Spreader<'a> {
    catalog: &'a StreamCatalog,
    members: &'a Members,
    preferred: &'a Leaders,
    /// Whether streams can move into and out of the group now.
    is_healthy: &'a dyn Fn(&GroupRecord) -> bool,
    may_move: &'a dyn Fn(StreamId) -> bool,
}

impl<'a> Spreader<'a> {
    /// Returns the next stream to move, and its new group. Each move reduces the imbalance between leaders, so moving terminates.
    fn next_move(&self) -> Option<(&'a StreamRecord, u32)> {
        let leader_of = |group: &Arc<GroupRecord>| Some((group.id, *self.preferred.get(&group.id)?));
        let groups = self.members.groups().filter(|group| (self.is_healthy)(group));
        let leaders: BTreeMap<u32, u64> = groups.filter_map(leader_of).collect();
        let mut families: BTreeMap<Family<'a>, Vec<&'a StreamRecord>> = BTreeMap::new();
        for record in self.catalog.all() {
            if !is_dedicated(&record.config) && leaders.contains_key(&record.group) {
                families.entry(Family::of(record)).or_default().push(record);
            }
        }
        families
            .iter()
            .filter(|(_, streams)| streams.len() > 1)
            .find_map(|(family, streams)| self.move_within(streams, family.topic.is_some(), &leaders))
    }

    fn move_within(
        &self,
        streams: &[&'a StreamRecord],
        is_topic: bool,
        leaders: &BTreeMap<u32, u64>,
    ) -> Option<(&'a StreamRecord, u32)> {
        let mut by_leader: BTreeMap<Option<&u64>, usize> = BTreeMap::new();
        let mut by_group: BTreeMap<u32, usize> = BTreeMap::new();
        for stream in streams {
            *by_leader.entry(leaders.get(&stream.group)).or_default() += 1;
            *by_group.entry(stream.group).or_default() += 1;
        }
        let on_leader = |group: u32| by_leader.get(&leaders.get(&group)).copied().unwrap_or(0);
        let load = |group: u32| (on_leader(group), by_group.get(&group).copied().unwrap_or(0));
        let movable = streams
            .iter()
            .copied()
            .filter(|stream| (self.may_move)(stream.id));
        let stream = movable.min_by_key(|stream| (Reverse(load(stream.group)), Reverse(stream.id)))?;
        let accepts = |group: &&Arc<GroupRecord>| {
            leaders.contains_key(&group.id)
                && self.catalog.group_totals(group.id).dedicated == 0
                && group_fits_stream(self.members, group, &stream.config)
                && is_spread(self.members, group, &stream.config)
        };
        let targets = self.members.groups().filter(accepts).map(|group| group.id);
        let to = targets.min_by_key(|id| (load(*id), self.catalog.group_totals(*id).streams))?;
        let crowd = on_leader(stream.group);
        (crowd >= on_leader(to) + 2 && (is_topic || crowd * 2 > streams.len())).then_some((stream, to))
    }
}

impl Controller {
    /// Starts the next move that spreads crowded streams, unless one is in progress. Returns the number of streams that are
    /// moving, and a description of the one that this call started to move.
    pub(super) async fn spread_streams(
        &self,
        survey: &ClusterSurvey,
    ) -> Result<(usize, Option<String>), Error> {
        let is_up = |node: u64| survey.connected.contains(&node);
        let preferred = self.preferred_leaders();
        let (moving, next) = self.meta.with_all(|catalog, members| {
            let moving = active_move_count(catalog, members, is_up);
            if moving > 0 {
                return (moving, None);
            }
            let mut recent = self.recent_moves.0.lock();
            recent.retain(|_, at| at.elapsed() < MOVE_AGAIN_DELAY);
            let is_well = |id: &u64| members.is_active(*id) && self.may_lead(*id);
            let spreader = Spreader {
                catalog,
                members,
                preferred: &preferred,
                is_healthy: &|group| group.members.iter().all(is_well),
                may_move: &|stream| !recent.contains_key(&stream),
            };
            let next = spreader.next_move();
            (0, next.map(|(stream, to)| (stream.id, stream_label(stream), to)))
        });
        let Some((id, label, to)) = next else {
            return Ok((moving, None));
        };
        self.change_metadata(&MetaCommand::BeginMove { id, to }).await?;
        self.recent_moves.0.lock().insert(id, Instant::now());
        Ok((1, Some(label)))
    }
}

#[cfg(test)]
mod tests {
    use mainstem_storage::Durability;

    use super::*;
    use crate::config::StreamConfig;
    use crate::controller::leadership::even_leaders;
    use crate::meta::{Moves, NodeRecord};

    /// Spreads streams, each given by its group and topic, over groups 16 to 21 on three nodes. Group `down` is unusable. Returns
    /// the preferred leader of each stream afterwards, and the number of moves.
    fn spread(streams: &[(u32, Option<&str>)], down: u32) -> (Vec<u32>, usize) {
        let mut members = Members::default();
        for id in 1..=3 {
            members.put_node(NodeRecord {
                id,
                ..NodeRecord::default()
            });
        }
        for id in 16..=21 {
            members.put_group(GroupRecord::new(id, Durability::Synced, [1, 2, 3].into()));
        }
        let mut catalog = StreamCatalog::default();
        for (id, (group, topic)) in (1..).zip(streams) {
            let config = StreamConfig {
                name: format!("S{id}").into(),
                num_replicas: 3,
                metadata: topic
                    .iter()
                    .map(|mark| (TOPIC_KEY.into(), (*mark).into()))
                    .collect(),
                ..StreamConfig::default()
            };
            catalog.insert(Arc::new(StreamRecord {
                id: StreamId(id),
                account: "A".into(),
                group: *group,
                created_ns: 0,
                config: Arc::new(config),
                moves: Moves::default(),
            }));
        }
        let preferred = even_leaders(&members);
        for moves in 0..streams.len() {
            let spreader = Spreader {
                catalog: &catalog,
                members: &members,
                preferred: &preferred,
                is_healthy: &|group| group.id != down,
                may_move: &|_| true,
            };
            let Some((stream, group)) = spreader.next_move() else {
                return (catalog.all().map(|stream| stream.group % 3).collect(), moves);
            };
            assert_ne!(group, down);
            let moved = StreamRecord {
                group,
                ..stream.clone()
            };
            catalog.insert(Arc::new(moved));
        }
        panic!("the moves do not end");
    }

    fn counts(leaders: &[u32]) -> [usize; 3] {
        [0, 1, 2].map(|leader| leaders.iter().filter(|one| **one == leader).count())
    }

    #[test]
    fn each_topic_is_spread_even_if_the_totals_are_even() {
        let streams = [
            [(16, Some("a")); 12],
            [(17, Some("b")); 12],
            [(18, Some("c")); 12],
        ]
        .concat();
        let (leaders, moves) = spread(&streams, 19);
        assert!(
            leaders.chunks(12).all(|topic| counts(topic) == [4, 4, 4]),
            "{leaders:?}"
        );
        assert_eq!(moves, 24);
    }

    #[test]
    fn other_streams_move_only_while_one_leader_has_most() {
        let (leaders, moves) = spread(&[(18, None); 12], 0);
        assert_eq!((counts(&leaders), moves), ([6, 3, 3], 6));
    }

    #[test]
    fn streams_of_an_unusable_group_stay() {
        assert_eq!(spread(&[(16, Some("a")); 4], 16).1, 0);
    }
}
