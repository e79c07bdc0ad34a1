//! Records the origin of each value, and collects problems as lines that start with their location.

use std::collections::{HashMap, HashSet};

pub use mainstem_text::{Origin, Problem};

use super::lookalike;

/// Maximum number of problems printed. The rest are only counted.
const MAX_PROBLEMS: usize = 20;

/// Problems and value origins collected while a configuration is read.
#[derive(Debug, Default)]
pub struct Report {
    problems: Vec<Problem>,
    origins: HashMap<String, Origin>,
    /// Port keys whose last value was `off`.
    off: HashSet<String>,
    /// Dotted paths of all keys, for "did you mean" suggestions.
    known_keys: Vec<String>,
}

impl Report {
    pub fn new(known_keys: Vec<String>) -> Self {
        Self {
            known_keys,
            ..Self::default()
        }
    }

    /// Returns the keys with this name in any section.
    pub fn keys_named(&self, name: &str) -> Vec<&str> {
        let is_named = |key: &&String| key.rsplit('.').next() == Some(name);
        self.known_keys
            .iter()
            .filter(is_named)
            .map(String::as_str)
            .collect()
    }

    /// Records a problem.
    pub fn add_problem(&mut self, origin: &Origin, key: impl Into<String>, text: impl Into<String>) {
        self.problems.push(Problem {
            origin: origin.clone(),
            key: key.into(),
            text: text.into(),
        });
    }

    /// Records a problem at the location where `key` was set.
    pub fn problem_at_key(&mut self, key: &str, text: impl Into<String>) {
        let origin = self.origin(key);
        self.add_problem(&origin, key, text);
    }

    /// Records where a value was set; the last source wins.
    pub fn record_origin(&mut self, key: &str, origin: &Origin) {
        self.origins.insert(key.to_owned(), origin.clone());
    }

    /// Records where a section was declared. The first source wins, since later ones only add to it.
    pub fn record_section_origin(&mut self, key: &str, origin: &Origin) {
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

    /// Whether any source set the key.
    pub fn is_given(&self, key: &str) -> bool {
        self.origins.contains_key(key)
    }

    /// Returns where the key itself was set.
    pub fn exact_origin(&self, key: &str) -> Origin {
        self.origins.get(key).cloned().unwrap_or(Origin::Default)
    }

    /// Returns where the key, or else its nearest enclosing section, was set.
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

    /// Appends a hint to each problem whose source line contains invisible or confusable characters.
    pub fn add_lookalike_hints(&mut self, file: &str) {
        for problem in &mut self.problems {
            if let Origin::File { line, .. } = problem.origin
                // Skip problems that already name the character.
                && !problem.text.contains("(U+")
                && let Some(found) = lookalike::describe_in_line(file, line)
            {
                problem.text.push_str("; ");
                problem.text.push_str(&found);
            }
        }
    }

    pub fn problem_count(&self) -> usize {
        self.problems.len()
    }

    pub fn is_clean(&self) -> bool {
        self.problems.is_empty()
    }

    /// Whether every problem comes from a flag.
    pub fn has_only_flag_problems(&self) -> bool {
        self.problems
            .iter()
            .all(|problem| matches!(problem.origin, Origin::Flag(_)))
    }

    /// Returns one line per problem, ordered by source: file, environment, flags.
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
