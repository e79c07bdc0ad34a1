//! Searching, sorting and paging.

use std::cmp::Ordering;

use crate::ListQuery;

const DEFAULT_LIMIT: usize = 100;
pub const MAX_LIMIT: usize = 1_000;

#[derive(Debug, thiserror::Error)]
#[error("cannot sort by {wanted:?}; allowed: {allowed}")]
pub struct UnknownSortKey {
    wanted: String,
    allowed: String,
}

/// Case-insensitive substring search.
#[derive(Clone)]
pub struct Matcher(String);

impl Matcher {
    pub fn matches(&self, text: &str) -> bool {
        match self.0.as_bytes() {
            [] => true,
            // ASCII fast path, which avoids an allocation for most names.
            wanted if text.is_ascii() => text
                .as_bytes()
                .windows(wanted.len())
                .any(|part| part.eq_ignore_ascii_case(wanted)),
            _ => fold_case(text).contains(&self.0),
        }
    }
}

/// Lowercases each character independently. `str::to_lowercase` depends on a letter's position in its word.
fn fold_case(text: &str) -> String {
    text.chars().flat_map(char::to_lowercase).collect()
}

impl ListQuery {
    pub fn all() -> Self {
        Self {
            limit: Some(usize::MAX),
            ..Self::default()
        }
    }

    pub fn matcher(&self) -> Matcher {
        Matcher(fold_case(&self.search))
    }

    /// Returns the requested sort key, which must be one of `keys`. Defaults to the first.
    pub fn sort_key(&self, keys: &[&'static str]) -> Result<&'static str, UnknownSortKey> {
        let wanted = self.sort.strip_prefix('-').unwrap_or(&self.sort);
        let key = keys
            .iter()
            .copied()
            .find(|key| wanted.is_empty() || *key == wanted);
        key.ok_or_else(|| UnknownSortKey {
            wanted: wanted.to_owned(),
            allowed: keys.join(", "),
        })
    }

    pub fn is_descending(&self) -> bool {
        self.sort.starts_with('-')
    }

    /// Applies the requested sort direction to an ascending comparison.
    pub fn apply_direction(&self, ordering: Ordering) -> Ordering {
        if self.is_descending() {
            ordering.reverse()
        } else {
            ordering
        }
    }

    fn page_end(&self) -> usize {
        self.offset.saturating_add(self.limit.unwrap_or(DEFAULT_LIMIT))
    }

    /// Sorts `items` and keeps those up to the end of the requested page, which is all that one node can contribute to a merged
    /// list.
    pub fn sort_and_truncate<T>(&self, items: &mut Vec<T>, compare: impl Fn(&T, &T) -> Ordering) {
        if items.len() > self.page_end() {
            items.select_nth_unstable_by(self.page_end(), &compare);
            items.truncate(self.page_end());
        }
        items.sort_unstable_by(compare);
    }

    /// Returns the requested page of a sorted list.
    pub fn take_page<T>(&self, items: Vec<T>) -> Vec<T> {
        items
            .into_iter()
            .take(self.page_end())
            .skip(self.offset)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_ignores_case() {
        let finds = |search: &str, text| {
            ListQuery {
                search: search.into(),
                ..ListQuery::default()
            }
            .matcher()
            .matches(text)
        };
        assert!(finds("", "") && finds("DER", "Orders") && finds("grÜ", "Grüße") && finds("ΟΣ", "ΟΣΑ"));
        assert!(!finds("orders", "order") && !finds("ü", "u"));
    }

    #[test]
    fn merging_truncated_node_lists_gives_the_global_page() {
        for (offset, limit) in [(0, 0), (0, 7), (13, 5), (95, 10), (usize::MAX, 3)] {
            let query = ListQuery {
                offset,
                limit: Some(limit),
                ..ListQuery::default()
            };
            let mut merged = Vec::new();
            for node in [0..10, 10..70, 70..101] {
                let mut items: Vec<u32> = node.map(|n| n * 37 % 101).collect();
                query.sort_and_truncate(&mut items, u32::cmp);
                merged.extend(items);
            }
            query.sort_and_truncate(&mut merged, u32::cmp);
            assert_eq!(
                query.take_page(merged),
                Vec::from_iter((0..101_u32).skip(offset).take(limit))
            );
        }
    }
}
