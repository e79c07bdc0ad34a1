//! Topic settings, stored in the metadata of each partition's stream as `kafka.<name>`.
//!
//! Three of them are also limits of the stream. Those can be changed through the JetStream API, and then take precedence.

pub mod group;
pub mod preview;
mod table;

use std::ops::{Bound, RangeInclusive};

use mainstem_schema_registry::Strategy;
use mainstem_streams::config::{LocalRetention, SOFT_LIMIT_KEY, StreamConfig};
use wire_kafka::Compression;
use wire_kafka::messages::{ConfigSynonym, DescribedConfig};

use self::table::{Kind, Setting, items};
use crate::routes::rules;
use crate::service::Options;

/// Kafka's `ConfigSource` codes.
const SOURCE_TOPIC: i8 = 1;
const SOURCE_BROKER: i8 = 4;
const SOURCE_DEFAULT: i8 = 5;

const PREFIX: &str = "kafka.";
/// Key suffix for a value that was set explicitly but equals the default. A plain key marks a non-default value.
const EXPLICIT_SUFFIX: &str = ".explicit";
/// Key suffix of the broker's default at the topic's creation.
const INHERITED_SUFFIX: &str = ".inherited";

const NS_PER_MS: i64 = 1_000_000;
/// The shortest `max_age` of a stream.
const MIN_AGE_MS: i64 = 100;
/// Caps `max.message.bytes`.
const MAX_BATCH_BYTES: usize = 64 << 20;
/// Records are not compacted before this age unless the topic's settings require it, so consumers that keep up see all of them.
const COMPACTION_GRACE_MS: i64 = 600_000;

impl Setting {
    /// Returns the value stored in the stream's metadata under this setting's key plus `suffix`. Does not allocate: it runs for
    /// each produced batch.
    fn stored_value<'a>(&self, config: &'a StreamConfig, suffix: &str) -> Option<&'a str> {
        let keys = config
            .metadata
            .range::<str, _>((Bound::Included(PREFIX), Bound::Unbounded));
        keys.map_while(|(key, value)| Some((key.strip_prefix(PREFIX)?, &**value)))
            .find_map(|(key, value)| (key.strip_prefix(self.name) == Some(suffix)).then_some(value))
    }

    /// The value and its source.
    fn get<'a>(&self, config: &'a StreamConfig) -> (&'a str, i8) {
        let own = self
            .stored_value(config, "")
            .filter(|value| *value != self.default);
        match own.or_else(|| self.stored_value(config, EXPLICIT_SUFFIX)) {
            Some(value) => (value, SOURCE_TOPIC),
            None => self
                .stored_value(config, INHERITED_SUFFIX)
                .map_or((self.default, SOURCE_DEFAULT), |value| (value, SOURCE_BROKER)),
        }
    }

    fn number(&self, config: &StreamConfig) -> Option<i64> {
        self.get(config).0.parse().ok()
    }

    fn key(&self, suffix: &str) -> Box<str> {
        [PREFIX, self.name, suffix].concat().into()
    }

    fn set(&self, config: &mut StreamConfig, value: Option<&str>) {
        config.metadata.remove(&self.key(""));
        config.metadata.remove(&self.key(EXPLICIT_SUFFIX));
        if let Some(value) = value {
            let suffix = if value == self.default {
                EXPLICIT_SUFFIX
            } else {
                ""
            };
            config.metadata.insert(self.key(suffix), value.into());
        }
    }
}

/// The stream's `max_age` in milliseconds, `max_bytes` and `max_msg_size` according to the settings; 0: none.
fn limits(config: &StreamConfig) -> [i64; 3] {
    let limit = |setting: Setting, min| {
        setting
            .number(config)
            .filter(|limit| *limit >= 0)
            .map_or(0, |limit| limit.max(min))
    };
    let retention = |setting, min| {
        if has_policy(config, "delete") {
            limit(setting, min)
        } else {
            0
        }
    };
    // A very large number also means forever.
    let age_ms = Some(retention(table::RETENTION_MS, MIN_AGE_MS)).filter(|ms| *ms <= i64::MAX / NS_PER_MS);
    [
        age_ms.unwrap_or(0),
        retention(table::RETENTION_BYTES, 1),
        limit(table::MAX_MESSAGE_BYTES, 1),
    ]
}

