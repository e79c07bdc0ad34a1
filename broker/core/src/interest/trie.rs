//! A persistent trie of subject filters, used for both per-worker and node-wide subscription interest.
//!
//! Updates use `Arc::make_mut` at each node: a uniquely owned trie is changed in place, while one that is shared with readers
//! has the affected path copied.

use std::sync::Arc;

use super::children::Children;
use crate::subject;

/// The value stored for a filter.
pub trait Value: Clone + Default {
    /// Whether the value can be removed and its path pruned.
    fn is_empty(&self) -> bool;
}

/// A map from subject filters to values.
#[derive(Clone)]
pub struct Trie<V> {
    root: Arc<Node<V>>,
}

/// One token of a filter. A trailing `>` has no node: its value is stored in its parent.
#[derive(Clone)]
pub(super) struct Node<V> {
    pub(super) token: Arc<[u8]>,
    pub(super) hash: u64,
    children: Children<V>,
    star: Option<Arc<Node<V>>>,
    exact: Option<Arc<V>>,
    full_wildcard: Option<Arc<V>>,
}

impl<V> Node<V> {
    pub(super) fn new(token: &[u8], hash: u64) -> Self {
        Self {
            token: Arc::from(token),
            hash,
            children: Children::new(),
            star: None,
            exact: None,
            full_wildcard: None,
        }
    }

    fn is_empty(&self) -> bool {
        self.exact.is_none()
            && self.full_wildcard.is_none()
            && self.star.is_none()
            && self.children.is_empty()
    }
}

impl<V: Value> Default for Trie<V> {
    fn default() -> Self {
        Self {
            root: Arc::new(Node::new(b"", 0)),
        }
    }
}

impl<V: Value> Trie<V> {
    /// Updates the value of `filter`, which must be insertable. The path is created or pruned as needed.
    pub fn update<R>(&mut self, filter: &[u8], change: impl FnOnce(&mut V) -> R) -> R {
        debug_assert!(subject::is_insertable(filter), "filter {filter:?}");
        let mut tokens = subject::tokens(filter).peekable();
        update(Arc::make_mut(&mut self.root), &mut tokens, change)
    }

    /// Copies the value of `filter` from a newer version, sharing the last node of its path with that version.
    pub(super) fn copy_from_newer(&mut self, filter: &[u8], newer: &Self) {
        let mut tokens = subject::tokens(filter).peekable();
        copy_from_newer(Arc::make_mut(&mut self.root), &newer.root, &mut tokens);
    }

    /// Visits the value of every filter that matches `subject`. Returns the number of significant tokens: all subjects that
    /// start with these and have more tokens match the same filters.
    pub fn visit<'t>(&'t self, subject: &[u8], visit: &mut impl FnMut(&'t V)) -> usize {
        visit_node(&self.root, subject::tokens(subject), 0, visit)
    }

    /// Whether subjects of the form `parent.x` can match different filters, depending on `x`.
    pub(super) fn distinguishes_children(&self, parent: &[u8]) -> bool {
        has_literal_child(&self.root, subject::tokens(parent))
    }

    /// Whether any filter starts with this literal token.
    pub(super) fn has_first_token(&self, token: &[u8]) -> bool {
        self.root.children.get(token).is_some()
    }

    /// Visits every filter and its value, in no particular order.
    pub fn for_each<'t>(&'t self, visit: &mut dyn FnMut(&[u8], &'t V)) {
        visit_subtree(&self.root, &mut Vec::new(), visit);
    }

    /// Returns the value of exactly this filter.
    pub fn get(&self, filter: &[u8]) -> Option<&V> {
        let mut node = &*self.root;
        let mut tokens = subject::tokens(filter).peekable();
        while let Some(token) = tokens.next() {
            node = match token {
                b">" if tokens.peek().is_none() => return node.full_wildcard.as_deref(),
                b"*" => node.star.as_deref()?,
                _ => node.children.get(token)?,
            };
        }
        node.exact.as_deref()
    }
}

fn update<'a, V: Value, R>(
    node: &mut Node<V>,
    tokens: &mut std::iter::Peekable<impl Iterator<Item = &'a [u8]>>,
    change: impl FnOnce(&mut V) -> R,
) -> R {
    let Some(token) = tokens.next() else {
        return update_value(&mut node.exact, change);
    };
    match token {
        b">" if tokens.peek().is_none() => update_value(&mut node.full_wildcard, change),
        b"*" => {
            let star = node.star.get_or_insert_with(|| Arc::new(Node::new(b"*", 0)));
            let result = update(Arc::make_mut(star), tokens, change);
            if star.is_empty() {
                node.star = None;
            }
            result
        }
        _ => {
            let child = node.children.get_or_insert(token);
            let result = update(child, tokens, change);
            if child.is_empty() {
                node.children.remove(token);
            }
            result
        }
    }
}

