//! Encodes claims and votes as interest, which nodes already exchange. Different releases share this encoding, so it is frozen.
//!
//! The election among the links to one hub uses the filter `$MAINSTEM.LEAF.<origin in hexadecimal>`. A claim is its link's plain
//! entry at that filter. A vote is an entry with the same link key and weight, in the queue group `vote`.
//!
//! | Bits of the weight | Field |
//! |---|---|
//! | 0 and 1 | State: standby, candidate, minority, active |
//! | 2 | The node has storage |
//! | 3 to 31 | Term. It is never 0, because a weight of 0 removes an entry |
//!
//! An offer is its link's plain entry at that filter followed by `.offer`, which releases without offers ignore. Bit 0 of its
//! weight says that the node has storage, and the other bits count the nodes that it reaches.

use super::machine::{Claim, Offer, State, Tally};
use crate::account::Account;
use crate::leaf::interest::LinkKey;

pub(in crate::leaf) const CLAIM_PREFIX: &str = "$MAINSTEM.LEAF.";
const VOTE_GROUP: &[u8] = b"vote";

const STATES: [State; 4] = [State::Standby, State::Candidate, State::Minority, State::Active];
const STATE_MASK: u32 = 0b11;
const STORAGE_BIT: u32 = 0b100;
const TERM_SHIFT: u32 = 3;

/// The filter that holds the claims and votes for the links to the hub `origin`.
pub(in crate::leaf) fn claim_filter(origin: u64) -> Vec<u8> {
    format!("{CLAIM_PREFIX}{origin:x}").into_bytes()
}

/// Returns the hub that a [`claim_filter`] names, or `None` for any other filter.
#[inline]
pub(super) fn parse_claim_filter(filter: &[u8]) -> Option<u64> {
    let origin = filter.strip_prefix(CLAIM_PREFIX.as_bytes())?;
    u64::from_str_radix(str::from_utf8(origin).ok()?, 16).ok()
}

/// The name of the interest entry by which a node votes for a link.
pub(super) fn vote_name(origin: u64, link_id: u64) -> Vec<u8> {
    let key = LinkKey {
        origin,
        is_spoke: true,
        id: link_id,
    };
    key.name(Some(VOTE_GROUP))
}

/// Decodes all nodes' claims and votes for the links to the hub `origin` from an account's interest.
pub(super) fn read_tally(account: &Account, origin: u64) -> Tally {
    let mut tally = Tally::default();
    account.interest.with_filter(&claim_filter(origin), |interest| {
        for entry in interest.links.iter() {
            let claim = Claim::from_weight(entry.key.id, entry.weight);
            if entry.queue().is_some() {
                tally.votes.push(claim);
            } else {
                tally.claims.push(claim);
            }
        }
    });
    tally
}

/// The filter that holds the offers of the links to the hub `origin`.
pub(in crate::leaf) fn offer_filter(origin: u64) -> Vec<u8> {
    format!("{CLAIM_PREFIX}{origin:x}.offer").into_bytes()
}

/// Decodes the offers of the other links to the same hub as the link `own`.
pub(in crate::leaf) fn other_offers(account: &Account, own: LinkKey) -> Vec<Offer> {
    let offers = account
        .interest
        .with_filter(&offer_filter(own.origin), |interest| {
            let others = interest.links.iter().filter(|entry| entry.key != own);
            others.map(|entry| Offer::from_weight(entry.weight)).collect()
        });
    offers.unwrap_or_default()
}

impl Offer {
    pub(in crate::leaf) fn weight(self) -> u32 {
        ((self.known_nodes as u32) << 1) | u32::from(self.has_storage)
    }

    fn from_weight(weight: u32) -> Self {
        Self {
            has_storage: weight & 1 != 0,
            known_nodes: (weight >> 1) as usize,
        }
    }
}

impl Claim {
    pub(in crate::leaf) fn weight(self) -> u32 {
        let storage = if self.has_storage { STORAGE_BIT } else { 0 };
        (self.term << TERM_SHIFT) | storage | self.state as u32
    }

    fn from_weight(link_id: u64, weight: u32) -> Self {
        Self {
            has_storage: weight & STORAGE_BIT != 0,
            state: STATES[(weight & STATE_MASK) as usize],
            link_id,
            term: weight >> TERM_SHIFT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::machine::MAX_TERM;
    use super::*;

    #[test]
    fn the_encoding_never_changes() {
        for (has_storage, state, term, weight) in [
            (false, State::Standby, 1, 0x08),
            (true, State::Candidate, 2, 0x15),
            (false, State::Minority, 3, 0x1a),
            (true, State::Active, MAX_TERM, 0x8000_0007),
        ] {
            let claim = Claim {
                has_storage,
                state,
                link_id: 7,
                term,
            };
            assert_eq!(claim.weight(), weight);
            assert_eq!(Claim::from_weight(7, weight), claim);
        }
        assert_eq!(claim_filter(0xab), b"$MAINSTEM.LEAF.ab");
        assert_eq!(parse_claim_filter(b"$MAINSTEM.LEAF.ab"), Some(0xab));
        assert_eq!(
            vote_name(2, 1),
            b"\xff \x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x01vote"
        );
    }
}
