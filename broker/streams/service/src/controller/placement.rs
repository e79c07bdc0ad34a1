//! Stream placement: picks the group for a new stream, and moves misplaced streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mainstem_storage::Durability;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::Controller;
use super::leadership::Leaders;
use super::plan::PlannedGroup;
use crate::command::StreamId;
use crate::config::StreamConfig;
use crate::error::Error;
use crate::kind::TOPIC_KEY;
use crate::meta::totals::is_dedicated;
use crate::meta::{GroupRecord, Members, MetaCommand, StreamCatalog, StreamRecord};
use crate::metadata::cluster::{LEADER_TIMEOUT, durability_of};
use crate::service::TRANSFER_RETRY_DELAY;

/// Maximum concurrent stream moves.
const MAX_CONCURRENT_MOVES: usize = 4;

/// Maximum misplaced streams considered per controller pass.
const MAX_CANDIDATES: usize = 64;

/// Delay before retrying a move that did not start or was aborted.
const MOVE_RETRY_DELAY: Duration = Duration::from_secs(20);

/// Delay before a stream may move again after a successful move, so that the old group can drop its copy.
const MOVE_COOLDOWN: Duration = Duration::from_secs(3);

/// Maximum time that a new stream waits for the groups of nodes that have just joined. The next controller pass creates them.
const NEW_GROUPS_TIMEOUT: Duration = Duration::from_secs(3);

/// Counts, by group, the streams that this node is still creating. Without it, all partitions of a topic would pick the same
/// group.
#[derive(Default)]
pub(crate) struct PendingPlacements(Mutex<BTreeMap<u32, i64>>);

/// Counts a stream that is being created toward its group's load, until dropped.
pub(crate) struct Reservation<'a>(&'a PendingPlacements, u32);

impl PendingPlacements {
    pub(crate) fn reserve(&self, group: u32) -> Reservation<'_> {
        *self.lock().entry(group).or_default() += 1;
        Reservation(self, group)
    }

    fn count(&self, group: u32) -> i64 {
        self.lock().get(&group).copied().unwrap_or(0)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, i64>> {
        self.0.lock()
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        *self.0.lock().entry(self.1).or_default() -= 1;
    }
}

/// Whether the group has the persistence mode, replica count and node tags that the stream needs.
pub(super) fn group_fits_stream(members: &Members, group: &GroupRecord, config: &StreamConfig) -> bool {
    group.durability == durability_of(config)
        && group.replicas == replica_count(config)
        && group
            .members
            .iter()
            .all(|id| has_placement_tags(members, *id, config))
}

/// Whether the node has all the stream's placement tags. As in nats-server, tags are case-insensitive.
fn has_placement_tags(members: &Members, node: u64, config: &StreamConfig) -> bool {
    let Some(wanted) = config.placement.as_ref().map(|placement| &placement.tags) else {
        return true;
    };
    members.node(node).is_some_and(|node| {
        let has = |tag: &str| {
            node.tags
                .iter()
                .any(|node_tag| node_tag.eq_ignore_ascii_case(tag))
        };
        wanted.iter().all(|tag| has(tag))
    })
}

/// Returns the active nodes that satisfy the stream's placement tags.
fn eligible_nodes(members: &Members, config: &StreamConfig) -> Vec<u64> {
    let ids = members.active().map(|node| node.id);
    ids.filter(|id| has_placement_tags(members, *id, config))
        .collect()
}

/// Whether no other set of eligible nodes is spread better over zones.
pub(super) fn is_spread(members: &Members, group: &GroupRecord, config: &StreamConfig) -> bool {
    members.zone_excess(&group.members) == 0
        || !members.can_spread_better(&group.members, &eligible_nodes(members, config))
}

/// Groups with streams that are placed by tags. Spreading such a group over zones could break that placement, so its streams
/// move individually instead.
pub(super) fn pinned_groups(catalog: &StreamCatalog) -> BTreeSet<u32> {
    let has_tags = |record: &&Arc<StreamRecord>| {
        let placement = record.config.placement.as_ref();
        placement.is_some_and(|placement| !placement.tags.is_empty())
    };
    let pinned = catalog.all().filter(has_tags);
    pinned
        .flat_map(|record| [Some(record.group), record.moves.target_group])
        .flatten()
        .collect()
}

