//! Kafka's topic settings: types, defaults and valid values.

pub(super) struct Setting {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) default: &'static str,
}

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Switch,
    Text,
    Choice(&'static [&'static str]),
    /// The minimum and the maximum.
    Int(i32, i32),
    /// The minimum.
    Long(i64),
    Ratio,
    /// Holds the predicate that validates each item.
    List(fn(&str) -> bool),
}

use Kind::{Choice, Int, List, Long, Ratio, Switch, Text};

pub(super) const fn setting(name: &'static str, kind: Kind, default: &'static str) -> Setting {
    Setting { name, kind, default }
}

const LONG_MAX: &str = "9223372036854775807";
const SIZE: Kind = Int(0, i32::MAX);
const REPLICAS: Kind = List(|item| {
    let numbers = item.split_once(':').map(<[&str; 2]>::from);
    item == "*" || numbers.is_some_and(|both| both.iter().all(|one| one.parse::<u32>().is_ok()))
});
const CODECS: Kind = Choice(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]);

pub(super) const RETENTION_MS: Setting = setting("retention.ms", Long(-1), "-1");
pub(super) const RETENTION_BYTES: Setting = setting("retention.bytes", Long(i64::MIN), "-1");
pub(super) const MAX_MESSAGE_BYTES: Setting = setting("max.message.bytes", Int(-1, i32::MAX), "-1");
pub(super) const MIN_IN_SYNC: Setting = setting("min.insync.replicas", Int(1, i32::MAX), "1");
pub(super) const CLEANUP_POLICY: Setting = setting(
    "cleanup.policy",
    List(|item| matches!(item, "compact" | "delete")),
    "delete",
);
pub(super) const TIMESTAMP_TYPE: Setting = setting(
    "message.timestamp.type",
    Choice(&["CreateTime", "LogAppendTime"]),
    "CreateTime",
);
pub(super) const TIMESTAMP_BEFORE_MAX_MS: Setting =
    setting("message.timestamp.before.max.ms", Long(0), LONG_MAX);
pub(super) const TIMESTAMP_AFTER_MAX_MS: Setting =
    setting("message.timestamp.after.max.ms", Long(0), LONG_MAX);
pub(super) const MIN_LAG: Setting = setting("min.compaction.lag.ms", Long(0), "0");
pub(super) const MAX_LAG: Setting = setting("max.compaction.lag.ms", Long(0), LONG_MAX);
pub(super) const DELETE_RETENTION_MS: Setting = setting("delete.retention.ms", Long(0), "86400000");
pub(super) const SEGMENT_MS: Setting = setting("segment.ms", Long(0), "604800000");
pub(super) const MIN_DIRTY_RATIO: Setting = setting("min.cleanable.dirty.ratio", Ratio, "0.5");
pub(super) const COMPRESSION: Setting = setting("compression.type", CODECS, "producer");
pub(super) const GZIP_LEVEL: Setting = setting("compression.gzip.level", Int(-1, 9), "-1");
pub(super) const ZSTD_LEVEL: Setting = setting("compression.zstd.level", Int(-131_072, 22), "3");
pub(super) const REMOTE_STORAGE: Setting = setting("remote.storage.enable", Switch, "false");

pub(super) const STRATEGIES: [&str; 3] = [
    "io.confluent.kafka.serializers.subject.TopicNameStrategy",
    "io.confluent.kafka.serializers.subject.RecordNameStrategy",
    "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
];
pub(super) const KEY_VALIDATION: Setting = setting("confluent.key.schema.validation", Switch, "false");
pub(super) const VALUE_VALIDATION: Setting = setting("confluent.value.schema.validation", Switch, "false");
pub(super) const KEY_STRATEGY: Setting = setting(
    "confluent.key.subject.name.strategy",
    Choice(&STRATEGIES),
    STRATEGIES[0],
);
pub(super) const VALUE_STRATEGY: Setting = setting(
    "confluent.value.subject.name.strategy",
    Choice(&STRATEGIES),
    STRATEGIES[0],
);

