//! Elects the active link among a cluster's leaf links to one hub.
//!
//! Every node has the same streams, queues and imports, so if a hub sent a message to each node, each would store it. One link
//! therefore carries everything. Each link publishes a *claim*. Each node, with or without a link, publishes a *vote* for one
//! claim. A link is active while it has the votes of a majority.
//!
//! [`machine`] has the rules, [`encoding`] turns claims and votes into interest, and [`liveness`] detects a suspended process.
//! This file connects them to the node and its clock.

mod encoding;
mod liveness;
mod machine;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use parking_lot::Mutex;

pub(super) use self::encoding::{CLAIM_PREFIX, claim_filter, offer_filter, other_offers};
use self::liveness::Liveness;
pub(super) use self::machine::{Claim, Offer};
use self::machine::{Membership, State};
use super::feed::Scope;
use super::interest::LinkKey;
use crate::account::Account;
use crate::interest::InterestChange;
use crate::node::Node;

/// This node's votes in one account, by the origin of the links.
#[derive(Default)]
pub(super) struct Votes(Mutex<HashMap<u64, Claim>>);

/// The state of a node that the leaf elections of all its accounts share.
#[derive(Default)]
pub(crate) struct ElectionState {
    liveness: Liveness,
    is_client_only: AtomicBool,
}

fn now_ms() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_millis() as u64
}

impl ElectionState {
    /// Records that the process is running.
    pub(crate) fn tick(&self) {
        self.liveness.tick(now_ms());
    }

    pub(crate) fn on_peer_timeout(&self) {
        self.liveness.on_peer_timeout(now_ms());
    }

    pub(crate) fn on_peer_reconnect(&self) {
        self.liveness.on_peer_reconnect(now_ms());
    }

    /// The time from which a link that is elected now is the only active one.
    pub(super) fn takeover_at_ms(&self) -> u64 {
        self.liveness.takeover_at_ms()
    }

    /// Whether another link may publish the messages that wait in a link's socket, or may have done so unnoticed.
    pub(super) fn may_duplicate(&self, scope: Scope, takeover_at_ms: u64) -> bool {
        let now_ms = now_ms();
        self.liveness.may_be_stale(now_ms) || self.liveness.may_overlap(scope, takeover_at_ms, now_ms)
    }
}

impl Claim {
    /// The traffic that a link with this claim carries.
    pub(super) fn scope(self) -> Scope {
        match self.state {
            State::Standby | State::Candidate => Scope::Nothing,
            State::Minority => Scope::Subscribers,
            State::Active => Scope::Everything,
        }
    }
}

impl Node {
    /// Makes this node's leaf links yield to the links of nodes with storage. Must be called before any link opens.
    pub fn set_client_only(&self) {
        self.peers.election.is_client_only.store(true, Ordering::SeqCst);
    }

    /// The claim of a link that has just opened. On a hub, links need no election and are always active.
    pub(super) fn first_claim(&self, key: LinkKey) -> Claim {
        Claim {
            has_storage: !self.peers.election.is_client_only.load(Ordering::SeqCst),
            state: if key.is_spoke {
                State::Standby
            } else {
                State::Active
            },
            link_id: key.id,
            term: 1,
        }
    }

    /// The offer of this node's links.
    pub(super) fn offer(&self) -> Offer {
        let election = &self.peers.election;
        Offer {
            has_storage: !election.is_client_only.load(Ordering::SeqCst),
            known_nodes: election.liveness.known_peers() + 1,
        }
    }

    /// Advances the claim of a link to the hub `origin` by one step, from what this node sees now.
    pub(super) fn next_claim(&self, account: &Account, origin: u64, claim: Claim) -> Claim {
        // The membership is read first, so that the tally has the entries of every peer that has become known.
        let membership = Membership {
            known_nodes: self.peers.election.liveness.known_peers() + 1,
            nodes: self.peers.count() + 1,
        };
        claim.next(encoding::read_tally(account, origin), membership)
    }

    /// Updates this node's vote if `filter` holds claims. Must be called after a peer's interest in any filter has changed.
    #[inline]
    pub(crate) fn vote_on(&self, account: &Account, filter: &[u8]) {
        if let Some(origin) = encoding::parse_claim_filter(filter) {
            self.vote(account, origin);
        }
    }

    /// Updates all of this node's votes in an account. Must be called after any of a peer's interest was removed.
    pub(crate) fn review_votes(&self, account: &Account) {
        let origins: Vec<_> = account.interest.feeds.votes.0.lock().keys().copied().collect();
        for origin in origins {
            self.vote(account, origin);
        }
    }

    /// Updates this node's vote among the links to the hub `origin`, and publishes any change.
    #[cold]
    pub(super) fn vote(&self, account: &Account, origin: u64) {
        // The lock is held until the vote is published, so that two threads cannot vote for different links.
        let mut votes = account.interest.feeds.votes.0.lock();
        let previous = votes.remove(&origin);
        let vote = machine::next_vote(previous, &encoding::read_tally(account, origin).claims);
        if let Some(vote) = vote {
            votes.insert(origin, vote);
        }
        if vote == previous {
            return;
        }
        // A new vote for the same link replaces the old entry. A vote for another link must first be withdrawn.
        if let Some(previous) = previous
            && vote.is_none_or(|vote| vote.link_id != previous.link_id)
        {
            self.publish_vote(account, origin, previous.link_id, 0);
        }
        if let Some(vote) = vote {
            self.publish_vote(account, origin, vote.link_id, vote.weight());
        }
    }

    fn publish_vote(&self, account: &Account, origin: u64, link_id: u64, weight: u32) {
        let filter = &claim_filter(origin);
        let name = encoding::vote_name(origin, link_id);
        let change = InterestChange {
            filter,
            queue: Some(&name),
            count: weight,
        };
        // A vote belongs to the whole node, so it is recorded under worker 0.
        account.interest.set_peer(0, &[change]);
        self.peers
            .notify_interest(account.id, filter, Some((&name, &Arc::default())));
    }

    /// Records whether a peer's interest is known in full, and reruns the elections of active leaf links, whose votes travel as
    /// interest. Must also be called when a peer is added or removed.
    pub(crate) fn set_peer_known(&self, destination: usize, is_known: bool) {
        let liveness = &self.peers.election.liveness;
        if is_known {
            liveness.add_peer(destination, now_ms());
        } else {
            liveness.remove_peer(destination);
        }
        for account in self.accounts.all().iter() {
            account.interest.feeds.wake();
        }
    }
}