/// Records the stream's limits as settings where they differ.
fn import_limits(config: &mut StreamConfig) {
    let settings = [
        table::RETENTION_MS,
        table::RETENTION_BYTES,
        table::MAX_MESSAGE_BYTES,
    ];
    let actual = [
        config.max_age_ns / NS_PER_MS,
        config.max_bytes,
        config.max_msg_size.into(),
    ];
    for ((setting, actual), expected) in settings.iter().zip(actual).zip(limits(config)) {
        if actual.max(0) != expected {
            let value = if actual > 0 { actual } else { -1 };
            setting.set(config, Some(&value.to_string()));
        }
    }
}

fn export_limits(config: &mut StreamConfig) {
    let [age_ms, bytes, message_bytes] = limits(config);
    (config.max_age_ns, config.max_bytes) = (age_ms * NS_PER_MS, bytes);
    config.max_msg_size = message_bytes.try_into().unwrap_or(i32::MAX);
}

/// Returns the configuration of a partition with the settings of partition 0.
pub(crate) fn copied(first: &StreamConfig, partition: &StreamConfig) -> StreamConfig {
    let is_setting = |key: &str| {
        [PREFIX, SOFT_LIMIT_KEY, rules::FROM, rules::TO, rules::PARTITIONER]
            .iter()
            .any(|prefix| key.starts_with(prefix))
    };
    let own = partition.metadata.iter().filter(|(key, _)| !is_setting(key));
    let shared = first.metadata.iter().filter(|(key, _)| is_setting(key));
    StreamConfig {
        metadata: own
            .chain(shared)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect(),
        max_age_ns: first.max_age_ns,
        max_bytes: first.max_bytes,
        max_msg_size: first.max_msg_size,
        duplicate_window_ns: first.duplicate_window_ns,
        ..partition.clone()
    }
}

/// Gives a new topic the broker's default retention.
pub(crate) fn inherit(config: &mut StreamConfig, options: &Options) {
    for (setting, value) in [
        (table::RETENTION_MS, options.retention_ms),
        (table::RETENTION_BYTES, options.retention_bytes),
    ] {
        if value > 0 {
            config
                .metadata
                .insert(setting.key(INHERITED_SUFFIX), value.to_string().into());
        }
    }
    export_limits(config);
}

pub(crate) fn has_policy(config: &StreamConfig, policy: &str) -> bool {
    table::CLEANUP_POLICY.get(config).0.contains(policy)
}

/// A warning if the settings promise a bound on disk use that does not hold.
pub fn warning(config: &StreamConfig, has_bucket: bool) -> Option<String> {
    if table::REMOTE_STORAGE.get(config).0 != "true" {
        return None;
    }
    let reason = if !has_bucket {
        "no bucket is configured (tiered_storage.bucket)".to_owned()
    } else if !config.is_tiered() {
        "the topic is a stream that was not created through Kafka".to_owned()
    } else if let Some(setting) = config.tiering_conflict() {
        format!("tiered storage does not work with {setting}")
    } else {
        let keeps_everything = config.local_retention() == LocalRetention::default();
        let warning = "uploaded records also stay on disk, because neither local.retention.ms nor local.retention.bytes is set";
        return keeps_everything.then(|| warning.to_owned());
    };
    Some(format!(
        "{reason}: remote.storage.enable and local.retention.* have no effect, \
         and only retention.ms and retention.bytes limit the topic's disk use"
    ))
}

