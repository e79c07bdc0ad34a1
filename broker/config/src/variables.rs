//! Values of the form `${NAME}`, which are read from the environment.

use std::collections::HashSet;
use std::env::{self, VarError};

use super::report::{Origin, Report};
use super::yaml::{Body, Node};

/// Resolves references, and remembers the variables that they name.
pub struct Variables<'a> {
    /// Takes precedence over the process's environment.
    overrides: &'a [(String, String)],
    referenced: HashSet<String>,
}

impl<'a> Variables<'a> {
    pub fn new(overrides: &'a [(String, String)]) -> Self {
        Self {
            overrides,
            referenced: HashSet::new(),
        }
    }

    pub fn is_referenced(&self, name: &str) -> bool {
        self.referenced.contains(name)
    }

    /// Replaces every reference below `node`, whose key is `path`. Returns false after reporting one that cannot be resolved.
    pub fn expand(&mut self, node: &mut Node, path: &str, report: &mut Report) -> bool {
        let mut is_resolved = true;
        match &mut node.body {
            Body::Map(pairs) => {
                for (key, child) in pairs {
                    let path = format!("{path}.{}", key.text);
                    is_resolved &= self.expand(child, path.trim_start_matches('.'), report);
                }
            }
            Body::List(items) => {
                for (index, item) in items.iter_mut().enumerate() {
                    is_resolved &= self.expand(item, &format!("{path}[{index}]"), report);
                }
            }
            Body::Scalar { text, .. } => {
                match self.resolve(text) {
                    // Treat the value as quoted, so that a variable that holds `null` cannot remove a password.
                    Ok(Some((name, text))) => {
                        node.body = Body::Scalar { text, plain: false };
                        node.origin = Origin::Environment(name);
                    }
                    Ok(None) => {}
                    Err(problem) => {
                        report.add_problem(&node.origin, path, problem);
                        is_resolved = false;
                    }
                }
            }
        }
        is_resolved
    }

    /// The name and value of the variable that `text` refers to; `None` if it is plain text.
    ///
    /// # Errors
    /// The variable is not set, or is not text.
    pub fn resolve(&mut self, text: &str) -> Result<Option<(String, String)>, String> {
        let Some(name) = referenced_name(text) else {
            return Ok(None);
        };
        self.referenced.insert(name.to_owned());
        let found = self.overrides.iter().find(|(other, _)| other == name);
        match found.map_or_else(|| env::var(name), |(_, value)| Ok(value.clone())) {
            Ok(value) => Ok(Some((name.to_owned(), value))),
            Err(VarError::NotPresent) => Err(format!("the environment variable {name} is not set")),
            Err(VarError::NotUnicode(_)) => {
                Err(format!("the environment variable {name} is not valid UTF-8"))
            }
        }
    }
}

/// The variable that `text` names, if it is exactly `${NAME}`.
fn referenced_name(text: &str) -> Option<&str> {
    let name = text.strip_prefix("${")?.strip_suffix('}')?;
    let is_name = name.starts_with(|first: char| !first.is_ascii_digit())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    is_name.then_some(name)
}
