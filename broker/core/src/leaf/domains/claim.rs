//! A link's claim to a JetStream domain, and its encoding as interest, which nodes already exchange.
//!
//! A claim is its link's entry at the filter `$MAINSTEM.DOMAIN.<hash of the domain>`. The queue group holds the link's start time,
//! a hash of the leaf's server ID and the leaf's name. The weight holds the state and the proof.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::imports::seed_of;
use crate::leaf::interest::{LinkKey, LinkList};

pub(in crate::leaf) const DOMAIN_PREFIX: &str = "$MAINSTEM.DOMAIN.";

const DIGITS: usize = 16;
const STATES: [State; 4] = [State::Holder, State::Successor, State::Waiting, State::RunnerUp];
const STATE_MASK: u32 = 0b11;
/// This bit is set in every proof, because a weight of 0 removes an entry.
const PRESENT_BIT: u32 = 0b100;

/// The state of a claim, in descending rank.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    /// The link found the domain free.
    Holder,
    /// The link took the domain after waiting for its holder. It yields if a partition of the hub was only hiding the holder.
    Successor,
    /// The link does not hold the domain. The holder may be a half-open link from before the same leaf restarted.
    Waiting,
    /// The link belongs to a second leaf: the holder was heard while both were linked.
    RunnerUp,
}

impl State {
    pub(super) fn holds(self) -> bool {
        self <= Self::Successor
    }
}

#[derive(Clone, Copy)]
pub(super) struct Claim<'a> {
    pub(super) key: LinkKey,
    pub(super) state: State,
    /// The [digest](Self::digest_of_rivals) of the rivals that were linked when this leaf last proved to be alive.
    pub(super) proof: u32,
    started: &'a [u8],
    pub(super) server: &'a [u8],
    pub(super) name: &'a [u8],
}

pub(super) fn filter_of(domain: &str) -> Vec<u8> {
    format!("{DOMAIN_PREFIX}{:x}", seed_of(domain.as_bytes())).into_bytes()
}

/// Encodes the part of a claim that never changes.
pub(super) fn encode_identity(started: SystemTime, server_id: &str, name: &str) -> Vec<u8> {
    let started = started.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64;
    let server = seed_of(server_id.as_bytes());
    let name = name.replace('\n', " ");
    format!("{started:0DIGITS$x}{server:0DIGITS$x}{name}").into_bytes()
}

pub(super) fn decode_all(links: &LinkList) -> Vec<Claim<'_>> {
    links
        .iter()
        .filter_map(|link| Claim::decode(link.key, link.queue()?, link.weight))
        .collect()
}

impl<'a> Claim<'a> {
    pub(super) fn decode(key: LinkKey, identity: &'a [u8], weight: u32) -> Option<Self> {
        let (started, rest) = identity.split_at_checked(DIGITS)?;
        let (server, name) = rest.split_at_checked(DIGITS)?;
        Some(Self {
            key,
            state: STATES[(weight & STATE_MASK) as usize],
            proof: proof_of(weight),
            started,
            server,
            name,
        })
    }

    pub(super) fn weight(&self) -> u32 {
        self.proof | self.state as u32
    }

    /// Whether two claims come from different leaves. The nodes of a cluster have distinct names, so two processes with one name
    /// are rivals even if they name the same cluster.
    pub(super) fn is_rival_of(&self, other: &Self) -> bool {
        self.server != other.server && (self.key.origin != other.key.origin || self.name == other.name)
    }

    /// Whether this claim keeps the domain from `other`. Start times decide only between links that took the domain on nodes that
    /// did not see each other's claims.
    pub(super) fn excludes(&self, other: &Self) -> bool {
        self.state.holds()
            && self.is_rival_of(other)
            && (self.state, self.started, self.key.id) < (other.state, other.started, other.key.id)
    }

    /// Whether this claim's leaf has proved to be alive since `rival` was published.
    pub(super) fn was_heard_after(&self, rival: &Self, claims: &[Self]) -> bool {
        claims.iter().any(|claim| claim.key == rival.key) && self.proof == self.digest_of_rivals(claims)
    }

    /// A digest of the links of this claim's rivals, which is the same on every node that sees the same claims.
    pub(super) fn digest_of_rivals(&self, claims: &[Self]) -> u32 {
        let rivals = claims.iter().filter(|claim| claim.is_rival_of(self));
        proof_of(rivals.fold(0, |digest, rival| digest ^ (rival.key.id >> 32) as u32))
    }
}

fn proof_of(bits: u32) -> u32 {
    (bits & !STATE_MASK) | PRESENT_BIT
}