/// Whether records get the log append time as their timestamp.
pub(crate) fn has_append_time(config: &StreamConfig) -> bool {
    table::TIMESTAMP_TYPE.get(config).0 == "LogAppendTime"
}

/// Whether the topic's records are inspected for trace contexts.
pub(crate) fn asks_for_tracing(config: &StreamConfig) -> bool {
    table::TRACE.stored_value(config, "") == Some("true")
}

/// The topic setting by which it accepts the dead letters of share groups.
pub const DEAD_LETTERS_ENABLED: &str = table::DEAD_LETTERS.name;

pub(crate) fn accepts_dead_letters(config: &StreamConfig) -> bool {
    table::DEAD_LETTERS.stored_value(config, "") == Some("true")
}

/// The timestamps that producers may give to records.
pub(crate) fn valid_timestamps(config: &StreamConfig, now_ms: i64) -> RangeInclusive<i64> {
    let limit = |setting: Setting| {
        setting
            .stored_value(config, "")
            .filter(|_| !has_append_time(config))?
            .parse()
            .ok()
    };
    let first = limit(table::TIMESTAMP_BEFORE_MAX_MS).map_or(i64::MIN, |ms| now_ms.saturating_sub(ms));
    first..=limit(table::TIMESTAMP_AFTER_MAX_MS).map_or(i64::MAX, |ms| now_ms.saturating_add(ms))
}

/// The codec of stored batches and its level; `None`: the producer's.
pub(crate) fn compression(config: &StreamConfig) -> Option<(Compression, Option<i32>)> {
    let level = |setting: Setting| setting.get(config).0.parse().ok();
    Some(match table::COMPRESSION.stored_value(config, "")? {
        "uncompressed" => (Compression::None, None),
        "gzip" => (Compression::Gzip, level(table::GZIP_LEVEL)),
        "snappy" => (Compression::Snappy, None),
        "lz4" => (Compression::Lz4, None),
        "zstd" => (Compression::Zstd, level(table::ZSTD_LEVEL)),
        _ => return None,
    })
}

/// The largest batch that a topic accepts, given the broker's default.
pub fn max_batch_bytes(config: &StreamConfig, default: usize) -> usize {
    match config.max_msg_size {
        bytes @ 1.. => MAX_BATCH_BYTES.min(bytes as usize),
        _ => default,
    }
}

/// The subject name strategies for validating keys and values; `None` if neither is validated.
pub(crate) fn schema_strategies(config: &StreamConfig) -> Option<[Option<Strategy>; 2]> {
    let settings = [
        (table::KEY_VALIDATION, table::KEY_STRATEGY),
        (table::VALUE_VALIDATION, table::VALUE_STRATEGY),
    ];
    let strategies = settings.map(|(validation, strategy)| {
        (validation.stored_value(config, "") == Some("true")).then(|| match strategy.get(config).0 {
            name if name == table::STRATEGIES[1] => Strategy::Record,
            name if name == table::STRATEGIES[2] => Strategy::TopicRecord,
            _ => Strategy::Topic,
        })
    });
    (strategies != [None; 2]).then_some(strategies)
}

/// A topic's compaction settings.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Compaction {
    pub(crate) min_lag_ms: i64,
    pub(crate) max_lag_ms: i64,
    pub(crate) tombstone_retention_ms: i64,
    pub(crate) dirty_ratio: f64,
}

impl Compaction {
    /// Returns `None` if the topic is not compacted.
    pub(crate) fn from_config(config: &StreamConfig) -> Option<Self> {
        if !has_policy(config, "compact") || config.sealed || config.deny_delete {
            return None;
        }
        let ms = |setting: Setting| setting.number(config).filter(|ms| *ms >= 0);
        let max_lag_ms = ms(table::MAX_LAG)?;
        Some(Self {
            min_lag_ms: COMPACTION_GRACE_MS
                .min(ms(table::SEGMENT_MS)?)
                .min(max_lag_ms)
                .max(ms(table::MIN_LAG)?),
            max_lag_ms,
            tombstone_retention_ms: ms(table::DELETE_RETENTION_MS)?,
            dirty_ratio: table::MIN_DIRTY_RATIO.get(config).0.parse().ok()?,
        })
    }
}

