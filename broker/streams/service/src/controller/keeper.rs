//! Replica reassignment by the metadata leader: moves groups off departing nodes, and repairs under-replicated ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mainstem_storage::Kept;

use super::Controller;
use super::balance::{Change, View, badly_spread};
use super::placement::pinned_groups;
use crate::error::Error;
use crate::meta::{GroupRecord, Members, MetaCommand, NodeRecord, NodeState};
use crate::peers::{Answered, Led, Question};

/// Timeout for a node's report on the groups it leads.
const ANSWER: Duration = Duration::from_secs(2);

/// The cluster state collected from all nodes.
pub(crate) struct Seen {
    pub(crate) led: BTreeMap<u32, Led>,
    pub(crate) connected: BTreeSet<u64>,
    pub(crate) used: BTreeSet<u32>,
}

impl Seen {
    pub(super) fn view<'a>(&'a self, members: &'a Members) -> View<'a> {
        View {
            members,
            led: &self.led,
            connected: &self.connected,
            used: &self.used,
        }
    }
}

impl Controller {
    /// Reassigns replicas where needed. Returns whether any reassignment was started.
    pub(super) async fn look_after_members(&self) -> Result<bool, Error> {
        if !self.is_unsettled() {
            return Ok(false);
        }
        let seen = self.look_around().await;
        let changes = self.meta.with_members(|members| {
            let view = seen.view(members);
            let mut changes = view.repairs();
            if changes.is_empty() {
                changes.extend(view.departure());
            }
            changes
        });
        let is_changing = !changes.is_empty();
        for change in changes {
            self.take_change(change).await?;
        }
        if !is_changing {
            self.let_go(&seen).await?;
        }
        Ok(is_changing)
    }

    /// Starts the next moves that spread groups over zones. Sends nothing if they are spread as well as they can be.
    pub(super) async fn spread_over_zones(&self) -> Result<(), Error> {
        let due = || {
            self.meta.with_all(|names, members| {
                let groups = badly_spread(members, |group| names.load(group).streams > 0);
                match groups.is_empty() {
                    true => groups,
                    false => &groups - &pinned_groups(names),
                }
            })
        };
        if due().is_empty() {
            return Ok(());
        }
        let seen = self.look_around().await;
        let groups = due();
        let changes = self
            .meta
            .with_members(|members| seen.view(members).spreading(&groups));
        for change in changes {
            self.take_change(change).await?;
        }
        Ok(())
    }

    /// Removes each unreachable node whose name and address now belong to a connected one. Its data directory was lost or
    /// quarantined.
    pub(super) async fn replace_nodes(&self) -> Result<(), Error> {
        let Some(peers) = &self.peers else { return Ok(()) };
        let is_connected = |id: u64| id == peers.node_id() || peers.is_connected(id);
        let replaced: Vec<(u64, u64)> = self.meta.with_members(|members| {
            let missing = members.nodes().filter(|node| !is_connected(node.id));
            missing
                .filter_map(|old| {
                    let is_heir = |new: &&Arc<NodeRecord>| {
                        is_connected(new.id) && (&new.name, &new.address) == (&old.name, &old.address)
                    };
                    Some((old.id, members.active().find(is_heir)?.id))
                })
                .collect()
        });
        for (old, new) in replaced {
            for stream in self.only_on(old) {
                tracing::error!(
                    node = old,
                    stream,
                    "stream is unavailable: its only replica was on a lost node"
                );
            }
            tracing::warn!(
                old,
                new,
                "a node rejoined with a new node ID: removing its old ID"
            );
            let state = NodeState::Gone;
            self.change_names(&MetaCommand::SetState { node: old, state })
                .await?;
        }
        Ok(())
    }

    /// Describes the streams whose only replica is on `node`.
    fn only_on(&self, node: u64) -> Vec<String> {
        let groups: BTreeSet<u32> = self.meta.with_members(|members| {
            let alone = members.groups().filter(|group| group.members == [node].into());
            alone.map(|group| group.id).collect()
        });
        self.meta.with(|names| {
            let held = names.all().filter(|placed| groups.contains(&placed.group));
            held.map(|placed| format!("{} of account {}", placed.config.name, placed.account))
                .collect()
        })
    }

    /// Whether a node is departing, or a group lacks members.
    fn is_unsettled(&self) -> bool {
        self.meta.with_members(|members| {
            let is_short = |group: &GroupRecord| {
                group.members.len() < group.replicas || !group.members.iter().all(|id| members.is_there(*id))
            };
            members.nodes().any(|node| !members.is_active(node.id))
                || members.groups().any(|group| is_short(group))
        })
    }

    /// Asks all connected nodes for the membership of the groups they lead.
    pub(super) async fn look_around(&self) -> Seen {
        let mut seen = Seen {
            led: self.led().into_iter().map(|led| (led.group, led)).collect(),
            connected: BTreeSet::from([self.node_id()]),
            used: self.used_groups(),
        };
        let Some(peers) = &self.peers else { return seen };
        let others: Vec<u64> = self.nodes().into_keys().collect();
        let others = others.into_iter().filter(|id| peers.is_connected(*id));
        let asked = others.map(|id| {
            let asked = peers.ask_within::<Vec<Led>>(id, &Question::Led, ANSWER);
            async move { (id, asked.await) }
        });
        for (id, answered) in futures_util::future::join_all(asked).await {
            seen.connected.insert(id);
            if let Answered::Done(led) = answered {
                seen.led.extend(led.into_iter().map(|led| (led.group, led)));
            }
        }
        seen
    }

