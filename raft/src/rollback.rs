//! Finding out that a node's folder was rolled back to an earlier moment, or lost the end of its logs: it has forgotten what it
//! acknowledged and whom it voted for, and must not take part with the rest.
//!
//! Whoever leads a group knows what each follower has acknowledged. So a node that starts asks the others what they lead,
//! before any group of its own takes part: who takes entries from a leader makes it forget what it knew. A leader's word counts
//! only where this node has never followed a newer one, which may have replaced the end of its log. What was acknowledged is
//! on the disk, whatever a crash takes; but for groups that are not synced, of which nothing is said.
//!
//! Nobody may know: there is no leader, or it is a new one, which has not heard of the node. Then it takes part with what it
//! has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use mainstem_storage::{GroupId, Kept, Note, StorageError};
use mainstem_transport::CallError;
use openraft::async_runtime::watch::WatchReceiver;

use crate::codec::{CUT, Malformed, get_bool, get_optional, get_vote, put_optional, put_vote};
use crate::error::StartError;
use crate::groups::Groups;
use crate::log_store::GroupLog;
use crate::network::Network;
use crate::role;
use crate::shared::Shared;
use crate::snapshot;
use crate::types::{LogId, NodeId, Vote};
use crate::wire::{Ask, Part};

/// Time between two tries to ask a node that is not connected yet.
const PAUSE: Duration = Duration::from_millis(5);

/// What a leader says of one of its groups to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Led {
    pub group: GroupId,
    pub vote: Vote,
    /// A majority answered it lately: it can commit something.
    pub is_well: bool,
    /// The last entry that the other node has acknowledged, if it was heard of since this one leads.
    pub acknowledged: Option<LogId>,
}

impl Part for Led {
    fn put(&self, buffer: &mut BytesMut) {
        buffer.put_u32_le(self.group.0);
        put_vote(buffer, &self.vote);
        buffer.put_u8(u8::from(self.is_well));
        put_optional(buffer, self.acknowledged.as_ref());
    }

    fn get(from: &mut &[u8]) -> Result<Led, Malformed> {
        Ok(Led {
            group: GroupId(from.try_get_u32_le().map_err(|_| CUT)?),
            vote: get_vote(from)?,
            is_well: get_bool(from)?,
            acknowledged: get_optional(from)?,
        })
    }
}

impl Led {
    /// The other node has less than it acknowledged, by what it voted last and the last entry of its log.
    fn is_rolled_back(&self, voted: Option<Vote>, last: Option<LogId>) -> bool {
        let (Some(voted), Some(last), Some(acknowledged)) = (voted, last, self.acknowledged) else {
            // A replica that has nothing may have come back to its group just now, which some old leader does not know.
            return false;
        };
        self.vote.leader_id >= voted.leader_id && last < acknowledged
    }
}

/// What this node says to another one of the groups that it leads.
pub fn say(network: &Network, to: NodeId) -> Vec<Led> {
    let members = network.members();
    let synced = members
        .iter()
        .filter(|(_, member)| member.log.kept() == Kept::Synced);
    let led = synced.filter_map(|(group, member)| {
        let is_well = role::look(&member.raft, &member.shared).0.leads;
        let metrics = member.raft.metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        // The vote that it leads by may still be on its way to the disk.
        let is_own = metrics.vote.leader_id.node_id == metrics.id;
        is_own.then(|| Led {
            group: *group,
            vote: metrics.vote,
            is_well,
            acknowledged: replication.get(&to).copied().flatten(),
        })
    });
    led.collect()
}

/// Whom a node voted for last in a group, and the last entry of its log.
type Remembered = (Option<Vote>, Option<LogId>);

