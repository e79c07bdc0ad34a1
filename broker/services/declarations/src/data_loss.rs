//! The ways in which an update of a stream can delete messages.
//!
//! The rule reads configurations in the JSON of the JetStream API, which has no dry run, so that the command line can apply it too.

use std::collections::BTreeMap;

use mainstem_streams::config::SOFT_LIMIT_KEY;
use serde_json::Value;

/// Begins the broker's refusal of a change that can delete messages. The causes follow it.
pub const REFUSAL: &str = "the change can delete messages: ";

/// A stream's configuration before and after an update.
pub struct StreamUpdate<'a> {
    pub before: &'a Value,
    pub after: &'a Value,
}

/// A stream that a mirror or source copies.
pub struct Origin {
    pub is_work_queue: bool,
    /// Whether it keeps messages that no consumer needs.
    pub retains_by_limits: bool,
    pub is_empty: bool,
}

impl StreamUpdate<'_> {
    /// The names of the local streams that the update starts or stops copying.
    pub fn changed_origins(&self) -> Vec<&str> {
        let mut names = local_origins_only_in(self.before, self.after);
        names.extend(local_origins_only_in(self.after, self.before));
        names
    }

    /// The causes of loss in the stream and its origins. `origins` has those of the [changed](Self::changed_origins) ones that exist.
    pub fn data_loss(&self, origins: &BTreeMap<&str, Origin>) -> Vec<String> {
        let mut causes = self.loss_in_stream();
        // A mirror or source is a consumer of its origin, so it decides what an interest or work-queue origin retains.
        for name in local_origins_only_in(self.before, self.after) {
            if origins.get(name).is_some_and(|origin| !origin.retains_by_limits) {
                causes.push(format!(
                    "stream {name:?} deletes the messages that it holds only for this copy"
                ));
            }
        }
        for name in local_origins_only_in(self.after, self.before) {
            if origins
                .get(name)
                .is_some_and(|origin| origin.is_work_queue && !origin.is_empty)
            {
                causes.push(format!(
                    "work-queue stream {name:?} deletes its messages once they are copied"
                ));
            }
        }
        causes
    }

    fn loss_in_stream(&self) -> Vec<String> {
        let Self { before, after } = *self;
        // A new stream has no messages.
        if before.is_null() {
            return Vec::new();
        }
        let is_lower =
            |key| limit(after, key).is_some_and(|new| limit(before, key).is_none_or(|old| new < old));
        let turns_on = |key: &str| after[key] == true && before[key] != true;
        let is_soft = |config: &Value| !config["metadata"][SOFT_LIMIT_KEY].is_null();
        // With `discard: new`, a stream that exceeds its size keeps its messages.
        let evicts =
            after["discard"] != "new" && limit(after, "max_bytes").or(limit(after, "max_msgs")).is_some();
        let causes = [
            (is_lower("max_age"), "max_age is lower"),
            (evicts && is_lower("max_bytes"), "max_bytes is lower"),
            (evicts && is_lower("max_msgs"), "max_messages is lower"),
            (
                is_lower("max_msgs_per_subject"),
                "max_messages_per_subject is lower",
            ),
            (
                evicts && before["discard"] == "new",
                "discard becomes old, so a full stream deletes messages",
            ),
            (
                before["discard_new_per_subject"] == true
                    && after["discard_new_per_subject"] != true
                    && limit(after, "max_msgs_per_subject").is_some(),
                "without discard_new_per_subject, a full subject loses its oldest message",
            ),
            (
                evicts && is_soft(before) && !is_soft(after),
                "max_bytes is no longer a soft limit",
            ),
            (
                after["retention"] == "interest" && before["retention"] != "interest",
                "retention becomes interest, which deletes the messages that no existing consumer needs",
            ),
            (
                turns_on("allow_msg_ttl"),
                "stored messages with a Nats-TTL header start to expire",
            ),
            (
                turns_on("allow_msg_schedules"),
                "stored messages with a Nats-Schedule header can fire and be deleted",
            ),
        ];
        causes
            .into_iter()
            .filter(|(applies, _)| *applies)
            .map(|(_, cause)| cause.to_owned())
            .collect()
    }
}

/// Rewords a cause of loss in a bucket's stream with the names of the bucket's settings.
pub fn in_bucket_terms(cause: &str) -> String {
    cause
        .replace("max_age is", "ttl is")
        .replace("max_messages_per_subject is", "history is")
}

/// A limit of a configuration; `None` if it is unlimited.
fn limit(config: &Value, key: &str) -> Option<u64> {
    config[key].as_u64().filter(|limit| *limit > 0)
}

fn origins(config: &Value) -> impl Iterator<Item = &Value> {
    config["sources"]
        .as_array()
        .into_iter()
        .flatten()
        .chain([&config["mirror"]])
}

fn local_origins_only_in<'a>(config: &'a Value, other: &Value) -> Vec<&'a str> {
    origins(config)
        .filter(|source| source["external"].is_null() && origins(other).all(|other| other != *source))
        .filter_map(|source| source["name"].as_str())
        .collect()
}
