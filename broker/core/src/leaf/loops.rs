//! Detects loops of leaf links.
//!
//! As in nats-server, each node announces a random *loop filter*, and closes a link that brings it back. Whoever knows a server's
//! filter can thus disconnect that server, so a hub withholds other servers' filters from a user with permissions.
//!
//! To still find the loops through such links, the hub announces a random *probe* on each, which all servers pass on. A probe
//! shows a loop only if it returns from another cluster than it was sent to. Without a loop, repeating it has no effect.

use super::LeafLink;
use crate::interest::destinations::WORKER_MASK;
use crate::subject;

/// The prefix of loop filters and probes. They need no permission, and carry no messages.
pub(super) const LOOP_PREFIX: &[u8] = b"$LDS.";
const PROBE_PREFIX: &[u8] = b"$LDS.PROBE.";
const RANDOM_DIGITS: usize = 32;

fn random_filter(prefix: &[u8]) -> Vec<u8> {
    let digits = format!("{:0RANDOM_DIGITS$x}", rand::random::<u128>());
    [prefix, digits.as_bytes()].concat()
}

pub(super) fn new_filter() -> Vec<u8> {
    random_filter(LOOP_PREFIX)
}

pub(super) fn new_probe() -> Vec<u8> {
    random_filter(PROBE_PREFIX)
}

pub(super) fn is_probe(filter: &[u8]) -> bool {
    filter.starts_with(PROBE_PREFIX) && filter.len() == PROBE_PREFIX.len() + RANDOM_DIGITS
}

impl LeafLink {
    /// Whether the remote side's announcement of a loop filter shows a loop. It does if this cluster created the filter.
    /// A withheld filter cannot return to its creator, so that shows a loop when it arrives by a second path.
    pub(super) fn closes_loop(&self, filter: &[u8]) -> bool {
        if is_probe(filter) {
            return false;
        }
        let is_withheld = subject::is_literal(filter) && self.policy.borrow().withholds_loop_filter(filter);
        self.account.interest.with_filter(filter, |found| {
            let is_own = !found.taps.is_empty() || found.plain & !WORKER_MASK != 0;
            is_own || (is_withheld && self.has_other(&found.links))
        }) == Some(true)
    }

    /// Whether this link's probe has come back over another cluster's link, on any node.
    pub(super) fn has_probe_returned(&self) -> bool {
        let Some(probe) = &self.probe else {
            return false;
        };
        let interest = &self.account.interest;
        interest.with_filter(probe, |found| self.has_other(&found.links)) == Some(true)
    }
}
