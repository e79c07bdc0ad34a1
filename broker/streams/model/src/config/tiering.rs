//! A partition's tiered storage settings. They are topic settings, which the topic service stores in the stream's metadata.

use super::{Discard, Retention, StreamConfig};
use crate::kind::TOPIC_KEY;

const ENABLE_KEY: &str = "kafka.remote.storage.enable";
const COPY_DISABLE_KEY: &str = "kafka.remote.log.copy.disable";
const DELETE_ON_DISABLE_KEY: &str = "kafka.remote.log.delete.on.disable";
const LOCAL_MS_KEY: &str = "kafka.local.retention.ms";
const LOCAL_BYTES_KEY: &str = "kafka.local.retention.bytes";
const CLEANUP_POLICY_KEY: &str = "kafka.cleanup.policy";

const NS_PER_MS: u64 = 1_000_000;

/// How much of what is uploaded also stays on the replicas. `None`: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalRetention {
    pub age_ns: Option<u64>,
    pub bytes: Option<u64>,
}

impl StreamConfig {
    /// Whether the stream is a partition of a topic with `remote.storage.enable`.
    pub fn is_tiered(&self) -> bool {
        self.is_switched_on(ENABLE_KEY) && self.metadata.contains_key(TOPIC_KEY)
    }

    /// Whether the stream's messages are uploaded, if there is a bucket.
    pub fn uploads(&self) -> bool {
        self.is_tiered() && !self.is_switched_on(COPY_DISABLE_KEY) && self.tiering_conflict().is_none()
    }

    /// Whether the messages in the bucket are to be dropped.
    pub fn discards_tier(&self) -> bool {
        !self.is_tiered() && self.is_switched_on(DELETE_ON_DISABLE_KEY)
    }

    pub fn local_retention(&self) -> LocalRetention {
        if !self.is_tiered() {
            return LocalRetention::default();
        }
        // Kafka's -1 and -2 do not parse. Neither removes a message sooner than the topic's own retention.
        let limit = |key| self.metadata.get(key)?.parse::<u64>().ok();
        LocalRetention {
            age_ns: limit(LOCAL_MS_KEY).map(|ms| ms.saturating_mul(NS_PER_MS)),
            bytes: limit(LOCAL_BYTES_KEY),
        }
    }

    /// Names a setting that cannot work with objects, which are immutable and expire only from the oldest on.
    pub fn tiering_conflict(&self) -> Option<&'static str> {
        let policy = self.metadata.get(CLEANUP_POLICY_KEY);
        let conflicts = [
            (
                policy.is_some_and(|policy| policy.contains("compact")),
                "compaction",
            ),
            (
                self.retention != Retention::Limits,
                "interest or work queue retention",
            ),
            (
                self.max_msgs > 0 || self.max_msgs_per_subject > 0,
                "a limit on the number of messages",
            ),
            (
                self.discard == Discard::New && !self.sealed,
                "discarding new messages",
            ),
            (self.allow_rollup, "rollups"),
            (self.has_message_deadlines(), "message TTLs or schedules"),
            (self.allow_msg_counter, "counters"),
            (self.mirror.is_some(), "mirroring another stream"),
            (!self.is_synced(), "memory storage or asynchronous persistence"),
        ];
        let (_, setting) = conflicts.into_iter().find(|(is_used, _)| *is_used)?;
        Some(setting)
    }

    /// Names a limit of the topic that its `local.*` counterpart exceeds.
    pub fn exceeded_retention(&self) -> Option<&'static str> {
        let exceeds = |local: Option<u64>, total: i64| total > 0 && local > Some(total as u64);
        let local = self.local_retention();
        if exceeds(local.age_ns, self.max_age_ns) {
            return Some("retention.ms");
        }
        exceeds(local.bytes, self.max_bytes).then_some("retention.bytes")
    }

    fn is_switched_on(&self, key: &str) -> bool {
        self.metadata.get(key).is_some_and(|value| &**value == "true")
    }
}