fn copy_from_newer<'a, V: Value>(
    node: &mut Node<V>,
    newer: &Node<V>,
    tokens: &mut std::iter::Peekable<impl Iterator<Item = &'a [u8]>>,
) {
    let Some(token) = tokens.next() else { return };
    let is_last = tokens.peek().is_none();
    match token {
        b">" if is_last => node.full_wildcard.clone_from(&newer.full_wildcard),
        b"*" => match (&mut node.star, &newer.star) {
            (Some(star), Some(newer)) if !is_last => copy_from_newer(Arc::make_mut(star), newer, tokens),
            (star, newer) => star.clone_from(newer),
        },
        _ => match newer.children.get(token) {
            None => node.children.remove(token),
            Some(newer) if is_last || node.children.get(token).is_none() => node.children.put(newer),
            Some(newer) => copy_from_newer(node.children.get_or_insert(token), newer, tokens),
        },
    }
}

fn update_value<V: Value, R>(slot: &mut Option<Arc<V>>, change: impl FnOnce(&mut V) -> R) -> R {
    let value = Arc::make_mut(slot.get_or_insert_default());
    let result = change(value);
    if value.is_empty() {
        *slot = None;
    }
    result
}

/// Visits the values of a node and its descendants. `path` is the node's filter.
fn visit_subtree<'t, V: Value>(node: &'t Node<V>, path: &mut Vec<u8>, visit: &mut dyn FnMut(&[u8], &'t V)) {
    let len = path.len();
    let descend = |path: &mut Vec<u8>, token: &[u8]| {
        if len > 0 {
            path.push(subject::SEPARATOR);
        }
        path.extend_from_slice(token);
    };
    if let Some(value) = &node.exact {
        visit(path, value);
    }
    if let Some(value) = &node.full_wildcard {
        descend(path, b">");
        visit(path, value);
        path.truncate(len);
    }
    let mut below = |next: &'t Node<V>| {
        descend(path, &next.token);
        visit_subtree(next, path, visit);
        path.truncate(len);
    };
    if let Some(star) = &node.star {
        below(star);
    }
    node.children.for_each(&mut below);
}

