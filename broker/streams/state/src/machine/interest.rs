//! An index from subjects to the consumers whose filters match them.

use std::collections::{BTreeSet, HashSet};

use mainstem_core::interest::{Trie, Value};

use crate::command::ConsumerId;
use crate::matching::Filters;

/// The consumers that share one filter.
#[derive(Clone, Default)]
struct ConsumerIds(BTreeSet<ConsumerId>);

impl Value for ConsumerIds {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The filters of all of a stream's consumers.
#[derive(Default)]
pub(crate) struct Interest(Trie<ConsumerIds>);

impl Interest {
    pub(crate) fn add(&mut self, id: ConsumerId, filters: &Filters) {
        for filter in trie_filters(filters) {
            self.0.update(filter, |ids| ids.0.insert(id));
        }
    }

    pub(crate) fn remove(&mut self, id: ConsumerId, filters: &Filters) {
        for filter in trie_filters(filters) {
            self.0.update(filter, |ids| ids.0.remove(&id));
        }
    }

    /// Adds the consumers that match any of the subjects to `into`. The consumers of one filter are added once, however many
    /// subjects match it.
    pub(crate) fn collect_matches(&self, subjects: &[Box<[u8]>], into: &mut BTreeSet<ConsumerId>) {
        let mut seen = HashSet::new();
        for subject in subjects {
            self.0.visit(subject, &mut |ids: &ConsumerIds| {
                if seen.insert(std::ptr::from_ref(ids)) {
                    into.extend(&ids.0);
                }
            });
        }
    }

    /// Whether any consumer that matches the subject satisfies `predicate`.
    pub(crate) fn any_match(&self, subject: &[u8], mut predicate: impl FnMut(ConsumerId) -> bool) -> bool {
        let mut found = false;
        self.0.visit(subject, &mut |ids: &ConsumerIds| {
            found = found || ids.0.iter().any(|id| predicate(*id));
        });
        found
    }
}

fn trie_filters(filters: &Filters) -> impl Iterator<Item = &[u8]> {
    let all = filters.is_all().then_some(&b">"[..]);
    all.into_iter().chain(filters.iter())
}
