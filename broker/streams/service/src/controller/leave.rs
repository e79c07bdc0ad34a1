//! Graceful shutdown: waits until every group can keep its quorum without this node.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstem_raft::Group;

use super::Controller;

const LOOK: Duration = Duration::from_millis(100);

impl Controller {
    /// Waits until every group in which this node votes has a quorum without it, ignoring groups too small ever to have one. A
    /// voter counts if it is connected and, where this node leads, caught up. Callers need a timeout, since nodes may be down
    /// permanently.
    pub async fn can_do_without(&self) {
        let Ok(service) = self.service() else { return };
        let mut told = false;
        loop {
            let waiting: Vec<u32> = service
                .groups_here()
                .iter()
                .filter(|group| self.is_needed(group))
                .map(|group| group.id().0)
                .collect();
            if waiting.is_empty() {
                return;
            }
            if !std::mem::replace(&mut told, true) {
                tracing::warn!(groups = ?waiting, "groups would lose quorum without this node: waiting for other nodes");
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Whether the group would lose its quorum without this node.
    fn is_needed(&self, group: &Group) -> bool {
        let Some(reach) = self.reach(group) else {
            return false;
        };
        // Only the leader knows which voters are caught up.
        let leads = group.is_leader();
        let is_able = |id: u64| (reach.is_connected)(id) && (!leads || (reach.is_near)(id));
        stands_still(&group.members().voters, reach.own, is_able)
    }
}

fn stands_still(voters: &BTreeSet<u64>, own: u64, is_able: impl Fn(u64) -> bool) -> bool {
    let quorum = voters.len() / 2 + 1;
    let others = || voters.iter().filter(|id| **id != own);
    voters.contains(&own)
        && others().count() >= quorum
        && others().filter(|id| is_able(**id)).count() < quorum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_waits_for_those_that_can_make_a_quorum() {
        let three = [1, 2, 3].into();
        assert!(!stands_still(&three, 1, |_| true));
        assert!(stands_still(&three, 1, |id| id == 2));
        assert!(!stands_still(&three, 4, |_| false), "it is no voter");
        let five = [1, 2, 3, 4, 5].into();
        assert!(!stands_still(&five, 1, |id| id < 5));
        assert!(stands_still(&five, 1, |id| id < 4));
    }

    #[test]
    fn it_does_not_wait_for_what_can_not_be() {
        assert!(!stands_still(&[1].into(), 1, |_| false));
        assert!(!stands_still(&[1, 2].into(), 1, |_| true));
    }
}
