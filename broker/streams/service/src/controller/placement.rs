//! Which group a stream belongs to, and which streams are in one where they do not.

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

/// Streams that move at once at most.
const MOVES: usize = 4;

/// Streams that are looked at for that at once.
const TRIES: usize = 64;

/// How long a stream is left alone whose move did not begin, or was given up.
const AGAIN: Duration = Duration::from_secs(20);

/// The same after a successful move: long enough for the old group to drop its copy.
const AFTER_MOVE: Duration = Duration::from_secs(3);

/// The groups of streams that this node is creating. Without them, the partitions of a topic would all pick the same group.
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

/// The group may hold a stream of this configuration, as far as its members go.
fn fits(members: &Members, group: &GroupRecord, config: &StreamConfig) -> bool {
    group.kept == kept(config)
        && group.replicas == replicas(config)
        && group.members.iter().all(|id| takes(members, *id, config))
}

/// The node may hold a replica of a stream of this configuration. Tags are compared as nats-server does, without regard to
/// capitals.
fn takes(members: &Members, node: u64, config: &StreamConfig) -> bool {
    let Some(wanted) = config.placement.as_ref().map(|placement| &placement.tags) else {
        return true;
    };
    members.node(node).is_some_and(|node| {
        let has = |tag: &str| node.tags.iter().any(|of_node| of_node.eq_ignore_ascii_case(tag));
        wanted.iter().all(|tag| has(tag))
    })
}

/// Nodes that may hold a stream of this configuration.
fn able(members: &Members, config: &StreamConfig) -> Vec<u64> {
    let ids = members.active().map(|node| node.id);
    ids.filter(|id| takes(members, *id, config)).collect()
}

/// No other nodes that may hold the stream are spread better over zones.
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

/// Replicas that a stream wants.
pub(crate) fn replicas(config: &StreamConfig) -> usize {
    usize::try_from(config.num_replicas.max(1)).unwrap_or(1)
}

/// The fitting group with the fewest streams, of those that most members of are up and stay. A stream that is to be alone
/// takes an empty one, which is not the only one of its members.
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
        // It may have one more for a while, when another one takes its place.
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

/// Streams in groups that do not fit them, and do not move yet. Where one is to be alone and is not, it goes and the others
/// stay.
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

/// Moves that go on. Where a stream's group has no majority, its move may never end: that keeps no other stream where it is.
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

/// Moves of streams as whoever leads the group of names looks after them: when each stream may move again, and the
/// number of its last attempt.
#[derive(Default)]
pub(crate) struct Beginnings(BTreeMap<StreamId, (Instant, u64)>);

impl Controller {
    /// The cluster's data group that a new stream belongs to.
    pub(super) fn group_for(&self, config: &StreamConfig) -> Result<u32, Error> {
        let peers = self.peers.as_ref().ok_or(Error::NotAvailable)?;
        self.check_cluster(config)?;
        let is_up = |node: u64| node == peers.node_id() || peers.is_connected(node);
        self.meta
            .with_all(|names, members| best(members, names, &self.pending, config, is_up))
            .ok_or(Error::NoSuitablePeers)
    }

    /// The same, or a group that is added for it.
    async fn any_group_for(&self, config: &StreamConfig) -> Result<u32, Error> {
        match self.group_for(config) {
            Err(Error::NoSuitablePeers) => self.add_group_for(config).await,
            group => group,
        }
    }

    /// The group of a stream that is created now.
    pub(crate) async fn group_for_new(&self, config: &StreamConfig) -> Result<u32, Error> {
        if self.peers.is_none() {
            return Ok(self.service()?.standalone_group_for(config).await);
        }
        let until = Instant::now() + LEADER_PATIENCE;
        loop {
            match self.any_group_for(config).await {
                // Somebody else added a group meanwhile, which may be good for this stream as well.
                Err(Error::NotAvailable) if Instant::now() < until => tokio::time::sleep(HANDED_OVER).await,
                group => return group,
            }
        }
    }

    /// When a cluster begins, its nodes become members one after the other. While this one is new, who creates
    /// or changes a stream for which there are not enough waits for others.
    pub(crate) async fn await_nodes(&self, config: &StreamConfig) {
        let until = Instant::now() + LEADER_PATIENCE;
        while self.is_young() && self.check_placement(config).is_err() && Instant::now() < until {
            tokio::time::sleep(HANDED_OVER).await;
        }
    }

    /// Some group holds streams of this configuration, or one can be added.
    pub(crate) fn check_placement(&self, config: &StreamConfig) -> Result<(), Error> {
        match self.peers.is_none() {
            true => Ok(()),
            false => self.nodes_for(config).map(drop),
        }
    }

    /// Nodes for a group of its own for a stream of this configuration: those with the fewest groups like it, across zones.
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

    /// There is one cluster, and that is the one that is wanted.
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

    /// Has streams move that are in groups that do not fit them, a few at a time.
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
                // The nodes that it wants are gone: it stays, and others move.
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

    /// Three nodes, each with a group of its own, and two groups of all; the groups have the numbers 16 to 20.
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
