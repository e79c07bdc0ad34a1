//! Stream placement: picks the group for a new stream, and moves misplaced streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::Controller;
use crate::command::StreamId;
use crate::config::StreamConfig;
use crate::error::Error;
use crate::meta::totals::is_dedicated;
use crate::meta::{GroupRecord, Members, MetaCommand, Names, Placed};
use crate::metadata::cluster::{LEADER_PATIENCE, kept};
use crate::service::HANDED_OVER;

/// Maximum concurrent stream moves.
const MOVES: usize = 4;

/// Maximum misplaced streams considered per controller pass.
const TRIES: usize = 64;

/// Delay before retrying a move that did not start or was aborted.
const AGAIN: Duration = Duration::from_secs(20);

/// Delay before a stream may move again after a successful move, so that the old group can drop its copy.
const AFTER_MOVE: Duration = Duration::from_secs(3);

/// Counts, by group, the streams that this node is still creating. Without it, all partitions of a topic would pick the same
/// group.
#[derive(Default)]
pub(crate) struct Pending(Mutex<BTreeMap<u32, i64>>);

/// Counts as a stream of its group until it is dropped.
pub(crate) struct Reservation<'a>(&'a Pending, u32);

impl Pending {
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
fn fits(members: &Members, group: &GroupRecord, config: &StreamConfig) -> bool {
    group.kept == kept(config)
        && group.replicas == replicas(config)
        && group.members.iter().all(|id| takes(members, *id, config))
}

/// Whether the node has all the stream's placement tags. As in nats-server, tags are case-insensitive.
fn takes(members: &Members, node: u64, config: &StreamConfig) -> bool {
    let Some(wanted) = config.placement.as_ref().map(|placement| &placement.tags) else {
        return true;
    };
    members.node(node).is_some_and(|node| {
        let has = |tag: &str| node.tags.iter().any(|of_node| of_node.eq_ignore_ascii_case(tag));
        wanted.iter().all(|tag| has(tag))
    })
}

/// Returns the active nodes that satisfy the stream's placement tags.
fn able(members: &Members, config: &StreamConfig) -> Vec<u64> {
    let ids = members.active().map(|node| node.id);
    ids.filter(|id| takes(members, *id, config)).collect()
}

/// Whether no other set of eligible nodes is spread better over zones.
fn is_spread(members: &Members, group: &GroupRecord, config: &StreamConfig) -> bool {
    members.zone_excess(&group.members) == 0
        || !members.can_spread_better(&group.members, &able(members, config))
}

/// Groups with streams that are placed by tags. Spreading such a group over zones could break that placement, so its streams
/// move individually instead.
pub(super) fn pinned_groups(names: &Names) -> BTreeSet<u32> {
    let has_tags = |placed: &&Arc<Placed>| {
        let placement = placed.config.placement.as_ref();
        placement.is_some_and(|placement| !placement.tags.is_empty())
    };
    let pinned = names.all().filter(has_tags);
    pinned
        .flat_map(|placed| [Some(placed.group), placed.moves.to])
        .flatten()
        .collect()
}

/// Returns the stream's configured replica count, at least 1.
pub(crate) fn replicas(config: &StreamConfig) -> usize {
    usize::try_from(config.num_replicas.max(1)).unwrap_or(1)
}

/// Picks the fitting group with the fewest offline or departing members, then with the fewest streams. A stream that wants a
/// dedicated group gets an empty one, but never the first group of its member set.
fn best(
    members: &Members,
    names: &Names,
    pending: &Pending,
    config: &StreamConfig,
    is_up: impl Fn(u64) -> bool,
) -> Option<u32> {
    let is_well = |id: &&u64| is_up(**id) && members.is_active(**id);
    let missing = |group: &GroupRecord| {
        let well = group.members.iter().filter(is_well).count();
        // Saturating: a group can briefly have an extra member during a replacement.
        group.replicas.saturating_sub(well)
    };
    let is_first = |group: &GroupRecord| {
        let mut same = members.groups();
        let first = same.find(|other| other.kept == group.kept && other.members == group.members);
        first.is_some_and(|first| first.id == group.id)
    };
    let has_room = |group: &GroupRecord| match is_dedicated(config) {
        true => names.load(group.id).streams == 0 && !is_first(group),
        false => names.load(group.id).dedicated == 0,
    };
    let fitting = members.groups().filter(|group| fits(members, group, config));
    fitting
        .filter(|group| has_room(group) && is_spread(members, group, config))
        .min_by_key(|group| {
            (
                missing(group),
                names.load(group.id).streams + pending.count(group.id),
                group.id,
            )
        })
        .map(|group| group.id)
}

/// Returns the streams whose group does not fit them and that are not moving yet. If a stream that wants a dedicated group
/// shares one, it moves and the others stay.
fn misplaced(names: &Names, members: &Members) -> Vec<Arc<Placed>> {
    let pinned = match members.all_have_zones() {
        true => pinned_groups(names),
        false => BTreeSet::new(),
    };
    let fits_in = |group: &GroupRecord, config: &StreamConfig| {
        let is_alone = names.load(group.id).streams == 1;
        fits(members, group, config)
            && (is_alone || !is_dedicated(config))
            && (!pinned.contains(&group.id) || is_spread(members, group, config))
    };
    let is_misplaced = |placed: &&Arc<Placed>| {
        let group = members.group(placed.group);
        placed.moves.to.is_none() && group.is_some_and(|group| !fits_in(group, &placed.config))
    };
    names.all().filter(is_misplaced).cloned().collect()
}

/// Counts the moves that can progress. One whose source has no quorum may never end, and must not block others.
fn under_way(names: &Names, members: &Members, is_up: impl Fn(u64) -> bool) -> usize {
    let has_majority = |group: &GroupRecord| {
        let up = group.members.iter().filter(|id| is_up(**id)).count();
        up * 2 > group.members.len()
    };
    let goes_on = |placed: &&Arc<Placed>| {
        let group = members.group(placed.group);
        group.is_some_and(|group| has_majority(group))
    };
    names.moving().filter(goes_on).count()
}

/// The metadata leader's record of recent moves: when each stream may move again, and the number of its last attempt.
#[derive(Default)]
pub(crate) struct Beginnings(BTreeMap<StreamId, (Instant, u64)>);

impl Controller {
    /// Picks an existing data group of the cluster for a new stream.
    pub(super) fn group_for(&self, config: &StreamConfig) -> Result<u32, Error> {
        let peers = self.peers.as_ref().ok_or(Error::NotAvailable)?;
        self.check_cluster(config)?;
        let is_up = |node: u64| node == peers.node_id() || peers.is_connected(node);
        self.meta
            .with_all(|names, members| best(members, names, &self.pending, config, is_up))
            .ok_or(Error::NoSuitablePeers)
    }