/// The value of a list setting after appending or subtracting `values`; `None` if the setting is not a list.
pub fn edit_list(config: &StreamConfig, name: &str, values: &str, adds: bool) -> Option<String> {
    let setting =
        table::all().find(|setting| setting.name == name && matches!(setting.kind, Kind::List(_)))?;
    let mut skipped = foldhash::HashSet::from_iter(items(values).filter(|_| !adds));
    let all = items(setting.get(config).0).chain(items(values));
    Some(Vec::from_iter(all.filter(|item| skipped.insert(*item))).join(","))
}

/// The number of replicas that store each record before it is acknowledged.
fn majority(config: &StreamConfig) -> i32 {
    config.num_replicas.max(1) / 2 + 1
}

/// Validates a setting on its own.
pub fn check(name: &str, value: &str) -> Result<(), String> {
    apply(&mut StreamConfig::default(), name, Some(value))
}

/// Changes a setting; `None` restores its default.
pub(crate) fn apply(config: &mut StreamConfig, name: &str, value: Option<&str>) -> Result<(), String> {
    if rules::is_routing_key(name) || name == SOFT_LIMIT_KEY {
        return rules::set(config, name, value);
    }
    let Some(setting) = table::all().find(|setting| setting.name == name) else {
        // Resetting an unknown setting succeeds, because MirrorMaker resets all settings that its source broker knows.
        return value.map_or(Ok(()), |_| Err(format!("unknown topic config {name:.100}")));
    };
    let invalid = |value: &str| format!("invalid value for {name}: {:?}", format!("{value:.100}"));
    let value = value
        .map(|value| setting.kind.normalize(value).ok_or_else(|| invalid(value)))
        .transpose()?;
    if name == table::MIN_IN_SYNC.name
        && let Some(Ok(count)) = value.as_deref().map(str::parse)
        && config.num_replicas.min(count) > majority(config)
    {
        return Err(format!(
            "{name} cannot exceed {}, a majority of the replicas",
            majority(config)
        ));
    }
    import_limits(config);
    setting.set(config, value.as_deref());
    export_limits(config);
    Ok(())
}

/// Restores all defaults.
pub(crate) fn reset(config: &mut StreamConfig) {
    table::all().for_each(|setting| setting.set(config, None));
    config.metadata.retain(|key, _| !rules::is_routing_key(key));
    export_limits(config);
}

/// The settings of a topic. `max_batch_bytes` is the broker's default.
pub fn describe(config: &StreamConfig, max_batch_bytes: usize) -> Vec<DescribedConfig> {
    let mut config = config.clone();
    import_limits(&mut config);
    let one = |setting: &Setting| {
        let (value, source) = match setting.get(&config) {
            ("-1", _) if setting.name == table::MAX_MESSAGE_BYTES.name => {
                (max_batch_bytes.to_string(), SOURCE_DEFAULT)
            }
            (_, SOURCE_DEFAULT) if setting.name == table::MIN_IN_SYNC.name => {
                (majority(&config).to_string(), SOURCE_DEFAULT)
            }
            (value, source) => (value.to_owned(), source),
        };
        described_config(setting.name, value, setting.kind, source)
    };
    // Show these only if set, because tools send back what they are shown, possibly to a broker that does not know them.
    let optional = table::OPTIONAL
        .iter()
        .filter(|setting| setting.get(&config).1 == SOURCE_TOPIC);
    let routing = rules::SETTINGS.into_iter().filter_map(|name| {
        Some(described_config(
            name,
            config.metadata.get(name)?.to_string(),
            Kind::Text,
            SOURCE_TOPIC,
        ))
    });
    table::STANDARD
        .iter()
        .chain(optional)
        .map(one)
        .chain(routing)
        .collect()
}

