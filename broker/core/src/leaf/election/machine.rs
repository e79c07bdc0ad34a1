//! The rules of the election, as a pure state machine. It reads no clock and no shared state, and knows no encoding.
//!
//! At most one link is [`State::Active`] among nodes that see each other's claims: a link needs the votes of a majority for its
//! current term, and a node moves its vote only when the link that has it withdraws or disappears.

/// Terms count from 1 to this value, and then start again.
pub(super) const MAX_TERM: u32 = 1 << 28;

/// A link's state in the election, in ascending rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    /// The link asks for no votes, and carries nothing.
    Standby,
    /// The link asks for votes, and carries nothing yet.
    Candidate,
    /// The link asks for votes after its node lost the majority or the link lost its votes. It serves subscribers meanwhile.
    Minority,
    /// The link is elected, and carries all traffic of the cluster.
    Active,
}

/// What a link tells all nodes about itself. Claims are ranked by comparing the fields in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::leaf) struct Claim {
    /// Whether the link's node can store messages. A client-only node lacks the taps of queues, topics and sessions.
    pub(super) has_storage: bool,
    pub(super) state: State,
    pub(super) link_id: u64,
    /// Counts the link's candidacies, so that the votes for an earlier candidacy do not elect it.
    pub(super) term: u32,
}

/// Tells all nodes that a link hears from its hub, and how many of them it could serve.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::leaf) struct Offer {
    pub(super) has_storage: bool,
    /// The number of nodes that the link's node reaches, including itself.
    pub(super) known_nodes: usize,
}

impl Offer {
    /// Whether this link would serve more nodes than `other`. Between nodes with and without storage, only claims decide.
    pub(in crate::leaf) fn outranks(self, other: Self) -> bool {
        self.has_storage == other.has_storage && self.known_nodes > other.known_nodes
    }
}

/// The claims and votes that one node sees for the links to one hub, including its own.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) claims: Vec<Claim>,
    /// For each node that votes, a copy of the claim that it votes for.
    pub(super) votes: Vec<Claim>,
}

/// The size of the cluster, and how much of it one node sees. Both counts include that node.
#[derive(Clone, Copy)]
pub(super) struct Membership {
    pub(super) nodes: usize,
    /// The number of nodes whose claims and votes are known in full.
    pub(super) known_nodes: usize,
}

impl Membership {
    fn is_majority(self, nodes: usize) -> bool {
        2 * nodes > self.nodes
    }
}

impl Claim {
    /// The claim of a link that gives up its candidacy or its active role.
    pub(in crate::leaf) fn withdrawn(self) -> Self {
        self.with(State::Standby)
    }

    fn with(self, state: State) -> Self {
        Self { state, ..self }
    }

    fn is_same_candidacy(self, other: Self) -> bool {
        self.link_id == other.link_id && self.term == other.term
    }

    /// Takes one step of the election, and returns the link's new claim. An unchanged claim means that the link must wait.
    pub(super) fn next(self, tally: Tally, membership: Membership) -> Self {
        let Tally {
            mut claims,
            mut votes,
        } = tally;

        // Count the votes for the current term. They are trusted only while this node sees a majority of the cluster.
        let sees_majority = membership.is_majority(membership.known_nodes);
        let own_votes = votes.iter().filter(|vote| self.is_same_candidacy(**vote)).count();
        let is_elected = sees_majority && self.state != State::Standby && membership.is_majority(own_votes);

        // Find the highest rival. Votes count as rivals, because they reveal the links of nodes that this node cannot reach.
        if sees_majority {
            // A stalled node must not delay a takeover, so ignore what it may have left behind: a standby claim that will never
            // become a candidate, and a vote for an active link that has closed.
            claims.retain(|claim| claim.state != State::Standby || claim.has_storage != self.has_storage);
            if is_elected || self.state <= State::Candidate {
                votes.retain(|vote| vote.state != State::Active);
            }
        }
        let rivals = claims.into_iter().chain(votes);
        let rival = rivals.filter(|rival| rival.link_id != self.link_id).max();

        // An elected link is active, except that the link of a client-only node yields to any link of a node with storage.
        if is_elected && rival.is_none_or(|rival| self.has_storage || !rival.has_storage) {
            return self.with(State::Active);
        }

        // Withdraw in favour of a higher rival, which frees this link's votes. From here on, this link does not rank as active.
        let own_rank = self.with(self.state.min(State::Minority));
        if rival.is_some_and(|rival| rival > own_rank) {
            return self.withdrawn();
        }

        // Otherwise ask for votes. The link serves subscribers meanwhile if it already does, or if no majority is in reach.
        let mut next = if sees_majority && self.state <= State::Candidate {
            self.with(State::Candidate)
        } else {
            self.with(State::Minority)
        };
        if self.state == State::Standby {
            next.term = self.term % MAX_TERM + 1;
        }
        next
    }
}

/// Returns a node's new vote. The node keeps voting for the same candidacy while that lasts, and then picks the highest claim.
pub(super) fn next_vote(previous: Option<Claim>, claims: &[Claim]) -> Option<Claim> {
    let candidates = claims
        .iter()
        .copied()
        .filter(|claim| claim.state != State::Standby);
    candidates.max_by_key(|claim| {
        let has_vote = previous.is_some_and(|previous| previous.is_same_candidacy(*claim));
        (has_vote, *claim)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(link_id: u64, term: u32) -> Claim {
        Claim {
            has_storage: true,
            state: State::Candidate,
            link_id,
            term,
        }
    }

    #[test]
    fn a_link_needs_a_visible_majority_of_votes_for_its_current_term() {
        let claim = candidate(1, 2);
        for (other_vote, known_nodes, expected) in [
            (claim, 2, State::Active),
            (candidate(1, 1), 2, State::Candidate),
            (claim, 1, State::Minority),
            (candidate(2, 1), 2, State::Standby),
        ] {
            let tally = Tally {
                claims: vec![claim],
                votes: vec![claim, other_vote],
            };
            assert_eq!(
                claim
                    .next(
                        tally,
                        Membership {
                            nodes: 3,
                            known_nodes
                        }
                    )
                    .state,
                expected
            );
        }
    }

    #[test]
    fn a_vote_moves_only_when_its_candidacy_ends() {
        let (low, high) = (candidate(1, 1), candidate(2, 1));
        assert_eq!(next_vote(Some(low), &[low, high]), Some(low));
        assert_eq!(next_vote(Some(low), &[low.withdrawn(), high]), Some(high));
        assert_eq!(next_vote(Some(low), &[candidate(1, 2), high]), Some(high));
    }
}
