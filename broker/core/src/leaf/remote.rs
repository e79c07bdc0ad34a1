//! The interest that a link's remote side has announced. It is kept even while it is denied or the link is on standby.

use std::collections::HashMap;

use super::InterestError;
use super::feed::{QueueWeight, Weights};
use super::loops::is_probe;
use crate::account::Account;
use crate::limits::Limit;
use crate::subject;
use crate::worker::MAX_QUEUE_GROUPS;

/// The memory limit for the interest that one link's remote side announces.
const MAX_BYTES: usize = 128 << 20;
/// The limit on one link's loop probes. They reach other links regardless of permissions, and must not exhaust their limits.
const MAX_PROBES: usize = 1024;

/// Estimates the total memory for one entry of remote interest: in this table, in the trie, and in other links' announcements.
fn entry_bytes(filter: &[u8], queue: Option<&[u8]>) -> usize {
    64 * (1 + subject::tokens(filter).count()) + 4 * (filter.len() + queue.map_or(0, <[u8]>::len))
}

#[derive(Default)]
pub(super) struct RemoteInterest {
    filters: HashMap<Box<[u8]>, Weights, foldhash::fast::RandomState>,
    count: usize,
    bytes: usize,
    probes: usize,
}

/// The interest of plain subscribers or of one queue group in a filter. A weight of 0 withdraws the interest.
#[derive(Clone, Copy)]
pub(super) struct Announcement<'a> {
    pub(super) filter: &'a [u8],
    pub(super) queue: Option<&'a [u8]>,
    pub(super) weight: u32,
}

impl RemoteInterest {
    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Announcement<'_>> {
        self.filters.iter().flat_map(|(filter, weights)| {
            weights.iter().map(move |entry| Announcement {
                filter,
                queue: entry.queue.as_deref(),
                weight: entry.weight,
            })
        })
    }

    /// Adds, updates or removes an entry, and returns whether anything changed. Each entry counts as a subscription of the
    /// account.
    pub(super) fn set(
        &mut self,
        account: &Account,
        Announcement {
            filter,
            queue,
            weight,
        }: Announcement<'_>,
    ) -> Result<bool, InterestError> {
        let bytes = entry_bytes(filter, queue);
        let mut groups = 0;
        if let Some(weights) = self.filters.get_mut(filter) {
            groups = weights.len();
            if let Some(at) = weights.iter().position(|known| known.queue.as_deref() == queue) {
                if weight > 0 {
                    return Ok(std::mem::replace(&mut weights[at].weight, weight) != weight);
                }
                weights.swap_remove(at);
                if weights.is_empty() {
                    self.filters.remove(filter);
                }
                self.count -= 1;
                self.bytes -= bytes;
                self.probes -= usize::from(is_probe(filter));
                account.unsubscribe();
                return Ok(true);
            }
        }
        if weight == 0 {
            return Ok(false);
        }
        // The entry is new, so the limits of the link and of the account apply.
        if self.probes == MAX_PROBES && is_probe(filter) {
            Limit::LeafInterest.report_in(&account.name, "ignored a loop probe of a leaf link");
            return Ok(false);
        }
        if groups > MAX_QUEUE_GROUPS || self.bytes + bytes > MAX_BYTES {
            Limit::LeafInterest.report_in(&account.name, "refused a subscription of a leaf link");
            return Err(InterestError::Limit);
        }
        if !account.try_subscribe() {
            return Err(InterestError::Limit);
        }
        let weights = self
            .filters
            .entry(filter.into())
            .or_insert_with(|| Vec::with_capacity(1));
        weights.push(QueueWeight {
            queue: queue.map(Box::from),
            weight,
        });
        self.count += 1;
        self.bytes += bytes;
        self.probes += usize::from(is_probe(filter));
        Ok(true)
    }

    pub(super) fn clear(&mut self, account: &Account) {
        (0..self.count).for_each(|_| account.unsubscribe());
        *self = Self::default();
    }
}
