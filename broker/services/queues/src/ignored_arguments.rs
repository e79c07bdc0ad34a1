//! Queue arguments that are accepted but have no effect. They are logged, and shown in the queue's details.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use mainstem_core::retry::LogThrottle;
use mainstem_streams::config::Metadata;
use serde_json::Value as Json;

use crate::arguments::{Arguments, Value};
use crate::delayed_retry::{RETRY_ARGUMENTS, RETRY_TYPE};
use crate::queues::QueueDeclaration;

/// Queue metadata key for the unknown arguments, as a JSON object.
const UNKNOWN_KEY: &str = "mainstem.queue.unknown_arguments";
/// Maximum unknown arguments that a queue records, and the length at which their names and values are cut.
const MAX_UNKNOWN: usize = 16;
const MAX_TEXT_BYTES: usize = 255;
/// Maximum warnings that a node remembers. When it has that many, it starts anew, but at most once per interval.
const MAX_LOGGED: usize = 1024;
const LOG_RESET_INTERVAL: Duration = Duration::from_secs(600);

/// Known arguments that only tune RabbitMQ's storage and placement.
const TUNING_ARGUMENTS: [&str; 11] = [
    "x-initial-cluster-size",
    "x-max-in-memory-bytes",
    "x-max-in-memory-length",
    "x-queue-leader-locator",
    "x-queue-master-locator",
    "x-queue-mode",
    "x-queue-version",
    "x-quorum-initial-group-size",
    "x-quorum-target-group-size",
    "x-stream-filter-size-bytes",
    "x-stream-max-segment-size-bytes",
];

/// The `x-` arguments of a declaration that the broker does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct UnknownArguments(BTreeMap<String, Json>);

impl UnknownArguments {
    /// Returns whether an argument is unknown, and records it if it also starts with `x-`.
    pub fn record(&mut self, name: &str, value: &Value) -> bool {
        if Arguments::is_known(name) {
            return false;
        }
        if name.starts_with("x-") && self.0.len() < MAX_UNKNOWN {
            let value = match value {
                Value::Text(text) => truncate(text).into(),
                other => other.into(),
            };
            self.0.insert(truncate(name).to_owned(), value);
        }
        true
    }

    pub(crate) fn add_to(&self, metadata: &mut Metadata) {
        if !self.0.is_empty()
            && let Ok(text) = serde_json::to_string(&self.0)
        {
            metadata.insert(UNKNOWN_KEY.into(), text.into());
        }
    }
}

fn truncate(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}

/// The unknown arguments that a queue was created with.
pub fn unknown_arguments(metadata: &Metadata) -> BTreeMap<String, Json> {
    metadata
        .get(UNKNOWN_KEY)
        .and_then(|text| mainstem_text::json::from_slice(text.as_bytes()).ok())
        .unwrap_or_default()
}

/// The names of the arguments that a queue was created with, and that have no effect.
pub fn ignored_arguments(metadata: &Metadata) -> BTreeSet<String> {
    let own = Arguments::from_metadata(metadata).unwrap_or_default();
    let known = own
        .iter()
        .map(|(name, _)| name)
        .filter(|name| is_ignored(name, metadata));
    known
        .map(str::to_owned)
        .chain(unknown_arguments(metadata).into_keys())
        .collect()
}

/// Whether a known argument has no effect on the queue with this metadata.
fn is_ignored(name: &str, metadata: &Metadata) -> bool {
    if !RETRY_ARGUMENTS.contains(&name) {
        return TUNING_ARGUMENTS.contains(&name);
    }
    let effective = Arguments::effective(metadata).unwrap_or_default();
    effective.delayed_retry().is_none() && effective.text(RETRY_TYPE).as_deref() != Some("disabled")
}

/// Warns of each ignored argument once per account, since applications declare many queues alike.
#[derive(Default)]
pub(crate) struct IgnoredArgumentLog {
    /// Account and argument name.
    logged: HashSet<(String, String)>,
    reset: LogThrottle,
}

impl IgnoredArgumentLog {
    /// Logs the arguments of a declaration that have no effect on the queue, whose metadata is `current`.
    pub(crate) fn report(&mut self, account: &str, declaration: &QueueDeclaration, current: &Metadata) {
        for name in declaration.unknown_arguments.0.keys() {
            self.warn(account, &declaration.name, name);
        }
        for (name, value) in declaration.arguments.iter().flat_map(Arguments::iter) {
            // A redeclaration may differ in some arguments, but does not change them.
            if is_ignored(name, current)
                || current
                    .get(name)
                    .is_none_or(|stored| **stored != value.to_string())
            {
                self.warn(account, &declaration.name, name);
            }
        }
    }

    fn warn(&mut self, account: &str, queue: &str, argument: &str) {
        if self.logged.len() >= MAX_LOGGED && self.reset.should_log(LOG_RESET_INTERVAL) {
            self.logged.clear();
        }
        if self.logged.len() < MAX_LOGGED && self.logged.insert((account.to_owned(), argument.to_owned())) {
            tracing::warn!(account, queue, argument, "a queue argument is ignored");
        }
    }
}