fn visit_node<'t, 'a, V: Value>(
    node: &'t Node<V>,
    mut tokens: impl Iterator<Item = &'a [u8]> + Clone,
    depth: usize,
    visit: &mut impl FnMut(&'t V),
) -> usize {
    let Some(token) = tokens.next() else {
        if let Some(value) = &node.exact {
            visit(value);
        }
        return depth;
    };
    if let Some(value) = &node.full_wildcard {
        visit(value);
    }
    if node.star.is_none() && node.children.is_empty() {
        return depth;
    }
    let mut significant_tokens = depth + 1;
    if let Some(child) = node.children.get(token) {
        significant_tokens = significant_tokens.max(visit_node(child, tokens.clone(), depth + 1, visit));
    }
    if let Some(star) = &node.star {
        significant_tokens = significant_tokens.max(visit_node(star, tokens, depth + 1, visit));
    }
    significant_tokens
}

/// Whether any filter that matches these tokens continues with a literal token.
fn has_literal_child<'a, V>(node: &Node<V>, mut tokens: impl Iterator<Item = &'a [u8]> + Clone) -> bool {
    let Some(token) = tokens.next() else {
        return !node.children.is_empty();
    };
    let child = node.children.get(token);
    child.is_some_and(|child| has_literal_child(child, tokens.clone()))
        || node
            .star
            .as_ref()
            .is_some_and(|star| has_literal_child(star, tokens))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::subject::is_subset;

    #[derive(Clone, Default, Debug, PartialEq)]
    struct Ids(Vec<u32>);

    impl Value for Ids {
        fn is_empty(&self) -> bool {
            self.0.is_empty()
        }
    }

    fn matches(trie: &Trie<Ids>, subject: &str) -> Vec<u32> {
        let mut found = Vec::new();
        trie.visit(subject.as_bytes(), &mut |ids| found.extend_from_slice(&ids.0));
        found.sort_unstable();
        found
    }

    fn all_entries(trie: &Trie<Ids>) -> BTreeMap<String, Vec<u32>> {
        let mut listed = BTreeMap::new();
        trie.for_each(&mut |filter, ids| {
            listed.insert(String::from_utf8_lossy(filter).into_owned(), ids.0.clone());
        });
        listed
    }

    #[test]
    fn wildcards_match() {
        let mut trie = Trie::default();
        for (id, filter) in ["a.b", "a.*", "a.>", ">", "*", "*.b", "a"].iter().enumerate() {
            trie.update(filter.as_bytes(), |ids: &mut Ids| ids.0.push(id as u32));
        }
        assert_eq!(matches(&trie, "a.b"), [0, 1, 2, 3, 5]);
        assert_eq!(matches(&trie, "a"), [3, 4, 6]);
        assert_eq!(matches(&trie, "a.b.c"), [2, 3]);
        assert_eq!(trie.get(b"a.>").map(|ids| ids.0.clone()), Some(vec![2]));
    }

    #[test]
    fn a_copy_does_not_see_later_changes() {
        let mut trie = Trie::default();
        for id in 0..5000 {
            trie.update(format!("a.{id}.c").as_bytes(), |ids: &mut Ids| ids.0.push(id));
        }
        let old = trie.clone();
        trie.update(b"a.7.c", |ids| ids.0.clear());
        trie.update(b"a.7.*", |ids| ids.0.push(1));
        assert_eq!(matches(&old, "a.7.c"), [7]);
        assert_eq!(matches(&trie, "a.7.c"), [1]);
        assert_eq!(matches(&trie, "a.4999.c"), [4999]);
    }

    fn filter() -> impl Strategy<Value = String> {
        let token = prop_oneof![Just("a"), Just("b"), Just("c"), Just("*")];
        (proptest::collection::vec(token, 1..4), any::<bool>()).prop_map(|(mut tokens, full)| {
            if full {
                tokens.push(">");
            }
            tokens.join(".")
        })
    }

    proptest! {
        #[test]
        fn alternating_versions_stay_equal(
            steps in proptest::collection::vec((filter(), 0u32..3, any::<bool>(), any::<bool>()), 0..60),
        ) {
            let mut now = Trie::default();
            let mut next = Trie::default();
            let mut behind: Option<String> = None;
            for (filter, id, insert, shares) in steps {
                if shares {
                    next = Trie::clone(&now);
                } else if let Some(filter) = behind.take() {
                    next.copy_from_newer(filter.as_bytes(), &now);
                }
                let before = all_entries(&now);
                next.update(filter.as_bytes(), |ids: &mut Ids| {
                    ids.0.retain(|have| *have != id);
                    if insert {
                        ids.0.push(id);
                    }
                });
                prop_assert_eq!(all_entries(&now), before, "readers see no change");
                let mut expected = now.clone();
                expected.update(filter.as_bytes(), |ids: &mut Ids| {
                    ids.0.retain(|have| *have != id);
                    if insert {
                        ids.0.push(id);
                    }
                });
                prop_assert_eq!(all_entries(&next), all_entries(&expected));
                prop_assert_eq!(next.root.is_empty(), all_entries(&next).is_empty(), "the path is pruned");
                std::mem::swap(&mut now, &mut next);
                behind = Some(filter);
            }
        }

        #[test]
        fn agrees_with_a_list_of_filters(
            steps in proptest::collection::vec((filter(), 0u32..3, any::<bool>()), 0..60),
            subjects in proptest::collection::vec("[abc](\\.[abc]){0,3}", 8),
        ) {
            let mut trie = Trie::default();
            let mut model: BTreeMap<(String, u32), ()> = BTreeMap::new();
            for (filter, id, insert) in steps {
                trie.update(filter.as_bytes(), |ids: &mut Ids| {
                    ids.0.retain(|have| *have != id);
                    if insert {
                        ids.0.push(id);
                    }
                });
                if insert { model.insert((filter, id), ()); } else { model.remove(&(filter, id)); }
            }
            for subject in subjects {
                let mut expected: Vec<u32> = model.keys()
                    .filter(|(filter, _)| is_subset(subject.as_bytes(), filter.as_bytes()))
                    .map(|(_, id)| *id).collect();
                expected.sort_unstable();
                prop_assert_eq!(matches(&trie, &subject), expected.clone());
                if !trie.distinguishes_children(subject.as_bytes()) {
                    let of = |last| matches(&trie, &format!("{subject}.{last}"));
                    prop_assert!(["a", "b", "c"].into_iter().all(|last| of(last) == of("zz")));
                }
                let significant_tokens = trie.visit(subject.as_bytes(), &mut |_| {});
                let tokens: Vec<&str> = subject.split('.').collect();
                if significant_tokens < tokens.len() {
                    let first = tokens[..significant_tokens].join(".");
                    for rest in ["a", "zz", "b.c.zz.a"] {
                        let other = [&first, rest].into_iter().filter(|part| !part.is_empty());
                        let other = other.map(ToString::to_string).collect::<Vec<_>>().join(".");
                        prop_assert_eq!(matches(&trie, &other), expected.clone());
                    }
                }
            }
            let mut listed = Vec::new();
            trie.for_each(&mut |filter, ids| {
                listed.extend(ids.0.iter().map(|id| (String::from_utf8_lossy(filter).into_owned(), *id)));
            });
            listed.sort();
            prop_assert_eq!(&listed, &model.keys().cloned().collect::<Vec<_>>());
            for (filter, id) in model.keys() {
                trie.update(filter.as_bytes(), |ids| ids.0.retain(|have| have != id));
            }
            prop_assert!(trie.root.is_empty());
        }
    }
}
