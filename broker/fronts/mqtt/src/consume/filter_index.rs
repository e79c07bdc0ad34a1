//! Matches a batch of stored messages against one client's subscriptions without trying every pair.

use mainstem_core::interest::{Trie, Value};

pub(crate) struct FilterIndex(Trie<Positions>);

#[derive(Clone, Default)]
struct Positions(Vec<usize>);

impl Value for Positions {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FilterIndex {
    /// Builds the index. Each item is the subject filters of one subscription, which do not overlap each other.
    pub(crate) fn new<'a>(subscriptions: impl Iterator<Item = &'a Vec<Vec<u8>>>) -> Self {
        let mut trie = Trie::<Positions>::default();
        for (position, filters) in subscriptions.enumerate() {
            for filter in filters {
                trie.update(filter, |positions| positions.0.push(position));
            }
        }
        Self(trie)
    }

    /// The positions of the subscriptions that match.
    pub(crate) fn matching(&self, subject: &[u8]) -> Vec<usize> {
        let mut found = Vec::new();
        self.0
            .visit(subject, &mut |positions| found.extend_from_slice(&positions.0));
        found
    }
}
