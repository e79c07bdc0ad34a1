//! Chooses the active one among a cluster's links to a hub.
//!
//! Every node has the same streams, queues and imports, so a hub that sent a message to each node would have it stored by each.
//! One link therefore carries everything. Each link publishes a *claim* as its interest in an internal filter, and the highest
//! claim that a node knows wins. A node that is cut off from the majority cannot know the others' claims, so its link serves only
//! subscribers. A standby repeats the winning claim, for the nodes that have no connection to the winner's.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

use super::feed::Scope;
use super::interest::LinkKey;
use crate::account::Account;
use crate::interest::Destinations;
use crate::node::Node;

pub(super) const CLAIM_PREFIX: &str = "$MAINSTEM.LEAF.";

/// A longer gap between ticks means that the process was suspended for so long that its peers may have given up on it.
const MAX_TICK_GAP_MS: u64 = 3000;
/// The time that a node needs to find that out.
const DOUBT_MS: u64 = 1500;

/// A link's rank. The values above [`Claim::MINORITY`] are those of active links, and the earliest is the highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim(pub(super) u32);

impl Claim {
    pub(super) const STANDBY: Self = Self(1);
    const MINORITY: Self = Self(2);
    /// For a link that needs no election.
    pub(super) const UNCONTESTED: Self = Self(u32::MAX);

    pub(super) fn filter(key: LinkKey) -> Vec<u8> {
        format!("{CLAIM_PREFIX}{:x}", key.origin).into_bytes()
    }

    /// The claim that follows this one, given the highest rank among the other links.
    pub(super) fn next(self, id: u64, rival: Option<Rank>, has_majority: bool) -> Self {
        if rival > Some((self, id)) {
            Self::STANDBY
        } else if !has_majority {
            Self::MINORITY
        } else if self > Self::MINORITY {
            self
        } else {
            // The clock only breaks ties, in favor of a link that is in use already.
            let seconds = SystemTime::UNIX_EPOCH
                .elapsed()
                .map_or(0, |since| since.as_secs());
            Self((u32::MAX - seconds.min(u64::from(u32::MAX - 3)) as u32).max(3))
        }
    }

    pub(super) fn scope(self) -> Scope {
        match self {
            Self::STANDBY => Scope::Nothing,
            Self::MINORITY => Scope::Subscribers,
            _ => Scope::Everything,
        }
    }
}

/// A claim, and the ID of its link.
pub(super) type Rank = (Claim, u64);

/// The highest ranks of the other links to the same hub.
#[derive(Default)]
pub(super) struct Rivals {
    /// Also counts the claims that standbys repeat.
    pub(super) highest: Option<Rank>,
    /// That of an active link on a connected node.
    pub(super) active: Option<Rank>,
}

impl Rivals {
    pub(super) fn of(key: LinkKey, account: &Account) -> Self {
        let mut rivals = Self::default();
        account.interest.with_filter(&Claim::filter(key), |interest| {
            for entry in interest.links.iter() {
                let repeated = entry
                    .queue()
                    .and_then(|id| Some(u64::from_le_bytes(id.try_into().ok()?)));
                let (claim, id) = (Claim(entry.weight), repeated.unwrap_or(entry.key.id));
                if entry.key.id != key.id && id != key.id {
                    rivals.highest = rivals.highest.max(Some((claim, id)));
                    if repeated.is_none() && claim > Claim::MINORITY {
                        rivals.active = rivals.active.max(Some((claim, id)));
                    }
                }
            }
        });
        rivals
    }
}

/// How far a node can trust its knowledge of the other nodes' claims.
#[derive(Default)]
pub(crate) struct Standing {
    /// The peers whose interest is known in full.
    known: AtomicU64,
    ticked_at_ms: AtomicU64,
    doubts_until_ms: AtomicU64,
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

    pub(super) fn knows_majority(&self) -> bool {
        let known = self.peers.standing.known.load(Ordering::SeqCst).count_ones() as usize;
        2 * (known + 1) > self.peers.count() + 1
    }
}