pub(super) const TRACE: Setting = setting("mainstem.trace", Switch, "false");
pub(super) const DEAD_LETTERS: Setting = setting("errors.deadletterqueue.group.enable", Switch, "false");

/// The settings of Kafka 4.3.
pub(super) const STANDARD: &[Setting] = &[
    RETENTION_MS,
    RETENTION_BYTES,
    MAX_MESSAGE_BYTES,
    MIN_IN_SYNC,
    CLEANUP_POLICY,
    TIMESTAMP_TYPE,
    TIMESTAMP_BEFORE_MAX_MS,
    TIMESTAMP_AFTER_MAX_MS,
    MIN_LAG,
    MAX_LAG,
    DELETE_RETENTION_MS,
    SEGMENT_MS,
    MIN_DIRTY_RATIO,
    COMPRESSION,
    GZIP_LEVEL,
    ZSTD_LEVEL,
    // The following settings are accepted but have no effect.
    setting("compression.lz4.level", Int(1, 17), "9"),
    setting("segment.bytes", SIZE, "1073741824"),
    setting("segment.index.bytes", SIZE, "10485760"),
    setting("segment.jitter.ms", Long(0), "0"),
    setting("index.interval.bytes", SIZE, "4096"),
    setting("file.delete.delay.ms", Long(0), "60000"),
    setting("flush.messages", Long(0), "1"),
    setting("flush.ms", Long(0), "0"),
    setting("preallocate", Switch, "false"),
    setting("unclean.leader.election.enable", Switch, "false"),
    setting("leader.replication.throttled.replicas", REPLICAS, ""),
    setting("follower.replication.throttled.replicas", REPLICAS, ""),
    // The stream service reads the settings of tiered storage from the metadata.
    REMOTE_STORAGE,
    setting("remote.log.copy.disable", Switch, "false"),
    setting("remote.log.delete.on.disable", Switch, "false"),
    setting("local.retention.ms", Long(-2), "-2"),
    setting("local.retention.bytes", Long(-2), "-2"),
];

/// Settings that DescribeConfigs shows only when they are set.
pub(super) const OPTIONAL: &[Setting] = &[
    KEY_VALIDATION,
    VALUE_VALIDATION,
    KEY_STRATEGY,
    VALUE_STRATEGY,
    TRACE,
    DEAD_LETTERS,
    // MirrorMaker copies these from Kafka 3. They have no effect.
    setting("message.format.version", Text, ""),
    setting("message.downconversion.enable", Switch, "true"),
    setting("message.timestamp.difference.max.ms", Long(0), LONG_MAX),
];

pub(super) fn all() -> impl Iterator<Item = &'static Setting> {
    STANDARD.iter().chain(OPTIONAL)
}

pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

impl Kind {
    /// The type's number in DescribeConfigs.
    pub(super) fn code(self) -> i8 {
        match self {
            Switch => 1,
            Text | Choice(_) => 2,
            Int(..) => 3,
            Long(_) => 5,
            Ratio => 6,
            List(_) => 7,
        }
    }

    /// Validates a value and returns it in Kafka's canonical form.
    pub(super) fn normalize(self, value: &str) -> Option<String> {
        let value = value.trim();
        let number = |min: i64, max: i64| {
            let number: i64 = value.parse().ok()?;
            (min..=max).contains(&number).then(|| number.to_string())
        };
        match self {
            Switch => Some(value.to_ascii_lowercase()).filter(|value| value.parse::<bool>().is_ok()),
            Text => Some(value.to_owned()),
            Choice(choices) => choices.contains(&value).then(|| value.to_owned()),
            Int(min, max) => number(min.into(), max.into()),
            Long(min) => number(min, i64::MAX),
            Ratio => {
                let ratio: f64 = value.parse().ok()?;
                (0.0..=1.0).contains(&ratio).then(|| format!("{ratio:?}"))
            }
            List(is_valid) => items(value)
                .all(is_valid)
                .then(|| Vec::from_iter(items(value)).join(",")),
        }
    }
}