impl Groups {
    /// Asks these nodes what this one had acknowledged to them, and looks whether it is there. To be called before any group is
    /// opened. Waits no longer than `patience` for them. Gives who leads which groups, and can commit something, as far as they
    /// say.
    ///
    /// # Errors
    /// [`StartError::RolledBack`].
    pub async fn look_back(
        &self,
        others: &BTreeSet<NodeId>,
        patience: Duration,
    ) -> Result<BTreeMap<GroupId, NodeId>, StartError> {
        let Some(network) = &self.network else {
            return Ok(BTreeMap::new());
        };
        let asked = others
            .iter()
            .map(|id| tokio::time::timeout(patience, ask(network, *id, patience)));
        let answers = futures_util::future::join_all(asked).await;
        let mut all: Vec<Led> = answers.into_iter().flatten().flatten().collect();
        for led in &all {
            self.compare(led)?;
        }
        // Of two that think that they lead, the newer one does.
        all.sort_by_key(|led| led.vote.leader_id);
        Ok(all
            .iter()
            .filter(|led| led.is_well)
            .map(|led| (led.group, led.vote.leader_id.node_id))
            .collect())
    }

    fn compare(&self, led: &Led) -> Result<(), StartError> {
        let Some(acknowledged) = led.acknowledged.filter(|_| !self.is_read_only()) else {
            return Ok(());
        };
        match self.remembered(led.group) {
            Ok(Some((voted, last))) if led.is_rolled_back(voted, last) => Err(StartError::RolledBack {
                group: led.group.0,
                acknowledged: acknowledged.index,
                last: last.map_or(0, |last| last.index),
            }),
            Ok(_) => Ok(()),
            Err(error) => {
                // Opening the group says the same, and what follows from it.
                tracing::debug!(group = led.group.0, %error, "cannot check the log against the leader for a rollback");
                Ok(())
            }
        }
    }

    /// Whom this node voted for last in a group that is not open, and the last entry that its log will have then. `None`: the
    /// replica was being removed, which opening the group ends.
    fn remembered(&self, group: GroupId) -> Result<Option<Remembered>, StorageError> {
        if self.log.note(group, Note::Leaving)?.is_some() {
            return Ok(None);
        }
        let shared = Arc::new(Shared::new(group));
        let log = GroupLog::open(self.log.clone(), group, Kept::Synced, shared)?;
        // A log that was cut to install a snapshot is no shorter one: the snapshot is on the disk.
        let installed = snapshot::interrupted(&*self.log, &*self.state, group)?;
        Ok(Some((log.vote(), log.last()?.max(installed))))
    }
}

/// Asks until the node is connected and answers. One that does not understand the question says nothing.
async fn ask(network: &Network, node: NodeId, patience: Duration) -> Vec<Led> {
    loop {
        match network.ask(node, &Ask::Led, patience).await {
            Ok(answer) => return answer.unwrap_or_default(),
            Err(CallError::Unreachable | CallError::Lost) => tokio::time::sleep(PAUSE).await,
            Err(_) => return Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaderId;

    fn entry(term: u64, index: u64) -> Option<LogId> {
        Some(LogId::new(LeaderId { term, node_id: 1 }, index))
    }

    fn led(term: u64, acknowledged: Option<LogId>) -> Led {
        Led {
            group: GroupId(7),
            vote: Vote::new(term, 1),
            is_well: true,
            acknowledged,
        }
    }

    #[test]
    fn less_than_was_acknowledged_is_an_older_folder() {
        let voted = Some(Vote::new(3, 1));
        let knows = led(3, entry(3, 9));
        assert!(knows.is_rolled_back(voted, entry(3, 8)));
        assert!(!knows.is_rolled_back(voted, entry(3, 9)));
        assert!(!knows.is_rolled_back(voted, entry(3, 10)));
        // It is of an older leader, however long it is.
        assert!(knows.is_rolled_back(Some(Vote::new(2, 2)), entry(2, 20)));
    }

    #[test]
    fn who_followed_a_newer_leader_may_have_less() {
        let knows = led(3, entry(3, 9));
        assert!(!knows.is_rolled_back(Some(Vote::new(4, 1)), entry(3, 5)));
        // Of two leaders of one term the node with the higher number is the newer one.
        assert!(!knows.is_rolled_back(Some(Vote::new(3, 2)), entry(3, 5)));
    }

    #[test]
    fn who_has_nothing_or_was_not_heard_of_is_not_suspected() {
        let voted = Some(Vote::new(3, 1));
        assert!(!led(3, None).is_rolled_back(voted, entry(3, 1)));
        assert!(!led(3, entry(3, 9)).is_rolled_back(voted, None));
        assert!(!led(3, entry(3, 9)).is_rolled_back(None, entry(3, 1)));
    }
}
