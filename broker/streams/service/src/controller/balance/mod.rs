//! Which groups get other members: because a node is gone or is to leave, because there are too few of them, because one
//! node has more than another, or because too many share a zone. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::meta::{GroupRecord, Members, NodeRecord, NodeState};
use crate::peers::Led;

#[cfg(test)]
mod tests;
mod zones;

pub(super) use zones::badly_spread;

/// Groups whose members change at once because a node is to leave: each copies what it holds.
const AT_ONCE: usize = 4;

/// A change of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Members {
        group: u32,
        to: BTreeSet<u64>,
    },
    /// It holds nothing, and is of no use any more.
    Remove {
        group: u32,
    },
}

/// The cluster as it is.
pub(crate) struct View<'a> {
    pub(crate) members: &'a Members,
    /// Groups that somebody leads.
    pub(crate) led: &'a BTreeMap<u32, Led>,
    pub(crate) connected: &'a BTreeSet<u64>,
    /// Groups that hold streams.
    pub(crate) used: &'a BTreeSet<u32>,
}

impl View<'_> {
    /// What is done at once, for all groups: members that are gone are left out, and others come in their place, as far as
    /// there are any.
    pub(crate) fn repairs(&self) -> Vec<Change> {
        let mut loads = self.loads();
        let groups = self.members.groups();
        groups
            .filter_map(|group| {
                let change = self.repair(group, &loads)?;
                count(&mut loads, group, &change);
                Some(change)
            })
            .collect()
    }

    fn repair(&self, group: &GroupRecord, loads: &BTreeMap<u64, usize>) -> Option<Change> {
        let (mut to, gone): (BTreeSet<u64>, BTreeSet<u64>) =
            group.members.iter().partition(|id| self.members.is_there(**id));
        if gone.is_empty() && to.len() >= group.replicas {
            return None;
        }
        if to.is_empty() {
            // Who has it still, if somebody does. What only those had who are gone is lost: it is not made anew here.
            let voters = self.led.get(&group.id).map(|led| &led.voters);
            let left = voters.into_iter().flatten();
            to.extend(left.filter(|id| self.members.is_there(**id)));
            if to.is_empty() {
                let is_empty = !self.used.contains(&group.id);
                return is_empty.then_some(Change::Remove { group: group.id });
            }
        }
        while to.len() < group.replicas {
            let leaving = gone.iter().next().copied();
            let Some(next) = self.substitute(&to, group.replicas, leaving, loads) else {
                break;
            };
            to.insert(next);
        }
        (to != group.members).then_some(Change::Members { group: group.id, to })
    }

    /// The next group that is moved away from a node that is to be empty; `None`: none can be now.
    pub(crate) fn departure(&self) -> Option<Change> {
        if self.moving() >= AT_ONCE {
            return None;
        }
        let loads = self.loads();
        let groups = self.members.groups();
        groups.filter(|group| self.is_settled(group)).find_map(|group| {
            let is_to_go = |id: &&u64| self.members.is_there(**id) && !self.members.is_active(**id);
            let leaving = *group.members.iter().find(is_to_go)?;
            self.depart(group, leaving, self.members.state(leaving), &loads)
        })
    }

    /// How the group gets away from a node in this state; `None`: it can not now.
    fn depart(
        &self,
        group: &GroupRecord,
        leaving: u64,
        state: NodeState,
        loads: &BTreeMap<u64, usize>,
    ) -> Option<Change> {
        let is_single = group.members.len() == 1;
        let is_used = self.used.contains(&group.id);
        if is_single && !is_used {
            return Some(Change::Remove { group: group.id });
        }
        let mut to = group.members.clone();
        match self.substitute(&group.members, group.replicas, Some(leaving), loads) {
            Some(next) => drop(to.insert(next)),
            // Better fewer replicas than one on a node that is to be switched off.
            None if !is_single && state == NodeState::Leaving => {}
            // It is made again when there are nodes enough for it.
            None if !is_used => return Some(Change::Remove { group: group.id }),
            None => return None,
        }
        to.remove(&leaving);
        Some(Change::Members { group: group.id, to })
    }

    /// Groups that do not get away from a node in this state, as things are: no other node can take them, or the one that is to
    /// can not be reached.
    pub(crate) fn stuck_on(&self, node: u64, state: NodeState) -> BTreeSet<u32> {
        let loads = self.loads();
        let is_stuck = |group: &&Arc<GroupRecord>| {
            if group.members.contains(&node) {
                return self.depart(group, node, state, &loads).is_none();
            }
            let Some(led) = self.led.get(&group.id) else {
                return false;
            };
            let is_missing = |id: &u64| !self.connected.contains(id) && !led.voters.contains(id);
            led.voters.contains(&node) && group.members.iter().any(is_missing)
        };
        let stuck = self.members.groups().filter(is_stuck);
        stuck.map(|group| group.id).collect()
    }

    /// The next move that evens out how many groups nodes have; `None`: they are even. Nothing while groups are moving.
    pub(crate) fn evening(&self) -> Option<Change> {
        if self.moving() > 0 {
            return None;
        }
        let loads = self.loads();
        let able = || {
            let able = self.members.active().map(|node| node.id);
            able.filter(|id| self.connected.contains(id))
        };
        let load = |id: &u64| loads.get(id).copied().unwrap_or(0);
        let mut full: Vec<u64> = able().collect();
        full.sort_by_key(|id| (Reverse(load(id)), *id));
        let mut empty = full.clone();
        empty.sort_by_key(|id| (load(id), *id));
        for from in &full {
            for to in empty.iter().take_while(|to| load(to) + 2 <= load(from)) {
                let fits = |group: &&Arc<GroupRecord>| {
                    let members = &group.members;
                    group.replicas > 1
                        && members.contains(from)
                        && !members.contains(to)
                        && self.keeps_spread(group, *from, *to)
                        && self.is_settled(group)
                };
                if let Some(group) = self.members.groups().find(fits) {
                    return Some(Change::Members {
                        group: group.id,
                        to: exchanged(group, *from, *to),
                    });
                }
            }
        }
        None
    }

    /// The group without a node, another one in its place; `None`: there is no other in a suitable zone.
    pub(crate) fn remap(&self, group: &GroupRecord, leaving: u64) -> Option<Change> {
        let next = self.substitute(&group.members, group.replicas, Some(leaving), &self.loads())?;
        let to = exchanged(group, leaving, next);
        self.keeps_spread(group, leaving, next)
            .then_some(Change::Members { group: group.id, to })
    }

    /// Groups that somebody leads, and that are not as they should be.
    pub(crate) fn moving(&self) -> usize {
        let is_led = |group: &&Arc<GroupRecord>| self.led.contains_key(&group.id);
        let groups = self.members.groups().filter(is_led);
        groups.filter(|group| !self.is_settled(group)).count()
    }

    /// The group is led, and as its record says.
    fn is_settled(&self, group: &GroupRecord) -> bool {
        self.led
            .get(&group.id)
            .is_some_and(|led| led.is_settled && led.voters == group.members && led.learners.is_empty())
    }

    /// Groups that a node has, or is to have, as its record or whoever leads says.
    pub(crate) fn replicas_on(&self, node: u64) -> usize {
        let groups = self.members.groups();
        let has = |group: &&Arc<GroupRecord>| {
            let led = self.led.get(&group.id);
            group.members.contains(&node)
                || led.is_some_and(|led| led.voters.contains(&node) || led.learners.contains(&node))
        };
        groups.filter(has).count()
    }

    /// The node that takes a replica: one whose zone has room, then the most similar to the leaving node (by name and address, then
    /// by tags), then the least loaded.
    fn substitute(
        &self,
        members: &BTreeSet<u64>,
        replicas: usize,
        leaving: Option<u64>,
        loads: &BTreeMap<u64, usize>,
    ) -> Option<u64> {
        let staying: BTreeSet<u64> = members
            .iter()
            .copied()
            .filter(|id| Some(*id) != leaving)
            .collect();
        let leaving = leaving.and_then(|id| self.members.node(id));
        let able = self
            .members
            .active()
            .filter(|node| self.connected.contains(&node.id) && !members.contains(&node.id));
        let rank = |node: &&Arc<NodeRecord>| {
            let is_heir = leaving
                .is_some_and(|leaving| (&leaving.name, &leaving.address) == (&node.name, &node.address));
            let tags = leaving.map_or(0, |leaving| {
                leaving.tags.iter().filter(|tag| node.tags.contains(tag)).count()
            });
            let load = loads.get(&node.id).copied().unwrap_or(0);
            let is_full = self.members.is_zone_full(node.id, &staying, replicas);
            (is_full, Reverse(is_heir), Reverse(tags), load, node.id)
        };
        able.min_by_key(rank).map(|node| node.id)
    }

    /// How many groups each node has. Groups of one node count where they hold something: each node has some of its own.
    fn loads(&self) -> BTreeMap<u64, usize> {
        let mut loads = BTreeMap::new();
        let counted = |group: &&Arc<GroupRecord>| group.replicas > 1 || self.used.contains(&group.id);
        for group in self.members.groups().filter(counted) {
            for id in &group.members {
                *loads.entry(*id).or_default() += 1;
            }
        }
        loads
    }
}

/// The group's members with `to` in place of `from`.
fn exchanged(group: &GroupRecord, from: u64, to: u64) -> BTreeSet<u64> {
    let staying = group.members.iter().copied().filter(|id| *id != from);
    staying.chain([to]).collect()
}

/// Counts what changes, so that what comes next goes elsewhere.
fn count(loads: &mut BTreeMap<u64, usize>, group: &GroupRecord, change: &Change) {
    if let Change::Members { to, .. } = change {
        for id in to.difference(&group.members) {
            *loads.entry(*id).or_default() += 1;
        }
    }
}