/// Returns the stream's configured replica count, at least 1.
pub(crate) fn replica_count(config: &StreamConfig) -> usize {
    usize::try_from(config.num_replicas.max(1)).unwrap_or(1)
}

/// How well a group suits a new stream. The fields rank groups, best first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    missing_members: usize,
    is_stand_in: bool,
    streams: i64,
    group: u32,
}

/// Returns the fitting groups with the fewest members that are departing or not `is_up`, those with the fewest streams first. A
/// stream that wants a dedicated group gets an empty one, but never the first group on those nodes, which is left for shared use.
/// Other memory streams prefer that first group, so that its [stand-ins](super::memory_groups) become empty.
fn best_groups(
    members: &Members,
    catalog: &StreamCatalog,
    pending: &PendingPlacements,
    config: &StreamConfig,
    is_up: impl Fn(u64) -> bool,
) -> Vec<u32> {
    let is_healthy = |id: &&u64| is_up(**id) && members.is_active(**id);
    let missing = |group: &GroupRecord| {
        let healthy = group.members.iter().filter(is_healthy).count();
        // Saturating: a group can briefly have an extra member during a replacement.
        group.replicas.saturating_sub(healthy)
    };
    let is_first = |group: &GroupRecord| {
        let mut same = members.groups();
        let first = same.find(|other| other.durability == group.durability && other.members == group.members);
        first.is_some_and(|first| first.id == group.id)
    };
    let has_room = |group: &GroupRecord| {
        if is_dedicated(config) {
            catalog.group_totals(group.id).streams == 0 && !is_first(group)
        } else {
            catalog.group_totals(group.id).dedicated == 0
        }
    };
    let fitting = members
        .groups()
        .filter(|group| group_fits_stream(members, group, config));
    let mut ranks: Vec<Rank> = fitting
        .filter(|group| has_room(group) && is_spread(members, group, config))
        .map(|group| {
            let is_arriving = |record: &&Arc<StreamRecord>| record.moves.target_group == Some(group.id);
            let arriving = catalog.moving().filter(is_arriving).count() as i64;
            Rank {
                missing_members: missing(group),
                is_stand_in: group.durability == Durability::Memory && !is_first(group),
                streams: catalog.group_totals(group.id).streams + pending.count(group.id) + arriving,
                group: group.id,
            }
        })
        .collect();
    ranks.sort_unstable();
    let best = ranks
        .iter()
        .take_while(|rank| rank.missing_members == ranks[0].missing_members);
    best.map(|rank| rank.group).collect()
}

/// A topic's partition other than the first. The leaders take such partitions in turn, starting from the first one's leader. The
/// groups' stream counts would not do: the empty groups of a new node would get the whole topic.
#[derive(Clone, Copy)]
struct LaterPartition {
    number: usize,
    /// The group of partition 0.
    first_group: u32,
}

impl LaterPartition {
    fn of(catalog: &StreamCatalog, account: &str, config: &StreamConfig) -> Option<Self> {
        config.metadata.get(TOPIC_KEY)?;
        let (first, number) = config.name.split_once(':')?;
        Some(Self {
            number: number.parse().ok()?,
            first_group: catalog.find(account, first)?.group,
        })
    }

    /// Picks the first of `groups` whose leader has the turn.
    fn pick(self, groups: &[u32], leaders: &Leaders) -> Option<u32> {
        let nodes: BTreeSet<&u64> = groups.iter().filter_map(|group| leaders.get(group)).collect();
        let first = leaders.get(&self.first_group)?;
        let start = nodes.iter().filter(|node| **node < first).count();
        let turn = start.wrapping_add(self.number).checked_rem(nodes.len())?;
        let leader = nodes.into_iter().nth(turn);
        groups.iter().copied().find(|group| leaders.get(group) == leader)
    }
}

