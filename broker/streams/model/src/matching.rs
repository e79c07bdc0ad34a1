//! Subject filter sets for consumers and requests.

use std::fmt;
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use mainstem_core::interest::{Trie, Value};
use mainstem_core::subject::is_insertable;
pub use mainstem_core::subject::{
    collide, is_literal, is_subset, is_valid_filter, is_valid_literal, matches, tokens,
};

/// Sets with more filters than this are indexed in a trie.
const MAX_UNINDEXED_FILTERS: usize = 16;

/// A set of filters, any of which may match. An empty set, or one with `>`, matches everything.
#[derive(Clone, Default)]
pub struct Filters {
    filters: Box<[Bytes]>,
    index: Option<Trie<Present>>,
}

#[derive(Clone, Default)]
struct Present(bool);

impl Value for Present {
    fn is_empty(&self) -> bool {
        !self.0
    }
}

impl PartialEq for Filters {
    fn eq(&self, other: &Self) -> bool {
        self.filters == other.filters
    }
}

impl Eq for Filters {}

impl Hash for Filters {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.filters.hash(state);
    }
}

impl fmt::Debug for Filters {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.filters.fmt(out)
    }
}

impl Filters {
    #[inline]
    pub fn all() -> Self {
        Self::default()
    }

    pub fn new<F: AsRef<[u8]>>(filters: impl IntoIterator<Item = F>) -> Self {
        let filters: Vec<Bytes> = filters
            .into_iter()
            .map(|filter| Bytes::copy_from_slice(filter.as_ref()))
            .collect();
        if filters.iter().any(|filter| &filter[..] == b">") {
            return Self::all();
        }
        let is_indexed =
            filters.len() > MAX_UNINDEXED_FILTERS && filters.iter().all(|filter| is_insertable(filter));
        let index = is_indexed.then(|| {
            let mut index = Trie::<Present>::default();
            for filter in &filters {
                index.update(filter, |present| present.0 = true);
            }
            index
        });
        Self {
            filters: filters.into(),
            index,
        }
    }

    /// Whether every subject matches.
    #[inline]
    pub fn is_all(&self) -> bool {
        self.filters.is_empty()
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.filters.iter().map(|filter| &filter[..])
    }

    /// The only matching subject, if the set is a single literal.
    #[inline]
    pub fn literal(&self) -> Option<&[u8]> {
        match &*self.filters {
            [one] if is_literal(one) => Some(one),
            _ => None,
        }
    }

    /// Whether the set is non-empty and has no wildcards.
    #[inline]
    pub fn are_literal(&self) -> bool {
        !self.is_all() && self.iter().all(is_literal)
    }

    #[inline]
    pub fn matches(&self, subject: &[u8]) -> bool {
        let Some(index) = &self.index else {
            return self.is_all() || self.filters.iter().any(|filter| matches(subject, filter));
        };
        let mut is_found = false;
        index.visit(subject, &mut |_| is_found = true);
        is_found
    }
}

/// Whether any token is a wildcard.
pub fn has_wildcard(filter: &str) -> bool {
    !is_literal(filter.as_bytes())
}

/// Whether some subject matches both filters.
pub fn overlap(one: &str, other: &str) -> bool {
    collide(one.as_bytes(), other.as_bytes())
}

/// The common prefix of all subjects that match a filter: its tokens before the first wildcard.
#[inline]
pub fn literal_prefix(filter: &[u8]) -> &[u8] {
    let mut end = 0;
    for token in tokens(filter) {
        if token == b"*" || token == b">" {
            return &filter[..end];
        }
        end = (end + token.len() + 1).min(filter.len());
    }
    filter
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_match_filters() {
        for (subject, filter, expected) in [
            ("a.b", "a.b", true),
            ("a.b", "a.*", true),
            ("a.b", "a.>", true),
            ("a.b", ">", true),
            ("a", "a.>", false),
            ("a.b.c", "a.*", false),
            ("a.b.c", "*.b.>", true),
            ("a.*", "a.b", false),
        ] {
            assert_eq!(
                matches(subject.as_bytes(), filter.as_bytes()),
                expected,
                "{subject} {filter}"
            );
        }
    }

    #[test]
    fn prefixes_end_before_the_first_wildcard() {
        for (filter, prefix) in [
            ("a.b", "a.b"),
            ("a.*.c", "a."),
            (">", ""),
            ("a.>", "a."),
            ("*.a", ""),
        ] {
            assert_eq!(literal_prefix(filter.as_bytes()), prefix.as_bytes(), "{filter}");
        }
    }

    #[test]
    fn a_full_wildcard_makes_a_set_match_everything() {
        let filters = Filters::new(["a.b", ">"]);
        assert!(filters.is_all() && filters.matches(b"x"));
        assert_eq!(Filters::new(["a.b"]).literal(), Some(&b"a.b"[..]));
        assert_eq!(Filters::new(["a.*"]).literal(), None);
    }
}