    /// Like [`group_for`](Self::group_for), but creates a group if none fits.
    async fn any_group_for(&self, config: &StreamConfig) -> Result<u32, Error> {
        match self.group_for(config) {
            Err(Error::NoSuitablePeers) => self.add_group_for(config).await,
            group => group,
        }
    }

    /// Picks or creates the group for a new stream, in a cluster or on a standalone node.
    pub(crate) async fn group_for_new(&self, config: &StreamConfig) -> Result<u32, Error> {
        if self.peers.is_none() {
            return Ok(self.service()?.standalone_group_for(config).await);
        }
        let until = Instant::now() + LEADER_PATIENCE;
        loop {
            match self.any_group_for(config).await {
                // Another request added a group concurrently, which may fit this stream too.
                Err(Error::NotAvailable) if Instant::now() < until => tokio::time::sleep(HANDED_OVER).await,
                group => return group,
            }
        }
    }

    /// Shortly after startup, waits for enough nodes to place the stream. The nodes of a new cluster join one by one.
    pub(crate) async fn await_nodes(&self, config: &StreamConfig) {
        let until = Instant::now() + LEADER_PATIENCE;
        while self.is_young() && self.check_placement(config).is_err() && Instant::now() < until {
            tokio::time::sleep(HANDED_OVER).await;
        }
    }

