//! Chooses the active one among a cluster's links to a hub.
//!
//! Every node has the same streams, queues and imports, so a hub that sent a message to each node would have it stored by each.
//! One link therefore carries everything. Each link publishes a *claim* as its interest in an internal filter. Each node, with or
//! without a link, publishes a *vote* there too: it repeats one claim for as long as it sees it. A link is active while it has
//! the votes of a majority, and a candidate that sees a higher one withdraws, which frees its votes. On a node that is cut off
//! from the majority, a link serves only subscribers.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use parking_lot::Mutex;

use super::feed::Scope;
use super::interest::LinkKey;
use crate::account::Account;
use crate::interest::{Destinations, InterestChange};
use crate::node::Node;

pub(super) const CLAIM_PREFIX: &str = "$MAINSTEM.LEAF.";
/// The queue group of a vote's entry, which has the key and the weight of the claim.
const VOTE: &[u8] = b"vote";
/// A weight has room for this many terms.
const TERMS: u32 = 1 << 28;

/// A longer gap between ticks means that the process was suspended for so long that its peers may have given up on it.
const MAX_TICK_GAP_MS: u64 = 3000;
/// The time that a node needs to find that out.
const DOUBT_MS: u64 = 1500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Standby,
    Candidate,
    /// A candidate that serves subscribers meanwhile.
    Minority,
    Active,
}

/// A link's part in the election. The fields are in the order in which they rank it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    /// False on a client-only node, which lacks the taps of queues, topics and sessions.
    stores: bool,
    state: State,
    id: u64,
    /// Counts the link's candidacies, so that the votes for an earlier one do not elect it.
    term: u32,
}

impl Claim {
    /// A hub's link needs no election.
    pub(super) fn first(key: LinkKey, node: &Node) -> Self {
        Self {
            stores: !node.peers.standing.is_client_only.load(Ordering::SeqCst),
            state: if key.is_spoke {
                State::Standby
            } else {
                State::Active
            },
            id: key.id,
            term: 1,
        }
    }

    pub(super) fn withdrawn(self) -> Self {
        self.with(State::Standby)
    }

    fn with(self, state: State) -> Self {
        Self { state, ..self }
    }

    pub(super) fn filter(origin: u64) -> Vec<u8> {
        format!("{CLAIM_PREFIX}{origin:x}").into_bytes()
    }

    pub(super) fn weight(self) -> u32 {
        (self.term << 3) | (u32::from(self.stores) << 2) | self.state as u32
    }

    /// Returns all nodes' claims and votes for the links to one hub.
    fn all(origin: u64, account: &Account) -> (Vec<Self>, Vec<Self>) {
        const STATES: [State; 4] = [State::Standby, State::Candidate, State::Minority, State::Active];
        let (mut claims, mut votes) = (Vec::new(), Vec::new());
        account.interest.with_filter(&Self::filter(origin), |interest| {
            for entry in interest.links.iter() {
                let list = if entry.queue().is_some() {
                    &mut votes
                } else {
                    &mut claims
                };
                list.push(Self {
                    stores: entry.weight & 4 != 0,
                    state: STATES[entry.weight as usize & 3],
                    id: entry.key.id,
                    term: entry.weight >> 3,
                });
            }
        });
        (claims, votes)
    }

    fn is_same_candidacy(self, other: Self) -> bool {
        (self.id, self.term) == (other.id, other.term)
    }

    /// The claim that follows this one.
    pub(super) fn next(self, origin: u64, account: &Account, node: &Node) -> Self {
        let has_majority = node.knows_majority();
        let (mut claims, mut votes) = Self::all(origin, account);
        let own_votes = votes.iter().filter(|vote| self.is_same_candidacy(**vote));
        let is_elected = has_majority && self.state != State::Standby && node.is_majority(own_votes.count());
        // Votes show the links of unreachable nodes too. But nothing that a stopped node has left behind may delay a takeover.
        if has_majority {
            claims.retain(|claim| claim.state != State::Standby || claim.stores != self.stores);
            if is_elected || self.state <= State::Candidate {
                votes.retain(|vote| vote.state != State::Active);
            }
        }
        let rivals = claims.into_iter().chain(votes);
        let rival = rivals.filter(|rival| rival.id != self.id).max();
        if is_elected && rival.is_none_or(|rival| self.stores || !rival.stores) {
            return self.with(State::Active);
        }
        if rival > Some(self.with(self.state.min(State::Minority))) {
            return self.withdrawn();
        }
        let mut next = if has_majority && self.state <= State::Candidate {
            self.with(State::Candidate)
        } else {
            self.with(State::Minority)
        };
        if self.state == State::Standby {
            next.term = self.term % TERMS + 1;
        }
        next
    }