/// Returns the streams whose group does not fit them and that are not moving yet. If a stream that wants a dedicated group
/// shares one, it moves and the others stay.
fn misplaced_streams(catalog: &StreamCatalog, members: &Members) -> Vec<Arc<StreamRecord>> {
    let pinned = if members.all_have_zones() {
        pinned_groups(catalog)
    } else {
        BTreeSet::new()
    };
    let fits_in = |group: &GroupRecord, config: &StreamConfig| {
        let is_alone = catalog.group_totals(group.id).streams == 1;
        group_fits_stream(members, group, config)
            && (is_alone || !is_dedicated(config))
            && (!pinned.contains(&group.id) || is_spread(members, group, config))
    };
    let is_misplaced = |record: &&Arc<StreamRecord>| {
        let group = members.group(record.group);
        record.moves.target_group.is_none() && group.is_some_and(|group| !fits_in(group, &record.config))
    };
    catalog.all().filter(is_misplaced).cloned().collect()
}

/// Counts the moves that can progress. One whose source has no quorum may never end, and must not block others.
pub(super) fn active_move_count(
    catalog: &StreamCatalog,
    members: &Members,
    is_up: impl Fn(u64) -> bool,
) -> usize {
    let has_majority = |group: &GroupRecord| {
        let up = group.members.iter().filter(|id| is_up(**id)).count();
        up * 2 > group.members.len()
    };
    let can_progress = |record: &&Arc<StreamRecord>| {
        let group = members.group(record.group);
        group.is_some_and(|group| has_majority(group))
    };
    catalog.moving().filter(can_progress).count()
}

/// The metadata leader's record of recent moves: when each stream may move again, and the number of its last attempt.
#[derive(Default)]
pub(crate) struct MoveAttempts(BTreeMap<StreamId, (Instant, u64)>);

impl Controller {
    /// Picks a data group of the cluster for a new stream, and creates one if none fits.
    async fn group_for_or_create(
        &self,
        config: &StreamConfig,
        partition: Option<LaterPartition>,
    ) -> Result<u32, Error> {
        self.peers.as_ref().ok_or(Error::NotAvailable)?;
        self.check_placement_cluster(config)?;
        let is_up = |node: u64| self.may_lead(node);
        let groups = self
            .meta
            .with_all(|catalog, members| best_groups(members, catalog, &self.pending, config, is_up));
        let Some(&best) = groups.first() else {
            return self.add_group_for(config).await;
        };
        if durability_of(config) == Durability::Memory {
            return self.working_memory_group(config, &groups).await;
        }
        let in_turn = partition.and_then(|partition| partition.pick(&groups, &self.preferred_leaders()));
        Ok(in_turn.unwrap_or(best))
    }

