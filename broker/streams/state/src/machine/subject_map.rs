//! A hash map by subject that also answers wildcard filters. Only a map that is searched often pays for a sorted index.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::ops::{Bound, Deref};

use foldhash::HashMap;

use crate::matching::{Filters, is_literal, literal_prefix};

/// The sorted index is built once searches have passed over non-matching subjects this many times the map's size.
const SCANS_BEFORE_INDEX: usize = 4;

/// The subjects that start with `prefix`, or only that subject.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SubjectRange<'a> {
    pub(super) prefix: &'a [u8],
    pub(super) is_exact: bool,
}

impl<'a> SubjectRange<'a> {
    /// Sorted, disjoint ranges that contain all matches.
    pub(super) fn covering(filters: &'a Filters) -> Vec<Self> {
        if filters.is_all() {
            return vec![Self::default()];
        }
        let mut ranges: Vec<_> = filters
            .iter()
            .map(|filter| Self {
                prefix: literal_prefix(filter),
                is_exact: is_literal(filter),
            })
            .collect();
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| kept.contains(next.prefix));
        ranges
    }

    fn contains(self, subject: &[u8]) -> bool {
        subject
            .strip_prefix(self.prefix)
            .is_some_and(|rest| rest.is_empty() || !self.is_exact)
    }
}

#[derive(Debug)]
pub(super) struct SubjectMap<V> {
    map: HashMap<Box<[u8]>, V>,
    index: OnceCell<BTreeSet<Box<[u8]>>>,
    /// Subjects that searches have skipped since the last [`Self::retain`].
    skipped: Cell<usize>,
    /// Whether the index was used since the last [`Self::retain`].
    is_used: Cell<bool>,
}

impl<V> Default for SubjectMap<V> {
    fn default() -> Self {
        Self {
            map: HashMap::default(),
            index: OnceCell::new(),
            skipped: Cell::new(0),
            is_used: Cell::new(false),
        }
    }
}

impl<V> Deref for SubjectMap<V> {
    type Target = HashMap<Box<[u8]>, V>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl<V> SubjectMap<V> {
    pub(super) fn get_mut(&mut self, subject: &[u8]) -> Option<&mut V> {
        self.map.get_mut(subject)
    }

    pub(super) fn insert(&mut self, subject: Box<[u8]>, value: V) {
        if let Some(index) = self.index.get_mut() {
            index.insert(subject.clone());
        }
        self.map.insert(subject, value);
    }

    pub(super) fn clear(&mut self) {
        self.map.clear();
        self.index.take();
        self.skipped.set(0);
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&mut V) -> bool) {
        self.skipped.set(0);
        if !self.is_used.take() {
            self.index.take();
        }
        self.map.retain(|subject, value| {
            let is_kept = keep(value);
            if !is_kept && let Some(index) = self.index.get_mut() {
                index.remove(subject);
            }
            is_kept
        });
    }

    /// The matching entries, in any order.
    pub(super) fn matching<'a>(
        &'a self,
        filters: &'a Filters,
    ) -> Box<dyn Iterator<Item = (&'a [u8], &'a V)> + 'a> {
        let ranges = SubjectRange::covering(filters);
        let wants_index =
            self.index.get().is_some() || self.skipped.get() > SCANS_BEFORE_INDEX * self.map.len();
        if !wants_index || ranges.contains(&SubjectRange::default()) {
            return Box::new(self.map.iter().filter_map(move |(subject, value)| {
                let is_match = filters.matches(subject);
                self.skipped
                    .set(self.skipped.get().saturating_add(usize::from(!is_match)));
                is_match.then_some((&**subject, value))
            }));
        }
        self.is_used.set(true);
        let index = self.index.get_or_init(|| self.map.keys().cloned().collect());
        let candidates = ranges.into_iter().flat_map(move |range| {
            index
                .range::<[u8], _>((Bound::Included(range.prefix), Bound::Unbounded))
                .take_while(move |subject| range.contains(subject))
        });
        Box::new(
            candidates
                .filter(move |subject| filters.matches(subject))
                .filter_map(move |subject| Some((&**subject, self.map.get(subject)?))),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_follows_changes_and_is_dropped_when_unused() {
        let mut map = SubjectMap::default();
        let filters = Filters::new(["to.1", "to.1.>", "to.1.a"]);
        let found = |map: &SubjectMap<usize>| {
            let mut values: Vec<_> = map.matching(&filters).map(|(_, value)| *value).collect();
            values.sort_unstable();
            values
        };
        for (value, subject) in ["to.1", "to.1.a", "to.10", "to.1-", "to.2.a"]
            .into_iter()
            .enumerate()
        {
            map.insert(subject.as_bytes().into(), value);
        }
        for _ in 0..3 * SCANS_BEFORE_INDEX {
            assert_eq!(found(&map), [0, 1]);
        }
        map.insert(b"to.1.b".as_slice().into(), 9);
        map.retain(|value| *value != 1);
        assert_eq!((found(&map), map.skipped.get()), (vec![0, 9], 0));
        map.retain(|_| true);
        map.retain(|_| true);
        assert!(map.index.get().is_none());
    }
}
