//! Where values come from, and what is wrong with them: one line a problem, with its place first.

use std::collections::{HashMap, HashSet};

pub use mainstem_text::{Origin, Problem};

use super::lookalike;

/// Lines that one attempt prints at most; the rest is counted.
const MAX_PROBLEMS: usize = 20;

/// All that reading a configuration found out beside the values.
#[derive(Debug, Default)]
pub struct Report {
    problems: Vec<Problem>,
    origins: HashMap<String, Origin>,
    /// Port keys whose last value was `off`.
    off: HashSet<String>,
    /// Dotted paths of all keys, to find the one that was meant.
    known_keys: Vec<String>,
}

impl Report {
    pub fn new(known_keys: Vec<String>) -> Self {
        Self {
            known_keys,
            ..Self::default()
        }
    }

    /// Keys of this name, in whatever section.
    pub fn keys_named(&self, name: &str) -> Vec<&str> {
        let is_named = |key: &&String| key.rsplit('.').next() == Some(name);
        self.known_keys
            .iter()
            .filter(is_named)
            .map(String::as_str)
            .collect()
    }

    /// Notes a problem.
    pub fn problem(&mut self, origin: &Origin, key: impl Into<String>, text: impl Into<String>) {
        self.problems.push(Problem {
            origin: origin.clone(),
            key: key.into(),
            text: text.into(),
        });
    }

    /// Notes a problem of a key whose place is looked up.
    pub fn problem_of(&mut self, key: &str, text: impl Into<String>) {
        let origin = self.origin(key);
        self.problem(&origin, key, text);
    }

    /// Notes where a value was given; the last one counts.
    pub fn given(&mut self, key: &str, origin: &Origin) {
        self.origins.insert(key.to_owned(), origin.clone());
    }

    /// Notes where a section was given; the first one counts, later sources only add to it.
    pub fn section_given(&mut self, key: &str, origin: &Origin) {
        self.origins
            .entry(key.to_owned())
            .or_insert_with(|| origin.clone());
    }

    /// Records whether a key is `off`; the last source wins.
    pub fn set_off(&mut self, key: &str, is_off: bool) {
        if is_off {
            self.off.insert(key.to_owned());
        } else {
            self.off.remove(key);
        }
    }

    pub fn is_off(&self, key: &str) -> bool {
        self.off.contains(key)
    }

    /// Was the key given at all?
    pub fn is_given(&self, key: &str) -> bool {
        self.origins.contains_key(key)
    }

    /// Where the key itself was given.
    pub fn exact_origin(&self, key: &str) -> Origin {
        self.origins.get(key).cloned().unwrap_or(Origin::Default)
    }

    /// Where the key, or the nearest section above it, was given.
    pub fn origin(&self, key: &str) -> Origin {
        let mut key = key;
        loop {
            if let Some(origin) = self.origins.get(key) {
                return origin.clone();
            }
            match key.rfind(['.', '[']) {
                Some(end) => key = &key[..end],
                None => return Origin::Default,
            }
        }
    }

    /// Says of each problem so far which characters of its line can not be seen, or look like others.
    pub fn explain(&mut self, file: &str) {
        for problem in &mut self.problems {
            if let Origin::File { line, .. } = problem.origin
                // Else the value itself is named already.
                && !problem.text.contains("(U+")
                && let Some(found) = lookalike::in_line(file, line)
            {
                problem.text.push_str("; ");
                problem.text.push_str(&found);
            }
        }
    }

    /// Problems so far.
    pub fn problem_count(&self) -> usize {
        self.problems.len()
    }

    pub fn is_clean(&self) -> bool {
        self.problems.is_empty()
    }

    /// Are flags the cause of every problem?
    pub fn is_only_flags(&self) -> bool {
        self.problems
            .iter()
            .all(|problem| matches!(problem.origin, Origin::Flag(_)))
    }

    /// One line a problem, in the order of the file, then environment, then flags.
    pub fn lines(&self) -> Vec<String> {
        let mut problems: Vec<&Problem> = self.problems.iter().collect();
        problems.sort_by(|a, b| a.origin.cmp(&b.origin));
        let mut lines: Vec<String> = problems
            .iter()
            .take(MAX_PROBLEMS)
            .map(ToString::to_string)
            .collect();
        if problems.len() > MAX_PROBLEMS {
            lines.push(format!("and {} more problems", problems.len() - MAX_PROBLEMS));
        }
        lines
    }
}
