//! Translation of other brokers' users and permissions into an `auth` section.
//!
//! A rule without an equivalent is narrowed, never widened, and reported in a warning.

pub mod mosquitto;
pub(crate) mod rabbitmq;

use mainstem_core::config::{Permissions, SubjectPermission};
use mainstem_message::filter::{convert_text, subjects_of_filter};
use serde_json::Value;

use crate::escape;

const ALL_QUEUES: &str = "$QUEUE.>";
const ALL_EXCHANGES: &str = "$EXCHANGE.>";
/// The broker's APIs and stores, which `>` matches but "all topics" must not include.
const API_SUBJECTS: [&str; 5] = ["$JS.>", "$KV.>", "$O.>", "$SRV.>", "$SYS.>"];

/// Whether the configuration accepts the text as a name or within a subject.
fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

/// A YAML string that is also safe to print to a terminal.
fn quoted(text: &str) -> String {
    escape::json(&Value::from(text).to_string())
}

/// Renders the `permissions` key as YAML, indented by `indent` spaces.
fn permissions_yaml(permissions: &Permissions, indent: usize) -> String {
    let list = |subjects: &[String]| {
        subjects
            .iter()
            .map(|subject| quoted(subject))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let pad = " ".repeat(indent);
    if permissions.allows_everything() {
        return format!("{pad}permissions: {{}}\n");
    }
    let mut yaml = format!("{pad}permissions:\n");
    for (key, SubjectPermission { allow, deny }) in [
        ("publish", &permissions.publish),
        ("subscribe", &permissions.subscribe),
        ("configure", &permissions.configure),
    ] {
        let allow = allow.as_ref().map(|allow| format!("allow: [{}]", list(allow)));
        let deny = (!deny.is_empty()).then(|| format!("deny: [{}]", list(deny)));
        let lists: Vec<String> = allow.into_iter().chain(deny).collect();
        if !lists.is_empty() {
            yaml += &format!("{pad}  {key}: {{ {} }}\n", lists.join(", "));
        }
    }
    yaml
}

#[cfg(test)]
fn permits(side: &SubjectPermission, subject: &str) -> bool {
    let matches = |rule: &String| mainstem_core::subject::is_subset(subject.as_bytes(), rule.as_bytes());
    side.allow.as_ref().is_none_or(|allow| allow.iter().any(matches)) && !side.deny.iter().any(matches)
}
