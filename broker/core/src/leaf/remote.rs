//! What a link's remote side has announced, whether or not it is in effect.

use std::collections::HashMap;

use super::InterestError;
use super::feed::Weights;
use crate::account::Account;
use crate::limits::Limit;
use crate::subject;
use crate::worker::MAX_QUEUE_GROUPS;

/// The memory for one link's remote interest.
const MAX_BYTES: usize = 128 << 20;

/// The approximate size of an entry here, in the trie with its node per token, and in what other links announce.
fn entry_bytes(filter: &[u8], queue: Option<&[u8]>) -> usize {
    64 * (1 + subject::tokens(filter).count()) + 4 * (filter.len() + queue.map_or(0, <[u8]>::len))
}

#[derive(Default)]
pub(super) struct RemoteInterest {
    filters: HashMap<Box<[u8]>, Weights, foldhash::fast::RandomState>,
    count: usize,
    bytes: usize,
}

/// A filter, a queue group and its weight.
pub(super) type Announcement<'a> = (&'a [u8], Option<&'a [u8]>, u32);

impl RemoteInterest {
    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Announcement<'_>> {
        self.filters.iter().flat_map(|(filter, weights)| {
            weights
                .iter()
                .map(move |(queue, weight)| (&**filter, queue.as_deref(), *weight))
        })
    }

    /// Returns whether anything changed. Each entry counts as a subscription of the account.
    pub(super) fn set(
        &mut self,
        account: &Account,
        (filter, queue, weight): Announcement<'_>,
    ) -> Result<bool, InterestError> {
        let bytes = entry_bytes(filter, queue);
        let mut groups = 0;
        if let Some(weights) = self.filters.get_mut(filter) {
            groups = weights.len();
            if let Some(at) = weights.iter().position(|(known, _)| known.as_deref() == queue) {
                if weight > 0 {
                    return Ok(std::mem::replace(&mut weights[at].1, weight) != weight);
                }
                weights.swap_remove(at);
                if weights.is_empty() {
                    self.filters.remove(filter);
                }
                self.count -= 1;
                self.bytes -= bytes;
                account.unsubscribe();
                return Ok(true);
            }
        }
        if weight == 0 {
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
        weights.push((queue.map(Box::from), weight));
        self.count += 1;
        self.bytes += bytes;
        Ok(true)
    }

    pub(super) fn clear(&mut self, account: &Account) {
        (0..self.count).for_each(|_| account.unsubscribe());
        *self = Self::default();
    }
}