    /// Picks or creates the group for a new stream, in a cluster or on a standalone node.
    pub(crate) async fn group_for_new(&self, account: &str, config: &StreamConfig) -> Result<u32, Error> {
        if self.peers.is_none() {
            return Ok(self.service()?.standalone_group_for(config).await);
        }
        self.await_planned_groups(config).await;
        let partition = self
            .meta
            .with(|catalog| LaterPartition::of(catalog, account, config));
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            match self.group_for_or_create(config, partition).await {
                // Another request added a group concurrently, which may fit this stream too.
                Err(Error::NotAvailable) if Instant::now() < deadline => {
                    tokio::time::sleep(TRANSFER_RETRY_DELAY).await
                }
                group => return group,
            }
        }
    }

    /// Waits until the cluster has a group per node of the kind that the stream needs, where it plans any. Streams that are created
    /// just after nodes have joined would otherwise all go to the first such group.
    async fn await_planned_groups(&self, config: &StreamConfig) {
        let deadline = Instant::now() + NEW_GROUPS_TIMEOUT;
        let fits = |group: &PlannedGroup| {
            group.durability == durability_of(config) && group.members.len() == replica_count(config)
        };
        // Only the metadata leader knows how many groups per node it plans, but it is at least one.
        while self.missing_groups(1).iter().any(fits) && Instant::now() < deadline {
            tokio::time::sleep(TRANSFER_RETRY_DELAY).await;
        }
    }

    /// Shortly after startup, waits for enough nodes to place the stream. The nodes of a new cluster join one by one.
    pub(crate) async fn await_nodes(&self, config: &StreamConfig) {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        while self.started_recently() && self.check_placement(config).is_err() && Instant::now() < deadline {
            tokio::time::sleep(TRANSFER_RETRY_DELAY).await;
        }
    }

    /// Checks that there are enough eligible nodes for the stream.
    pub(crate) fn check_placement(&self, config: &StreamConfig) -> Result<(), Error> {
        if self.peers.is_none() {
            Ok(())
        } else {
            self.nodes_for(config).map(drop)
        }
    }

    /// Picks the members of a new group for the stream: the eligible nodes with the fewest groups of its persistence mode,
    /// spread over zones. Nodes that may not lead come last.
    pub(super) fn nodes_for(&self, config: &StreamConfig) -> Result<BTreeSet<u64>, Error> {
        self.check_placement_cluster(config)?;
        let wanted = replica_count(config);
        let durability = durability_of(config);
        self.meta.with_members(|members| {
            let mut eligible = eligible_nodes(members, config);
            let groups = |id: &u64| {
                let same_mode = members.groups().filter(|group| group.durability == durability);
                same_mode.filter(|group| group.members.contains(id)).count()
            };
            eligible.sort_by_key(|id| (!self.may_lead(*id), groups(id), *id));
            if eligible.len() >= wanted {
                Ok(members.spread_over_zones(&eligible, wanted))
            } else {
                Err(Error::NoSuitablePeers)
            }
        })
    }

    /// Checks that the stream's placement names no other cluster.
    fn check_placement_cluster(&self, config: &StreamConfig) -> Result<(), Error> {
        let wanted = config
            .placement
            .as_ref()
            .map_or("", |placement| &*placement.cluster);
        let own = self.peers.as_ref().map_or("", |peers| peers.cluster());
        if wanted.is_empty() || wanted == own {
            Ok(())
        } else {
            Err(Error::NoSuitablePeers)
        }
    }

    /// Starts moves for misplaced streams, up to [`MAX_CONCURRENT_MOVES`].
    pub(super) async fn begin_moves(&self, attempts: &mut MoveAttempts) -> Result<(), Error> {
        let now = Instant::now();
        attempts.0.retain(|id, (deadline, number)| {
            let record = self.meta.with(|catalog| catalog.get(*id));
            if record.is_some_and(|record| record.moves.arrival_move_id >= *number) {
                *deadline = (now + MOVE_COOLDOWN).min(*deadline);
            }
            now < *deadline
        });
        let (misplaced, moving) = self.meta.with_all(|catalog, members| {
            (
                misplaced_streams(catalog, members),
                active_move_count(catalog, members, |node| self.is_online(node)),
            )
        });
        let due = misplaced
            .iter()
            .filter(|record| !attempts.0.contains_key(&record.id));
        let due: Vec<_> = due.take(MAX_CANDIDATES).cloned().collect();
        let mut free_slots = MAX_CONCURRENT_MOVES.saturating_sub(moving);
        for record in due {
            if free_slots == 0 {
                break;
            }
            attempts.0.insert(
                record.id,
                (Instant::now() + MOVE_RETRY_DELAY, record.moves.last_move_id + 1),
            );
            let to = match self.group_for_or_create(&record.config, None).await {
                // No suitable nodes remain. Leave this stream where it is, and continue with the others.
                Err(Error::NoSuitablePeers) => {
                    tracing::debug!(
                        stream = &*record.config.name,
                        "no suitable nodes for the stream: placement is unchanged"
                    );
                    continue;
                }
                to => to?,
            };
            self.change_metadata(&MetaCommand::BeginMove { id: record.id, to })
                .await?;
            free_slots -= 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::StreamPlacement;
    use crate::controller::leadership::even_leaders;
    use crate::meta::totals::{DEDICATED, GROUP_KEY};
    use crate::meta::{Moves, NodeRecord};

    /// Three nodes with one single-replica group each, and two groups on all three. The groups are numbered 16 to 20.
    fn cluster() -> Members {
        let mut members = Members::default();
        for id in 1..=3_u64 {
            members.put_node(NodeRecord {
                id,
                tags: vec![format!("az:{id}").into(), "SSD".into()],
                ..NodeRecord::default()
            });
        }
        for group_members in [vec![1], vec![2], vec![3], vec![1, 2, 3], vec![1, 2, 3]] {
            let id = members.next_group();
            let group_members = group_members.into_iter().collect();
            members.put_group(GroupRecord::new(id, Durability::Synced, group_members));
        }
        members
    }

    fn config(replicas: i32, tags: &[&str], metadata: &[(&str, &str)]) -> StreamConfig {
        StreamConfig {
            num_replicas: replicas,
            placement: (!tags.is_empty()).then(|| StreamPlacement {
                cluster: "".into(),
                tags: tags.iter().map(|tag| Box::from(*tag)).collect(),
            }),
            metadata: metadata
                .iter()
                .map(|(key, value)| (Box::from(*key), Box::from(*value)))
                .collect(),
            ..StreamConfig::default()
        }
    }

    fn catalog_of(streams: &[(u32, &StreamConfig)]) -> StreamCatalog {
        let mut catalog = StreamCatalog::default();
        for (id, (group, config)) in (1..).zip(streams) {
            catalog.insert(Arc::new(StreamRecord {
                id: StreamId(id),
                account: "A".into(),
                group: *group,
                created_ns: 0,
                config: Arc::new(StreamConfig {
                    name: format!("S{id}").into(),
                    ..(*config).clone()
                }),
                moves: Moves::default(),
            }));
        }
        catalog
    }

    fn best_group(
        members: &Members,
        catalog: &StreamCatalog,
        pending: &PendingPlacements,
        config: &StreamConfig,
        is_up: impl Fn(u64) -> bool,
    ) -> Option<u32> {
        best_groups(members, catalog, pending, config, is_up)
            .first()
            .copied()
    }

    fn misplaced_ids(catalog: &StreamCatalog, members: &Members) -> Vec<u64> {
        misplaced_streams(catalog, members)
            .iter()
            .map(|record| record.id.0)
            .collect()
    }

    #[test]
    fn group_with_the_fewest_streams_is_chosen() {
        let members = cluster();
        let one = config(1, &[], &[]);
        let three = config(3, &[], &[]);
        let catalog = catalog_of(&[(16, &one), (18, &one), (19, &three)]);
        assert_eq!(
            best_group(&members, &catalog, &PendingPlacements::default(), &one, |_| true),
            Some(17)
        );
        assert_eq!(
            best_group(&members, &catalog, &PendingPlacements::default(), &one, |id| id
                != 2),
            Some(16)
        );
        assert_eq!(
            best_group(&members, &catalog, &PendingPlacements::default(), &three, |_| {
                true
            }),
            Some(20)
        );
        assert_eq!(
            best_group(
                &members,
                &catalog,
                &PendingPlacements::default(),
                &config(5, &[], &[]),
                |_| true
            ),
            None
        );
        assert!(misplaced_ids(&catalog, &members).is_empty());
    }

    #[test]
    fn partitions_are_spread_over_the_leaders_although_new_groups_are_empty() {
        let mut members = cluster();
        members.put_node(NodeRecord {
            id: 4,
            ..NodeRecord::default()
        });
        for (id, nodes) in [(21, [1, 2, 3]), (22, [2, 3, 4]), (23, [1, 3, 4])] {
            members.put_group(GroupRecord::new(id, Durability::Synced, nodes.into()));
        }
        let leaders = even_leaders(&members);
        let mut partition = config(3, &[], &[(TOPIC_KEY, "mark")]);
        // Partition 0 is the stream S1.
        let mut streams = vec![(22, &partition)];
        streams.extend(
            [19, 20, 21]
                .repeat(20)
                .into_iter()
                .map(|group| (group, &partition)),
        );
        let catalog = catalog_of(&streams);
        let mut counts = BTreeMap::from([(leaders[&22], 1)]);
        for number in 1..12 {
            partition.name = format!("S1:{number}").into();
            let groups = best_groups(
                &members,
                &catalog,
                &PendingPlacements::default(),
                &partition,
                |_| true,
            );
            let later = LaterPartition::of(&catalog, "A", &partition).unwrap();
            *counts
                .entry(leaders[&later.pick(&groups, &leaders).unwrap()])
                .or_default() += 1;
        }
        assert_eq!(counts, [(1, 3), (2, 3), (3, 3), (4, 3)].into());
    }

    #[test]
    fn every_member_must_have_the_placement_tags() {
        let members = cluster();
        let catalog = StreamCatalog::default();
        let best = |replicas, tags: &[&str]| {
            best_group(
                &members,
                &catalog,
                &PendingPlacements::default(),
                &config(replicas, tags, &[]),
                |_| true,
            )
        };
        assert_eq!(best(1, &["az:2", "ssd"]), Some(17));
        assert_eq!(best(3, &["ssd"]), Some(19));
        assert_eq!(best(3, &["az:2"]), None);
        assert_eq!(best(1, &["az:4"]), None);
        assert_eq!(eligible_nodes(&members, &config(1, &["az:3"], &[])), [3]);
    }

    #[test]
    fn zone_pinned_stream_does_not_pin_others_in_its_group() {
        let mut members = cluster();
        members.put_zones("aaabc");
        let pinned = config(3, &["mainstem.zone:a"], &[]);
        let free = config(3, &[], &[]);
        let catalog = catalog_of(&[(19, &pinned), (19, &free), (20, &free)]);
        assert_eq!(
            misplaced_ids(&catalog, &members),
            [2],
            "group 20 moves as a whole"
        );
        assert_eq!(
            best_group(&members, &catalog, &PendingPlacements::default(), &free, |_| true),
            None
        );
        assert_eq!(
            best_group(&members, &catalog, &PendingPlacements::default(), &pinned, |_| {
                true
            }),
            Some(20)
        );
    }

    #[test]
    fn streams_in_unfitting_groups_are_misplaced() {
        let members = cluster();
        let wants_three = config(3, &[], &[]);
        let wants_two = config(1, &["az:2"], &[]);
        let catalog = catalog_of(&[(16, &wants_three), (16, &wants_two), (17, &wants_two)]);
        assert_eq!(misplaced_ids(&catalog, &members), [1, 2]);
    }

    #[test]
    fn move_without_a_source_quorum_takes_no_slot() {
        let members = cluster();
        let three = config(3, &[], &[]);
        let mut catalog = catalog_of(&[(16, &three), (17, &three)]);
        let all: Vec<_> = catalog.all().cloned().collect();
        for record in all {
            let moves = Moves {
                last_move_id: 1,
                target_group: Some(19),
                arrival_move_id: 0,
            };
            catalog.insert(Arc::new(StreamRecord {
                moves,
                ..StreamRecord::clone(&record)
            }));
        }
        assert_eq!(active_move_count(&catalog, &members, |_| true), 2);
        assert_eq!(active_move_count(&catalog, &members, |id| id != 2), 1);
    }

    #[test]
    fn dedicated_stream_gets_its_own_group() {
        let members = cluster();
        let alone = config(3, &[], &[(GROUP_KEY, DEDICATED)]);
        let other = config(3, &[], &[(GROUP_KEY, "shared")]);
        let shared = catalog_of(&[(19, &other), (19, &alone)]);
        assert_eq!(misplaced_ids(&shared, &members), [2]);
        assert_eq!(
            best_group(&members, &shared, &PendingPlacements::default(), &alone, |_| true),
            Some(20)
        );
        let apart = catalog_of(&[(19, &other), (20, &alone)]);
        assert!(misplaced_ids(&apart, &members).is_empty());
        assert_eq!(
            best_group(&members, &apart, &PendingPlacements::default(), &other, |_| true),
            Some(19)
        );
        assert_eq!(
            best_group(&members, &apart, &PendingPlacements::default(), &alone, |_| true),
            None
        );
    }
}