    /// Checks that there are enough eligible nodes for the stream.
    pub(crate) fn check_placement(&self, config: &StreamConfig) -> Result<(), Error> {
        match self.peers.is_none() {
            true => Ok(()),
            false => self.nodes_for(config).map(drop),
        }
    }

    /// Picks the members of a new group for the stream: the eligible nodes with the fewest groups of its persistence mode,
    /// spread over zones.
    pub(super) fn nodes_for(&self, config: &StreamConfig) -> Result<BTreeSet<u64>, Error> {
        self.check_cluster(config)?;
        let (wanted, kept) = (replicas(config), kept(config));
        self.meta.with_members(|members| {
            let mut able = able(members, config);
            let groups = |id: &u64| {
                let like_it = members.groups().filter(|group| group.kept == kept);
                like_it.filter(|group| group.members.contains(id)).count()
            };
            able.sort_by_key(|id| (groups(id), *id));
            match able.len() >= wanted {
                true => Ok(members.spread(&able, wanted)),
                false => Err(Error::NoSuitablePeers),
            }
        })
    }

    /// Checks that the stream's placement names no other cluster.
    fn check_cluster(&self, config: &StreamConfig) -> Result<(), Error> {
        let wanted = config
            .placement
            .as_ref()
            .map_or("", |placement| &*placement.cluster);
        let own = self.peers.as_ref().map_or("", |peers| peers.cluster());
        match wanted.is_empty() || wanted == own {
            true => Ok(()),
            false => Err(Error::NoSuitablePeers),
        }
    }

