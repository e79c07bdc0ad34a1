//! Server-side partition assignors.

use std::collections::{BTreeMap, BTreeSet};

use super::{PartitionCounts, Partitions, TopicId};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Assignor {
    /// Balances partition counts, and moves as few partitions as possible.
    #[default]
    Uniform,
    /// Gives each member a contiguous range of each topic: the same range for topics with equal partition counts.
    Range,
}

/// A topic being assigned. Members are identified by index.
#[derive(Default)]
struct TopicAssignment {
    subscribers: Vec<usize>,
    owners: Vec<Option<usize>>,
}

impl Assignor {
    pub(super) fn from_name(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range]
            .into_iter()
            .find(|assignor| assignor.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Computes each member's assignment from its subscribed topics and its previous target.
    pub(super) fn assign(self, members: &[(&PartitionCounts, &Partitions)]) -> Vec<Partitions> {
        let mut topics = BTreeMap::<TopicId, TopicAssignment>::new();
        for (index, (wanted, _)) in members.iter().enumerate() {
            for (id, count) in *wanted {
                let topic = topics.entry(*id).or_default();
                topic.subscribers.push(index);
                topic.owners.resize(topic.owners.len().max(*count as usize), None);
            }
        }
        match self {
            Self::Uniform => assign_uniform(&mut topics, members),
            Self::Range => topics.values_mut().for_each(TopicAssignment::assign_ranges),
        }
        let mut assigned = vec![Partitions::new(); members.len()];
        for (id, topic) in topics {
            for (partition, owner) in (0..).zip(topic.owners.into_iter().flatten()) {
                assigned[owner].insert((id, partition));
            }
        }
        assigned
    }
}

fn assign_uniform(
    topics: &mut BTreeMap<TopicId, TopicAssignment>,
    members: &[(&PartitionCounts, &Partitions)],
) {
    let mut loads = vec![0; members.len()];
    for (index, (wanted, previous)) in members.iter().enumerate() {
        for (id, partition) in previous.iter().filter(|(id, _)| wanted.contains_key(id)) {
            if let Some(owner) = topics
                .get_mut(id)
                .and_then(|topic| topic.owners.get_mut(*partition as usize))
            {
                *owner = Some(index);
                loads[index] += 1;
            }
        }
    }
    let total: usize = topics.values().map(|topic| topic.owners.len()).sum();
    // Assign unowned partitions first, then those above a fair share, then balance the rest. This order minimizes moves.
    for above in [usize::MAX, total.div_ceil(members.len().max(1)), 0] {
        while topics
            .values_mut()
            .map(|topic| topic.rebalance(&mut loads, above))
            .sum::<usize>()
            > 0
        {}
    }
}

impl TopicAssignment {
    fn assign_ranges(&mut self) {
        let partitions = self.owners.len();
        let members = self.subscribers.len();
        for (partition, owner) in self.owners.iter_mut().enumerate() {
            *owner = Some(self.subscribers[partition * members / partitions]);
        }
    }

    /// Moves unowned partitions, and those of members with more than `above`, to the least loaded member. Returns the number
    /// moved.
    fn rebalance(&mut self, loads: &mut [usize], above: usize) -> usize {
        let mut by_load: BTreeSet<_> = self
            .subscribers
            .iter()
            .map(|index| (loads[*index], *index))
            .collect();
        let mut moved = 0;
        for owner in &mut self.owners {
            let Some(&(fewest, taker)) = by_load.first() else {
                break;
            };
            if owner.is_some_and(|owner| loads[owner] <= above.max(fewest + 1)) {
                continue;
            }
            let giver = owner.replace(taker).map(|giver| (giver, loads[giver] - 1));
            for (index, load) in giver.into_iter().chain([(taker, fewest + 1)]) {
                by_load.remove(&(std::mem::replace(&mut loads[index], load), index));
                by_load.insert((load, index));
            }
            moved += 1;
        }
        moved
    }
}
