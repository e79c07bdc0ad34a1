//! Graceful shutdown: waits until every group can keep its quorum without this node.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstem_raft::Group;

use super::Controller;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Controller {
    /// Waits until every group in which this node votes has a quorum without it, ignoring groups too small ever to have one. A
    /// voter counts if it is connected and, where this node leads, caught up. Callers need a timeout, since nodes may be down
    /// permanently.
    pub async fn wait_until_safe_to_stop(&self) {
        let Ok(service) = self.service() else { return };
        let mut has_warned = false;
        loop {
            let waiting: Vec<u32> = service
                .local_groups()
                .iter()
                .filter(|group| self.is_needed_for_quorum(group))
                .map(|group| group.id().0)
                .collect();
            if waiting.is_empty() {
                return;
            }
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(groups = ?waiting, "groups would lose quorum without this node: waiting for other nodes");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the group would lose its quorum without this node.
    fn is_needed_for_quorum(&self, group: &Group) -> bool {
        let Some(reach) = self.member_health(group) else {
            return false;
        };
        // Only the leader knows which voters are caught up.
        let leads = group.is_leader();
        let is_available = |id: u64| (reach.is_connected)(id) && (!leads || (reach.is_caught_up)(id));
        would_lose_quorum(&group.members().voters, reach.own_id, is_available)
    }
}

fn would_lose_quorum(voters: &BTreeSet<u64>, own: u64, is_available: impl Fn(u64) -> bool) -> bool {
    let quorum = voters.len() / 2 + 1;
    let others = || voters.iter().filter(|id| **id != own);
    voters.contains(&own)
        && others().count() >= quorum
        && others().filter(|id| is_available(**id)).count() < quorum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_needed_until_the_others_form_a_quorum() {
        let three = [1, 2, 3].into();
        assert!(!would_lose_quorum(&three, 1, |_| true));
        assert!(would_lose_quorum(&three, 1, |id| id == 2));
        assert!(!would_lose_quorum(&three, 4, |_| false), "it is no voter");
        let five = [1, 2, 3, 4, 5].into();
        assert!(!would_lose_quorum(&five, 1, |id| id < 5));
        assert!(would_lose_quorum(&five, 1, |id| id < 4));
    }

    #[test]
    fn groups_of_one_or_two_are_not_waited_for() {
        assert!(!would_lose_quorum(&[1].into(), 1, |_| false));
        assert!(!would_lose_quorum(&[1, 2].into(), 1, |_| true));
    }
}
