//! Permissions on Kafka's groups and transactional IDs, which are flat names.

use std::sync::Arc;

use super::pattern::{self, Pattern, PatternRule, Side};
use crate::config::SubjectPermission;

pub(super) struct NameRules {
    allow: Option<NameSet>,
    deny: NameSet,
}

struct NameSet {
    /// Names, and prefixes that end in `*`.
    entries: Vec<String>,
    patterns: Vec<Arc<dyn Pattern>>,
}

impl NameSet {
    fn contains(&self, name: &str) -> bool {
        self.has_entry_for(name)
            || self
                .patterns
                .iter()
                .any(|pattern| pattern.covers(name.as_bytes()))
    }

    /// Whether a listed name or prefix matches `name`. If `name` is itself a prefix ending in `*`, an entry must cover all of it.
    fn has_entry_for(&self, name: &str) -> bool {
        self.entries.iter().any(|entry| match entry.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == entry,
        })
    }
}

impl NameRules {
    pub(super) fn new(config: &SubjectPermission, rules: &[PatternRule], side: Side) -> Self {
        let set = |entries: &Vec<String>, is_deny| NameSet {
            entries: entries.clone(),
            patterns: pattern::select(rules, side, is_deny),
        };
        Self {
            allow: config.allow.as_ref().map(|entries| set(entries, false)),
            deny: set(&config.deny, true),
        }
    }

    pub(super) fn allows(&self, name: &str) -> bool {
        self.allow.as_ref().is_none_or(|allow| allow.contains(name)) && !self.deny.contains(name)
    }

    pub(super) fn is_restricted(&self) -> bool {
        !self.allows_all_before_denials() || !self.deny.entries.is_empty() || !self.deny.patterns.is_empty()
    }

    fn allows_all_before_denials(&self) -> bool {
        self.allow
            .as_ref()
            .is_none_or(|allow| allow.entries.iter().any(|entry| entry == "*"))
    }

    /// Whether these rules allow every name that `other` allows. False if that cannot be proved.
    pub(super) fn includes(&self, other: &Self) -> bool {
        let granted = other.allow.as_ref().filter(|set| set.patterns.is_empty());
        if granted.is_some_and(|set| set.entries.is_empty()) {
            return true;
        }
        let is_allowed = self.allows_all_before_denials()
            || self.allow.as_ref().zip(granted).is_some_and(|(allow, granted)| {
                granted.entries.iter().all(|entry| allow.has_entry_for(entry))
            });
        is_allowed
            && self.deny.patterns.is_empty()
            && self
                .deny
                .entries
                .iter()
                .all(|entry| other.deny.has_entry_for(entry))
    }
}
