//! Linearizability checker for compare-and-set keys. Successful updates are totally ordered by revision, and a read must see at
//! least the highest revision that any client had observed when the read started.

use std::collections::{BTreeMap, HashMap, HashSet};

use anyhow::{Context, Result};

use crate::torture::run_state::{Findings, Violation};

/// A revision of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRevision {
    pub revision: u64,
    pub key: String,
    /// The revision that the writer expected to replace.
    pub expected: u64,
    /// Unique across all writes.
    pub value: String,
}

impl KeyRevision {
    /// Parses a value of the form `<node>.<client>.<number> <expected>`.
    pub fn parse(revision: u64, subject: &str, payload: &[u8]) -> Result<KeyRevision> {
        let text = std::str::from_utf8(payload)?;
        let (_, expected) = text.split_once(' ').context("a value")?;
        Ok(KeyRevision {
            revision,
            key: subject.to_owned(),
            expected: expected.parse()?,
            value: text.to_owned(),
        })
    }
}

/// Everything that the clients have observed about the keys.
#[derive(Default)]
pub struct History {
    /// The highest observed revision of each key, and the operation that reported it.
    highest: BTreeMap<String, (u64, String)>,
    /// Key and value of each acknowledged or read revision.
    seen: BTreeMap<u64, (String, String)>,
    pub acknowledged: u64,
    /// The key of each attempted write, by value.
    sent: HashMap<String, String>,
    refused: HashSet<String>,
    findings: Findings,
}

impl History {
    pub fn new(findings: Findings) -> History {
        History {
            findings,
            ..History::default()
        }
    }

    /// Returns the lowest revision of `key` that an operation starting now may observe.
    pub fn min_visible_revision(&self, key: &str) -> u64 {
        self.highest.get(key).map_or(0, |(revision, _)| *revision)
    }

    /// Records an attempted write. Returns the key's [`History::min_visible_revision`].
    pub fn record_write_attempt(&mut self, key: &str, value: &str) -> u64 {
        self.sent.insert(value.to_owned(), key.to_owned());
        self.min_visible_revision(key)
    }

    /// Returns the highest acknowledged or read revision.
    pub fn last_revision(&self) -> Option<u64> {
        self.seen.keys().next_back().copied()
    }

    fn raise_highest(&mut self, key: &str, revision: u64, source: &str) {
        let highest = self.highest.entry(key.to_owned()).or_default();
        if revision > highest.0 {
            *highest = (revision, source.to_owned());
        }
    }

    fn record_value(&mut self, key: &str, revision: u64, value: &str) {
        if revision == 0 {
            return;
        }
        let now = (key.to_owned(), value.to_owned());
        let seen = self.seen.entry(revision).or_insert_with(|| now.clone());
        self.findings.check(*seen == now, Violation::Diverged, || {
            format!("{revision} was {seen:?}, and is {now:?}")
        });
    }

    /// Records a read. `min_revision` is the result of [`History::min_visible_revision`] from before the read.
    pub fn record_read(
        &mut self,
        min_revision: u64,
        key: &str,
        revision: u64,
        value: &str,
        description: &str,
    ) {
        self.findings.check(revision >= min_revision, Violation::Stale, || {
            let highest = self.highest.get(key);
            format!("{description} shows {key} at {revision}: {min_revision} was known before it began, now {highest:?}")
        });
        self.findings
            .check(!self.refused.contains(value), Violation::TookEffect, || {
                format!("{description} shows {key} at {revision} with a value that was refused: {value}")
            });
        self.raise_highest(key, revision, description);
        self.record_value(key, revision, value);
    }

    pub fn record_write(&mut self, min_revision: u64, key: &str, revision: u64, value: &str) {
        self.findings
            .check(revision > min_revision, Violation::Backwards, || {
                format!("{key} is set at {revision}: {min_revision} was known before it began")
            });
        self.acknowledged += 1;
        self.raise_highest(key, revision, &format!("the acknowledgement of {value}"));
        self.record_value(key, revision, value);
    }

    /// Records a refused write. `actual` is the key's current revision, if the broker reported it.
    pub fn record_refusal(
        &mut self,
        min_revision: u64,
        key: &str,
        expected: u64,
        value: &str,
        actual: Option<u64>,
    ) {
        self.refused.insert(value.to_owned());
        let Some(actual) = actual else { return };
        self.findings
            .check(actual != expected && actual >= min_revision, Violation::Stale, || {
                format!(
                    "{key} is said to be at {actual}, {expected} was expected, {min_revision} was known before it began"
                )
            });
        self.raise_highest(key, actual, &format!("the refusal of {value}"));
    }

