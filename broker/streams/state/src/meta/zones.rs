//! Spreads replicas over availability zones. Pure functions.

use std::collections::{BTreeMap, BTreeSet};

use super::{Members, NodeRecord};

/// Prefix of the node tag that names the node's zone.
pub const ZONE_TAG: &str = "mainstem.zone:";

/// Maximum replicas of a group that one zone should hold.
fn zone_limit(replicas: usize) -> usize {
    (replicas.saturating_sub(1) / 2).max(1)
}

impl NodeRecord {
    pub fn zone(&self) -> Option<&str> {
        self.tags.iter().find_map(|tag| tag.strip_prefix(ZONE_TAG))
    }
}

impl Members {
    pub fn zone(&self, node: u64) -> Option<&str> {
        self.node(node)?.zone()
    }

    /// Whether every active node has a zone. Only then are replicas moved to balance zones, so that none move during the rolling
    /// restart that assigns zones.
    pub fn all_have_zones(&self) -> bool {
        self.active().all(|node| node.zone().is_some())
    }

    fn zone_sizes(&self, nodes: impl IntoIterator<Item = u64>) -> BTreeMap<&str, usize> {
        let mut sizes = BTreeMap::new();
        for zone in nodes.into_iter().filter_map(|node| self.zone(node)) {
            *sizes.entry(zone).or_default() += 1;
        }
        sizes
    }

    /// Number of a group's replicas that exceed their zone's limit. A node without a zone shares it with no other.
    pub fn zone_excess(&self, group: &BTreeSet<u64>) -> usize {
        let sizes = self.zone_sizes(group.iter().copied()).into_values();
        sizes
            .map(|size| size.saturating_sub(zone_limit(group.len())))
            .sum()
    }

    /// Whether `node` would exceed its zone's limit beside `others`, in a group of `replicas`.
    pub fn is_zone_full(&self, node: u64, others: &BTreeSet<u64>, replicas: usize) -> bool {
        self.zone(node).is_some_and(|zone| {
            let same = others.iter().filter(|other| self.zone(**other) == Some(zone));
            same.count() >= zone_limit(replicas)
        })
    }

    /// Chooses up to `replicas` of the candidates with the fewest replicas over their zone's limit, preferring earlier ones.
    pub fn spread_over_zones(&self, candidates: &[u64], replicas: usize) -> BTreeSet<u64> {
        let mut chosen = BTreeSet::new();
        for may_exceed in [false, true] {
            for node in candidates {
                if chosen.len() < replicas && (may_exceed || !self.is_zone_full(*node, &chosen, replicas)) {
                    chosen.insert(*node);
                }
            }
        }
        chosen
    }

    /// Whether the candidates could form a group of this size with fewer replicas over their zone's limit.
    pub fn can_spread_better(&self, group: &BTreeSet<u64>, candidates: &[u64]) -> bool {
        candidates.len() >= group.len()
            && self.zone_excess(&self.spread_over_zones(candidates, group.len())) < self.zone_excess(group)
    }

    /// Whether three replicas on the candidates survive the loss of a zone but `replicas` do not, as in zones of 3, 1 and 1 nodes.
    pub fn are_three_replicas_safer(&self, candidates: &[u64], replicas: usize) -> bool {
        let excess = |replicas| self.zone_excess(&self.spread_over_zones(candidates, replicas));
        replicas > 3 && self.all_have_zones() && excess(3) == 0 && excess(replicas) > 0
    }

    /// The active nodes, taking one from each zone in turn. Without zones they are ordered by ID.
    pub fn active_by_zone(&self) -> Vec<u64> {
        let mut sizes = BTreeMap::<_, usize>::new();
        let mut ranked = BTreeSet::new();
        for node in self.active() {
            let rank = sizes.entry(node.zone()).or_default();
            ranked.insert((*rank, node.zone(), node.id));
            *rank += 1;
        }
        ranked.into_iter().map(|(.., id)| id).collect()
    }

    pub fn has_several_zones(&self) -> bool {
        self.zone_sizes(self.nodes().map(|node| node.id)).len() > 1
    }

    /// Whether losing one zone may cost these voters their quorum. A node without a zone could be in any.
    pub fn depends_on_a_zone(&self, voters: &BTreeSet<u64>) -> bool {
        let sizes = self.zone_sizes(voters.iter().copied());
        let survivors = sizes.values().sum::<usize>() - sizes.values().max().unwrap_or(&0);
        survivors * 2 <= voters.len()
    }

    /// Adds or updates nodes 1, 2, ... with one letter of `zones` each; `-` is no zone.
    #[doc(hidden)] // For tests, including those of the controller.
    pub fn put_zones(&mut self, zones: &str) {
        for (id, zone) in (1..).zip(zones.chars()) {
            let tag = (zone != '-').then(|| format!("{ZONE_TAG}{zone}").into_boxed_str());
            self.put_node(NodeRecord {
                id,
                name: format!("n{id}").into(),
                tags: tag.into_iter().collect(),
                ..NodeRecord::default()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(zones: &str) -> Members {
        let mut members = Members::default();
        members.put_zones(zones);
        members
    }

    #[test]
    fn earlier_candidates_are_chosen_while_their_zone_has_room() {
        for (zones, chosen) in [("-----", [1, 2, 3]), ("aabbc", [1, 3, 5]), ("aaaab", [1, 2, 5])] {
            assert_eq!(
                cluster(zones).spread_over_zones(&[1, 2, 3, 4, 5], 3),
                BTreeSet::from(chosen)
            );
        }
    }

    #[test]
    fn five_replicas_need_two_zones_with_two_nodes() {
        for (zones, expected) in [
            ("aaabc", true),
            ("aabbc", false),
            ("aaabb", false),
            ("aaab-", false),
        ] {
            assert_eq!(
                cluster(zones).are_three_replicas_safer(&[1, 2, 3, 4, 5], 5),
                expected,
                "{zones}"
            );
        }
    }

    #[test]
    fn an_unknown_zone_is_reported_as_a_risk() {
        for (zones, expected) in [("abc", false), ("aab", true), ("ab-", true)] {
            assert_eq!(
                cluster(zones).depends_on_a_zone(&[1, 2, 3].into()),
                expected,
                "{zones}"
            );
        }
    }
}