    /// Asks all connected nodes which groups they lead, and caches the leaders of groups without a local replica.
    pub(super) async fn look_for_leaders(&self) {
        let is_elsewhere = |group: u32| self.lanes.get(group).is_none();
        let Some(peers) = &self.peers else { return };
        if !self.lanes.known().into_iter().any(is_elsewhere) {
            return;
        }
        let others: Vec<u64> = self.nodes().into_keys().collect();
        let others = others.into_iter().filter(|id| peers.is_connected(*id));
        let asked = others.map(|id| {
            let asked = peers.ask_within::<Vec<Led>>(id, &Question::Led, ANSWER);
            async move {
                if let Answered::Done(led) = asked.await {
                    let led = led.iter().filter(|led| is_elsewhere(led.group));
                    led.for_each(|led| peers.note_leader(led.group, id, led.term));
                }
            }
        });
        futures_util::future::join_all(asked).await;
    }

    /// Returns the groups that hold streams, or are the target of a move or restore.
    fn used_groups(&self) -> BTreeSet<u32> {
        self.meta.with(|names| {
            let groups = names
                .all()
                .flat_map(|placed| [Some(placed.group), placed.moves.to]);
            let staged = names.staged().map(|staged| staged.placed.group);
            groups.flatten().chain(staged).collect()
        })
    }

    /// Reports on the groups that this node leads.
    pub(crate) fn led(&self) -> Vec<Led> {
        let lanes = self.lanes.all();
        let leading = lanes.iter().filter(|lane| lane.leads());
        leading
            .map(|lane| {
                let members = lane.group.members();
                Led {
                    group: lane.number(),
                    term: lane.way.term(),
                    is_settled: members.is_committed && !members.is_changing,
                    voters: members.voters,
                    learners: members.learners,
                }
            })
            .collect()
    }

    pub(super) async fn take_change(&self, change: Change) -> Result<(), Error> {
        let command = match change {
            Change::Remove { group } => MetaCommand::RemoveGroup { group },
            Change::Members { group, to } => {
                let from = self.meta.with_members(|members| members.group(group).cloned());
                let Some(from) = from else { return Ok(()) };
                tracing::info!(group, ?to, "reassigning the group's replicas");
                MetaCommand::ChangeGroup {
                    from: GroupRecord::clone(&from),
                    to: GroupRecord {
                        founders: founders(&from, &to),
                        members: to,
                        ..GroupRecord::clone(&from)
                    },
                }
            }
        };
        self.change_names(&command).await.map(drop)
    }

    /// Removes leaving nodes that have no replicas left. One that the metadata quorum depends on stays until it is replaced.
    async fn let_go(&self, seen: &Seen) -> Result<(), Error> {
        let names = self.meta_group.members();
        if !names.is_committed || names.is_changing {
            return Ok(());
        }
        let is_needed = |id: &u64| names.voters.len() <= 2 && names.voters.contains(id);
        let empty: Vec<(u64, Box<str>)> = self.meta.with_members(|members| {
            let view = seen.view(members);
            // A leaderless group cannot report its members, which may still include the node.
            let is_lost = |group: &GroupRecord| !group.members.iter().any(|id| members.is_there(*id));
            let mut silent = members.groups().filter(|group| !seen.led.contains_key(&group.id));
            if silent.any(|group| !is_lost(group)) {
                return Vec::new();
            }
            let leaving = members
                .nodes()
                .filter(|node| members.state(node.id) == NodeState::Leaving);
            leaving
                .filter(|node| view.replicas_on(node.id) == 0 && !is_needed(&node.id))
                .map(|node| (node.id, node.name.clone()))
                .collect()
        });
        for (node, name) in empty {
            let state = NodeState::Gone;
            self.change_names(&MetaCommand::SetState { node, state }).await?;
            tracing::info!(node, %name, "the node has left the cluster");
        }
        Ok(())
    }
}

/// Returns the nodes that may bootstrap the group once its members are `to`. A returning member is excluded: it has discarded
/// its replica, and would bootstrap a second instance. A memory group's leader maintains its founders itself.
fn founders(from: &GroupRecord, to: &BTreeSet<u64>) -> BTreeSet<u64> {
    let comes_back = |id: &u64| to.contains(id) && !from.members.contains(id);
    let may_begin = |id: &&u64| from.kept == Kept::Memory || !comes_back(id);
    from.founders.iter().filter(may_begin).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_comes_back_does_not_begin_the_group_again() {
        let new = GroupRecord::new(16, Kept::Synced, [1].into());
        let gone = GroupRecord {
            founders: founders(&new, &[2].into()),
            members: [2].into(),
            ..new
        };
        assert_eq!(gone.founders, [1].into(), "it may not have begun yet");
        assert_eq!(founders(&gone, &[1].into()), [].into());
    }
}