    /// Compares the history with all stored revisions, given in order.
    pub fn check(&self, steps: &[KeyRevision]) {
        let findings = &self.findings;
        let mut last_revision: HashMap<&str, u64> = HashMap::new();
        let mut values = HashSet::new();
        let by_revision: BTreeMap<u64, &KeyRevision> =
            steps.iter().map(|step| (step.revision, step)).collect();
        for step in steps {
            let before = last_revision.insert(&step.key, step.revision).unwrap_or(0);
            findings.check(before == step.expected, Violation::Twice, || {
                format!("{step:?} replaced revision {before}")
            });
            findings.check(values.insert(&step.value), Violation::Twice, || {
                format!("{step:?} is there again")
            });
            findings.check(!self.refused.contains(&step.value), Violation::TookEffect, || {
                format!("{step:?} was refused")
            });
            let is_sent = self.sent.get(&step.value) == Some(&step.key);
            findings.check(is_sent, Violation::Invented, || format!("{step:?}"));
        }
        for (revision, (key, value)) in &self.seen {
            let step = by_revision.get(revision);
            let is_same = step.is_some_and(|step| (&step.key, &step.value) == (key, value));
            findings.check(is_same, Violation::Lost, || {
                format!("revision {revision} was {value:?} of {key}, and is {step:?}")
            });
        }
        // Acknowledged and read revisions were checked above; the remaining ones were reported by refusals.
        let from_refusals = self
            .highest
            .iter()
            .filter(|(_, (revision, _))| !self.seen.contains_key(revision));
        for (key, (revision, source)) in from_refusals {
            let is_same_key = by_revision.get(revision).is_some_and(|step| step.key == *key);
            findings.check(*revision == 0 || is_same_key, Violation::Invented, || {
                format!("{key} was never at {revision}, as {source} says")
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(revision: u64, expected: u64, value: &str) -> KeyRevision {
        KeyRevision {
            revision,
            key: "k".to_owned(),
            expected,
            value: value.to_owned(),
        }
    }

    fn violations(scenario: impl FnOnce(&mut History)) -> Vec<Violation> {
        let findings = Findings::default();
        let mut history = History::new(findings.clone());
        for value in ["a", "b", "c"] {
            history.record_write_attempt("k", value);
        }
        scenario(&mut history);
        findings.kinds()
    }

    #[test]
    fn a_valid_history_passes() {
        let found = violations(|history| {
            history.record_write(0, "k", 1, "a");
            history.record_read(1, "k", 1, "a", "");
            history.record_refusal(1, "k", 0, "b", Some(1));
            history.record_read(1, "k", 2, "c", "");
            history.check(&[step(1, 0, "a"), step(2, 1, "c")]);
        });
        assert_eq!(found, []);
    }

    #[test]
    fn a_stale_read_is_found() {
        let found = violations(|history| {
            history.record_write(0, "k", 1, "a");
            history.record_write(1, "k", 2, "b");
            let min_revision = history.min_visible_revision("k");
            history.record_read(min_revision, "k", 1, "a", "");
        });
        assert_eq!(found, [Violation::Stale]);
    }

    #[test]
    fn two_updates_of_one_revision_are_found() {
        let found = violations(|history| history.check(&[step(1, 0, "a"), step(2, 1, "b"), step(3, 1, "c")]));
        assert_eq!(found, [Violation::Twice]);
    }

    #[test]
    fn a_lost_update_is_found() {
        let found = violations(|history| {
            history.record_write(0, "k", 1, "a");
            history.check(&[]);
        });
        assert_eq!(found, [Violation::Lost]);
    }

    #[test]
    fn a_refusal_that_took_effect_is_found() {
        let found = violations(|history| {
            history.record_refusal(0, "k", 0, "a", None);
            history.check(&[step(1, 0, "a")]);
        });
        assert_eq!(found, [Violation::TookEffect]);
    }

    #[test]
    fn a_wrong_refusal_is_found() {
        let found = violations(|history| {
            history.record_write(0, "k", 5, "a");
            history.record_refusal(5, "k", 5, "b", Some(5));
            history.record_refusal(5, "k", 5, "c", Some(4));
        });
        assert_eq!(found, [Violation::Stale, Violation::Stale]);
    }

    #[test]
    fn conflicting_values_at_one_revision_are_found() {
        let found = violations(|history| {
            history.record_write(0, "k", 1, "a");
            history.record_read(1, "k", 1, "b", "");
        });
        assert_eq!(found, [Violation::Diverged]);
    }

    #[test]
    fn a_response_for_another_key_is_found() {
        let found = violations(|history| {
            history.record_write(0, "k", 1, "a");
            history.record_read(0, "other", 1, "a", "");
        });
        assert_eq!(found, [Violation::Diverged]);
    }

    #[test]
    fn a_value_that_was_never_sent_is_found() {
        let found = violations(|history| history.check(&[step(1, 0, "strange")]));
        assert_eq!(found, [Violation::Invented]);
    }

    #[test]
    fn a_refusal_with_a_nonexistent_revision_is_found() {
        let found = violations(|history| {
            history.record_refusal(0, "k", 0, "b", Some(9));
            history.check(&[step(1, 0, "a")]);
        });
        assert_eq!(found, [Violation::Invented]);
    }
}
