//! One allow or deny list of subjects.

use std::sync::Arc;

use super::{Pattern, WildcardScope, is_below_queue, split_queue};
use crate::interest::{Trie, Value};
use crate::{domain, subject};

/// A set of filters, some of them for queue groups only.
pub(super) struct SubjectSet {
    trie: Trie<Entries>,
    /// The configured filters, followed by the [long forms](domain::long_form_of_rule) that they imply.
    pub(super) filters: Vec<(String, Option<String>)>,
    pub(super) configured_count: usize,
    pub(super) patterns: Vec<Arc<dyn Pattern>>,
}

#[derive(Clone, Default)]
struct Entries {
    plain: bool,
    queues: Vec<String>,
}

impl Value for Entries {
    fn is_empty(&self) -> bool {
        !self.plain && self.queues.is_empty()
    }
}

/// The rules that match a subject: whether any has no queue group, and the queue groups that the others name.
#[derive(Default)]
pub(super) struct Lookup<'a> {
    pub(super) plain: bool,
    pub(super) queues: Vec<&'a str>,
}

impl SubjectSet {
    pub(super) fn new(entries: &[String], patterns: Vec<Arc<dyn Pattern>>) -> Self {
        let mut trie = Trie::default();
        let mut filters = Vec::new();
        let mut implied = Vec::new();
        for (subject, queue) in entries.iter().filter_map(|entry| split_queue(entry)) {
            if !subject::is_insertable(subject.as_bytes()) {
                continue;
            }
            filters.push((subject.to_owned(), queue.map(str::to_owned)));
            if let Some(long) = domain::long_form_of_rule(subject) {
                implied.push((long, queue.map(str::to_owned)));
            }
        }
        let configured_count = filters.len();
        filters.append(&mut implied);
        for (subject, queue) in &filters {
            trie.update(subject.as_bytes(), |rules: &mut Entries| match queue {
                Some(queue) => rules.queues.push(queue.clone()),
                None => rules.plain = true,
            });
        }
        Self {
            trie,
            filters,
            configured_count,
            patterns,
        }
    }

    pub(super) fn unless_empty(entries: &[String], patterns: Vec<Arc<dyn Pattern>>) -> Option<Self> {
        (!entries.is_empty() || !patterns.is_empty()).then(|| Self::new(entries, patterns))
    }

    pub(super) fn overlaps(&self, filter: &[u8], scope: WildcardScope) -> bool {
        let skips_system = scope == WildcardScope::Topics && !filter.starts_with(b"$");
        self.filters.iter().any(|(rule, queue)| {
            queue.is_none()
                && !(skips_system && rule.starts_with('$'))
                && subject::collide(rule.as_bytes(), filter)
        }) || self
            .patterns
            .iter()
            .any(|pattern| pattern.overlaps(filter, scope))
    }

    /// Whether these deny rules match a publish subject. A subject with a NUL byte always matches, because a client written in C
    /// would truncate it to a different subject.
    pub(super) fn forbids(&self, subject: &[u8]) -> bool {
        self.matches(subject)
            || subject.contains(&0)
            || subject::split_at_queue(subject).is_some_and(|(queue, _)| self.matches(queue))
    }

    pub(super) fn matches(&self, subject: &[u8]) -> bool {
        if has_empty_token(subject) {
            return false;
        }
        let mut found = false;
        self.trie.visit(subject, &mut |entries| found |= entries.plain);
        found || self.has_covering_pattern(subject)
    }

    pub(super) fn lookup(&self, subject: &[u8]) -> Lookup<'_> {
        let mut found = Lookup::default();
        if has_empty_token(subject) {
            return found;
        }
        self.trie.visit(subject, &mut |entries: &Entries| {
            found.plain |= entries.plain;
            found.queues.extend(entries.queues.iter().map(String::as_str));
        });
        found.plain = found.plain || self.has_covering_pattern(subject);
        found
    }

    /// Like `lookup`, for a filter: an entry counts only if it covers everything that the filter matches. The trie would treat
    /// `>` as a token, so that `a.*` would allow `a.>`.
    pub(super) fn covering(&self, filter: &[u8]) -> Lookup<'_> {
        if !filter.ends_with(b">") {
            return self.lookup(filter);
        }
        let mut found = Lookup::default();
        for (entry, queue) in &self.filters {
            if subject::is_subset(filter, entry.as_bytes()) {
                match queue {
                    Some(queue) => found.queues.push(queue),
                    None => found.plain = true,
                }
            }
        }
        found.plain = found.plain || self.has_covering_pattern(filter);
        found
    }

    fn has_covering_pattern(&self, filter: &[u8]) -> bool {
        self.patterns.iter().any(|pattern| pattern.covers(filter))
    }
}

/// Whether the first pair of allow and deny sets permits everything that the second one does. False if that cannot be proved.
pub(super) fn includes(
    [allow, deny]: [Option<&SubjectSet>; 2],
    [other_allow, other_deny]: [Option<&SubjectSet>; 2],
) -> bool {
    if allow.is_none() && deny.is_none() {
        return true;
    }
    if [other_allow, deny]
        .into_iter()
        .flatten()
        .any(|set| !set.patterns.is_empty())
    {
        return false;
    }
    let everything = [(">".to_owned(), None)];
    let granted = other_allow.map_or(&everything[..], |set| &set.filters);
    let has_entry = |set: &SubjectSet, entry: &(String, Option<String>)| {
        set.covering(entry.0.as_bytes()).plain || set.filters.contains(entry)
    };
    granted.iter().all(|entry| {
        let mut denied = deny.iter().flat_map(|set| &set.filters);
        allow.is_none_or(|allow| has_entry(allow, entry))
            && denied.all(|rule| {
                let applies = subject::collide(rule.0.as_bytes(), entry.0.as_bytes())
                    || is_below_queue(entry.0.as_bytes(), &rule.0);
                !applies || other_deny.is_some_and(|set| has_entry(set, rule))
            })
    })
}

/// Whether the subject has an empty token, in which case no rule matches it.
fn has_empty_token(subject: &[u8]) -> bool {
    subject::tokens(subject).any(<[u8]>::is_empty)
}