/// Describes a read-only broker setting from the configuration file.
pub fn describe_broker_setting(name: &str, value: impl ToString) -> DescribedConfig {
    DescribedConfig {
        is_read_only: true,
        ..described_config(name, value.to_string(), Kind::Text, SOURCE_BROKER)
    }
}

fn described_config(name: &str, value: String, kind: Kind, source: i8) -> DescribedConfig {
    DescribedConfig {
        name: name.to_owned(),
        synonyms: vec![ConfigSynonym {
            name: name.to_owned(),
            value: Some(value.clone()),
            source,
        }],
        value: Some(value),
        source,
        kind: kind.code(),
        ..DescribedConfig::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_only_topic_ignores_retention_time() {
        let settings = [("retention.ms", "500"), ("cleanup.policy", "compact")];
        for first in [0, 1] {
            let mut config = StreamConfig::default();
            for (name, value) in [settings[first], settings[1 - first]] {
                apply(&mut config, name, Some(value)).unwrap();
            }
            assert_eq!(
                (config.max_age_ns, describe(&config, 7)[0].value.as_deref()),
                (0, Some("500"))
            );
            let both = edit_list(&config, "cleanup.policy", "delete", true);
            apply(&mut config, "cleanup.policy", both.as_deref()).unwrap();
            assert_eq!(config.max_age_ns, 500_000_000);
            assert_eq!(
                Compaction::from_config(&config).unwrap().min_lag_ms,
                COMPACTION_GRACE_MS
            );
        }
    }

    #[test]
    fn stream_limits_take_precedence_over_stored_settings() {
        let mut config = StreamConfig::default();
        apply(&mut config, "retention.ms", Some("0")).unwrap();
        assert_eq!(
            (config.max_age_ns, describe(&config, 7)[0].value.as_deref()),
            (100_000_000, Some("0"))
        );
        config.max_age_ns = 0;
        apply(&mut config, "message.timestamp.type", Some("CreateTime")).unwrap();
        assert_eq!(
            (config.max_age_ns, describe(&config, 7)[0].value.as_deref()),
            (0, Some("-1"))
        );
        assert!(!config.metadata.contains_key("kafka.message.timestamp.type"));
    }

    #[test]
    fn described_settings_can_be_applied_again() {
        let mut config = StreamConfig {
            num_replicas: 3,
            ..StreamConfig::default()
        };
        for (name, value) in [
            ("retention.ms", "60000"),
            ("retention.bytes", "1000"),
            ("max.message.bytes", "500"),
        ] {
            assert_eq!(apply(&mut config, name, Some(value)), Ok(()));
        }
        assert_eq!(
            (config.max_age_ns, config.max_bytes, config.max_msg_size),
            (60_000_000_000, 1000, 500)
        );
        for described in [describe(&config, 7), describe(&StreamConfig::default(), 7)] {
            let mut again = config.clone();
            for setting in &described {
                assert_eq!(apply(&mut again, &setting.name, setting.value.as_deref()), Ok(()));
            }
            let own = described
                .iter()
                .filter(|setting| setting.source == SOURCE_TOPIC)
                .count();
            assert!(own == 3 || own == 0);
        }
        for (name, value) in [
            ("cleanup.policy", "keep"),
            ("retention.ms", "-2"),
            ("min.insync.replicas", "3"),
            ("x", "1"),
        ] {
            assert!(apply(&mut config, name, Some(value)).is_err(), "{name}");
        }
        assert_eq!(apply(&mut config, "retention.ms", None), Ok(()));
        assert_eq!((config.max_age_ns, config.max_bytes), (0, 1000));
        reset(&mut config);
        assert!(
            describe(&config, 7)
                .iter()
                .all(|setting| setting.source == SOURCE_DEFAULT)
        );
    }
}