    /// Starts moves for misplaced streams, up to [`MAX_CONCURRENT_MOVES`].
    pub(super) async fn begin_moves(&self, begun: &mut Beginnings) -> Result<(), Error> {
        let now = Instant::now();
        begun.0.retain(|id, (until, number)| {
            let placed = self.meta.with(|names| names.get(*id));
            if placed.is_some_and(|placed| placed.moves.came_by >= *number) {
                *until = (now + AFTER_MOVE).min(*until);
            }
            now < *until
        });
        let is_up = |node: u64| {
            let peers = self.peers.as_ref();
            peers.is_none_or(|peers| node == peers.node_id() || peers.is_connected(node))
        };
        let (misplaced, moving) = self
            .meta
            .with_all(|names, members| (misplaced(names, members), under_way(names, members, is_up)));
        let due = misplaced
            .iter()
            .filter(|placed| !begun.0.contains_key(&placed.id));
        let due: Vec<_> = due.take(TRIES).cloned().collect();
        let mut room = MOVES.saturating_sub(moving);
        for placed in due {
            if room == 0 {
                break;
            }
            begun
                .0
                .insert(placed.id, (Instant::now() + AGAIN, placed.moves.begun + 1));
            let to = match self.any_group_for(&placed.config).await {
                // No suitable nodes remain. Leave this stream where it is, and continue with the others.
                Err(Error::NoSuitablePeers) => {
                    tracing::debug!(
                        stream = &*placed.config.name,
                        "no suitable nodes for the stream: placement is unchanged"
                    );
                    continue;
                }
                to => to?,
            };
            self.change_names(&MetaCommand::BeginMove { id: placed.id, to })
                .await?;
            room -= 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use mainstem_storage::Kept;

    use super::*;
    use crate::config::StreamPlacement;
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
        for of_group in [vec![1], vec![2], vec![3], vec![1, 2, 3], vec![1, 2, 3]] {
            let id = members.next_group();
            let of_group = of_group.into_iter().collect();
            members.put_group(GroupRecord::new(id, Kept::Synced, of_group));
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

    fn names(streams: &[(u32, &StreamConfig)]) -> Names {
        let mut names = Names::default();
        for (id, (group, config)) in (1..).zip(streams) {
            names.insert(Arc::new(Placed {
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
        names
    }

    fn moving(names: &Names, members: &Members) -> Vec<u64> {
        misplaced(names, members)
            .iter()
            .map(|placed| placed.id.0)
            .collect()
    }

    #[test]
    fn the_group_with_the_fewest_streams_is_taken() {
        let (members, one, three) = (cluster(), config(1, &[], &[]), config(3, &[], &[]));
        let names = names(&[(16, &one), (18, &one), (19, &three)]);
        assert_eq!(
            best(&members, &names, &Pending::default(), &one, |_| true),
            Some(17)
        );
        assert_eq!(
            best(&members, &names, &Pending::default(), &one, |id| id != 2),
            Some(16)
        );
        assert_eq!(
            best(&members, &names, &Pending::default(), &three, |_| true),
            Some(20)
        );
        assert_eq!(
            best(
                &members,
                &names,
                &Pending::default(),
                &config(5, &[], &[]),
                |_| true
            ),
            None
        );
        assert!(moving(&names, &members).is_empty());
    }

    #[test]
    fn tags_are_those_of_all_members() {
        let members = cluster();
        let names = Names::default();
        let best = |replicas, tags: &[&str]| {
            best(
                &members,
                &names,
                &Pending::default(),
                &config(replicas, tags, &[]),
                |_| true,
            )
        };
        assert_eq!(best(1, &["az:2", "ssd"]), Some(17));
        assert_eq!(best(3, &["ssd"]), Some(19));
        assert_eq!(best(3, &["az:2"]), None);
        assert_eq!(best(1, &["az:4"]), None);
        assert_eq!(able(&members, &config(1, &["az:3"], &[])), [3]);
    }

    #[test]
    fn a_stream_that_is_pinned_to_a_zone_keeps_no_other_there() {
        let mut members = cluster();
        members.put_zones("aaabc");
        let (pinned, free) = (config(3, &["mainstem.zone:a"], &[]), config(3, &[], &[]));
        let names = names(&[(19, &pinned), (19, &free), (20, &free)]);
        assert_eq!(moving(&names, &members), [2], "group 20 moves as a whole");
        assert_eq!(best(&members, &names, &Pending::default(), &free, |_| true), None);
        assert_eq!(
            best(&members, &names, &Pending::default(), &pinned, |_| true),
            Some(20)
        );
    }

    #[test]
    fn what_does_not_fit_moves() {
        let members = cluster();
        let (wants_three, wants_two) = (config(3, &[], &[]), config(1, &["az:2"], &[]));
        let names = names(&[(16, &wants_three), (16, &wants_two), (17, &wants_two)]);
        assert_eq!(moving(&names, &members), [1, 2]);
    }

    #[test]
    fn a_move_that_nobody_can_end_holds_up_no_other() {
        let (members, three) = (cluster(), config(3, &[], &[]));
        let mut names = names(&[(16, &three), (17, &three)]);
        let all: Vec<_> = names.all().cloned().collect();
        for placed in all {
            let moves = Moves {
                begun: 1,
                to: Some(19),
                came_by: 0,
            };
            names.insert(Arc::new(Placed {
                moves,
                ..Placed::clone(&placed)
            }));
        }
        assert_eq!(under_way(&names, &members, |_| true), 2);
        assert_eq!(under_way(&names, &members, |id| id != 2), 1);
    }

    #[test]
    fn a_stream_that_is_to_be_alone_is() {
        let members = cluster();
        let (alone, other) = (
            config(3, &[], &[(GROUP_KEY, DEDICATED)]),
            config(3, &[], &[(GROUP_KEY, "shared")]),
        );
        let shared = names(&[(19, &other), (19, &alone)]);
        assert_eq!(moving(&shared, &members), [2]);
        assert_eq!(
            best(&members, &shared, &Pending::default(), &alone, |_| true),
            Some(20)
        );
        let apart = names(&[(19, &other), (20, &alone)]);
        assert!(moving(&apart, &members).is_empty());
        assert_eq!(
            best(&members, &apart, &Pending::default(), &other, |_| true),
            Some(19)
        );
        assert_eq!(
            best(&members, &apart, &Pending::default(), &alone, |_| true),
            None
        );
    }
}