    pub(super) fn scope(self) -> Scope {
        match self.state {
            State::Standby | State::Candidate => Scope::Nothing,
            State::Minority => Scope::Subscribers,
            State::Active => Scope::Everything,
        }
    }
}

/// This node's votes in one account, by the origin of the links.
#[derive(Default)]
pub(super) struct Votes(Mutex<HashMap<u64, Claim>>);

impl Node {
    /// Makes this node's leaf links stand by for those of nodes with storage. Call it before any link opens.
    pub fn set_client_only(&self) {
        self.peers.standing.is_client_only.store(true, Ordering::SeqCst);
    }

    /// Call it after a peer's interest in a filter has changed.
    #[inline]
    pub(crate) fn vote_on(&self, account: &Account, filter: &[u8]) {
        if let Some(origin) = filter.strip_prefix(CLAIM_PREFIX.as_bytes())
            && let Ok(origin) = u64::from_str_radix(&String::from_utf8_lossy(origin), 16)
        {
            self.vote(account, origin);
        }
    }

    /// Call it after any of a peer's interest was removed.
    pub(crate) fn review_votes(&self, account: &Account) {
        let origins: Vec<_> = account.interest.feeds.votes.0.lock().keys().copied().collect();
        origins.into_iter().for_each(|origin| self.vote(account, origin));
    }

    /// Keeps this node's vote while its candidate stands, and otherwise gives it to the highest one.
    #[cold]
    pub(super) fn vote(&self, account: &Account, origin: u64) {
        let mut votes = account.interest.feeds.votes.0.lock();
        let before = votes.remove(&origin);
        let (claims, _) = Claim::all(origin, account);
        let vote = (claims.into_iter())
            .filter(|claim| claim.state != State::Standby)
            .max_by_key(|claim| {
                (
                    before.is_some_and(|before| before.is_same_candidacy(*claim)),
                    *claim,
                )
            });
        votes.extend(vote.map(|vote| (origin, vote)));
        if vote == before {
            return;
        }
        let filter = &Claim::filter(origin);
        let ended = before.filter(|before| vote.is_none_or(|vote| vote.id != before.id));
        let ended = ended.map(|claim| (claim.id, 0));
        for (id, count) in ended.into_iter().chain(vote.map(|vote| (vote.id, vote.weight()))) {
            let is_spoke = true;
            let name = LinkKey { origin, is_spoke, id }.name(Some(VOTE));
            let queue = Some(&name[..]);
            // Any worker stands for this node.
            account
                .interest
                .set_peer(0, &[InterestChange { filter, queue, count }]);
            self.peers
                .notify_interest(account.id, filter, Some((&name, &Arc::default())));
        }
    }
}

/// How far a node can trust its knowledge of the other nodes' claims.
#[derive(Default)]
pub(crate) struct Standing {
    /// The peers whose interest is known in full.
    known: AtomicU64,
    ticked_at_ms: AtomicU64,
    doubts_until_ms: AtomicU64,
    is_client_only: AtomicBool,
}

fn now_ms() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_millis() as u64
}

impl Standing {
    /// Records that the process is running.
    pub(crate) fn tick(&self) {
        let now = now_ms();
        if self.is_overdue(now) {
            self.doubts_until_ms.store(now + DOUBT_MS, Ordering::SeqCst);
        }
        self.ticked_at_ms.store(now, Ordering::SeqCst);
    }

    fn is_overdue(&self, now: u64) -> bool {
        self.known.load(Ordering::SeqCst) != 0
            && now > self.ticked_at_ms.load(Ordering::SeqCst) + MAX_TICK_GAP_MS
    }

    /// Whether another link may have taken over unnoticed, and may have published what is waiting in this node's sockets.
    pub(super) fn is_in_doubt(&self) -> bool {
        let now = now_ms();
        self.is_overdue(now) || now < self.doubts_until_ms.load(Ordering::SeqCst)
    }
}

impl Node {
    /// Records whether a peer's interest is known in full. Call it also when a peer is added or removed.
    pub(crate) fn set_peer_known(&self, destination: usize, is_known: bool) {
        let standing = &self.peers.standing;
        let bit: Destinations = 1 << destination;
        if is_known {
            standing.tick();
            standing.known.fetch_or(bit, Ordering::SeqCst);
        } else {
            standing.known.fetch_and(!bit, Ordering::SeqCst);
        }
        self.accounts
            .all()
            .iter()
            .for_each(|account| account.interest.feeds.wake());
    }

    fn knows_majority(&self) -> bool {
        let known = self.peers.standing.known.load(Ordering::SeqCst).count_ones() as usize;
        self.is_majority(known + 1)
    }

    fn is_majority(&self, nodes: usize) -> bool {
        2 * nodes > self.peers.count() + 1
    }
}
