//! Flattens the key table into leaf keys with dotted paths, for flags, variables and the reference.

use super::kind::{Kind, Value};
use super::schema::{Content, Entry};

/// A key that holds a value, as opposed to a section or list.
pub struct LeafInfo<'a> {
    /// Dotted path; keys of records have `[]` after the name of the list.
    pub path: String,
    pub doc: &'static str,
    pub flag: Option<&'static str>,
    pub kind: &'static Kind,
    pub unset: Option<&'static str>,
    pub default: &'a Value,
    /// Whether the key is inside a list of records, where no flag or variable can set it.
    pub in_records: bool,
}

impl LeafInfo<'_> {
    /// Describes the default behavior of a key that is unset by default.
    pub fn default_behavior(&self) -> Option<&'static str> {
        self.unset.filter(|_| *self.default == Value::Unset)
    }
}

/// Returns all leaf keys, in table order.
pub fn leaves(entries: &[Entry]) -> Vec<LeafInfo<'_>> {
    let mut found = Vec::new();
    collect(entries, "", false, &mut found);
    found
}

fn collect<'a>(entries: &'a [Entry], path: &str, in_records: bool, found: &mut Vec<LeafInfo<'a>>) {
    for entry in entries {
        let path = if path.is_empty() {
            entry.name.to_owned()
        } else {
            format!("{path}.{}", entry.name)
        };
        match &entry.content {
            Content::Leaf {
                kind, unset, default, ..
            } => {
                let doc = entry.doc;
                let flag = entry.flag;
                let kind = *kind;
                let unset = *unset;
                found.push(LeafInfo {
                    path,
                    doc,
                    flag,
                    kind,
                    unset,
                    default,
                    in_records,
                });
            }
            Content::Section { entries, present } => {
                let first = found.len();
                collect(entries, &path, in_records, found);
                // Nothing listens on the port of an absent section.
                for leaf in &mut found[first..] {
                    if !*present && matches!(leaf.kind, Kind::Port) {
                        leaf.default = &Value::Off;
                    }
                }
            }
            Content::Records { sample, .. } => collect(sample, &format!("{path}[]"), true, found),
        }
    }
}

/// Name of the environment variable that overrides a key.
pub fn env_name(path: &str) -> String {
    format!("MAINSTEM_{}", path.to_uppercase().replace('.', "_"))
}
