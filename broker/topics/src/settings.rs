//! Settings of topics, as what streams are configured with. Each that is shown is taken again.

use mainstem_streams::config::StreamConfig;
use wire_kafka::messages::{ConfigSynonym, DescribedConfig};

use crate::routes::rules;

const SWITCH: i8 = 1;
const TEXT: i8 = 2;
const INT: i8 = 3;
const LONG: i8 = 5;
const DOUBLE: i8 = 6;
const LIST: i8 = 7;

/// Who said so: the topic, the broker's configuration, or nobody.
const OF_TOPIC: i8 = 1;
const OF_BROKER: i8 = 4;
const DEFAULT: i8 = 5;

const NS_PER_MS: i64 = 1_000_000;

struct Setting {
    name: &'static str,
    kind: i8,
    show: fn(&StreamConfig) -> String,
    /// `None`: it can not be had.
    take: fn(&mut StreamConfig, &str) -> Option<()>,
}

/// What stands in the stream's metadata, unless it is as by default.
macro_rules! noted {
    ($name:literal, $kind:expr, $default:expr, $is_valid:expr) => {
        Setting {
            name: $name,
            kind: $kind,
            show: |config| {
                config
                    .metadata
                    .get(concat!("kafka.", $name))
                    .map_or($default, |value| &**value)
                    .to_owned()
            },
            take: |config, value| {
                let is_valid: fn(&str) -> bool = $is_valid;
                let key = concat!("kafka.", $name);
                match value == $default {
                    true => config.metadata.remove(key),
                    false if is_valid(value) => config.metadata.insert(key.into(), value.into()),
                    false => return None,
                };
                Some(())
            },
        }
    };
}

const NEVER: &str = "9223372036854775807";
/// Records are not compacted before they are so old, unless the topic says less: who keeps up sees each of them.
const GRACE_MS: i64 = 600_000;

const POLICY: Setting = noted!("cleanup.policy", LIST, "delete", |value| {
    value
        .split(',')
        .all(|policy| matches!(policy.trim(), "compact" | "delete"))
});
const TIME: Setting = noted!("message.timestamp.type", TEXT, "CreateTime", |value| value
    == "LogAppendTime");
const MIN_LAG: Setting = noted!("min.compaction.lag.ms", LONG, "0", is_count);
const MAX_LAG: Setting = noted!("max.compaction.lag.ms", LONG, NEVER, is_count);
const TOMBSTONES: Setting = noted!("delete.retention.ms", LONG, "86400000", is_count);
const SEGMENT: Setting = noted!("segment.ms", LONG, "604800000", is_count);
const DIRTY: Setting = noted!("min.cleanable.dirty.ratio", DOUBLE, "0.5", |value| {
    value.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio))
});

/// The first two are limits, which hold only where the policy is to delete.
const SETTINGS: &[Setting] = &[
    Setting {
        name: "retention.ms",
        kind: LONG,
        show: |config| match config.max_age_ns {
            0 => "-1".to_owned(),
            age_ns => (age_ns / NS_PER_MS).to_string(),
        },
        take: |config, value| {
            config.max_age_ns = match value.parse::<i64>().ok()? {
                -1 => 0,
                // Some say for ever by a very large number.
                ms @ 1.. => ms.checked_mul(NS_PER_MS).unwrap_or(0),
                _ => return None,
            };
            Some(())
        },
    },
    Setting {
        name: "retention.bytes",
        kind: LONG,
        show: |config| if_any(config.max_bytes).to_string(),
        take: |config, value| {
            config.max_bytes = value.parse().ok().filter(|bytes| *bytes == -1 || *bytes > 0)?;
            Some(())
        },
    },
    Setting {
        name: MAX_MESSAGE_BYTES,
        kind: INT,
        show: |config| if_any(config.max_msg_size.into()).to_string(),
        take: |config, value| {
            config.max_msg_size = value.parse().ok().filter(|bytes| *bytes == -1 || *bytes > 0)?;
            Some(())
        },
    },
    Setting {
        name: "min.insync.replicas",
        kind: INT,
        show: |config| majority(config).to_string(),
        take: |config, value| {
            let count: i32 = value.parse().ok()?;
            (1..=majority(config)).contains(&count).then_some(())
        },
    },
    POLICY,
    TIME,
    MIN_LAG,
    MAX_LAG,
    TOMBSTONES,
    SEGMENT,
    DIRTY,
    // These are about Kafka's files and elections. Applications set them, and here they change nothing.
    noted!("compression.type", TEXT, "producer", |value| matches!(
        value,
        "uncompressed" | "gzip" | "snappy" | "lz4" | "zstd"
    )),
    noted!("segment.bytes", INT, "1073741824", is_count),
    noted!("segment.index.bytes", INT, "10485760", is_count),
    noted!("segment.jitter.ms", LONG, "0", is_count),
    noted!("index.interval.bytes", INT, "4096", is_count),
    noted!("file.delete.delay.ms", LONG, "60000", is_count),
    noted!("flush.messages", LONG, "1", is_count),
    noted!("flush.ms", LONG, "0", is_count),
    noted!("preallocate", SWITCH, "false", |value| value == "true"),
    noted!("unclean.leader.election.enable", SWITCH, "false", |value| value
        == "true"),
];

fn is_count(value: &str) -> bool {
    value.parse().is_ok_and(|count: i64| count >= 0)
}

fn policy(config: &StreamConfig) -> &str {
    config
        .metadata
        .get("kafka.cleanup.policy")
        .map_or("delete", |policy| policy)
}

/// Records get the time at which they are stored.
pub(crate) fn has_append_time(config: &StreamConfig) -> bool {
    config.metadata.contains_key("kafka.message.timestamp.type")
}

/// When a topic is compacted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Compaction {
    pub(crate) min_lag_ms: i64,
    pub(crate) max_lag_ms: i64,
    pub(crate) tombstones_ms: i64,
    pub(crate) dirty_ratio: f64,
}

impl Compaction {
    /// `None`: it is not.
    pub(crate) fn of(config: &StreamConfig) -> Option<Self> {
        if !policy(config).contains("compact") || config.sealed || config.deny_delete {
            return None;
        }
        let ms = |setting: Setting| (setting.show)(config).parse().ok().filter(|ms: &i64| *ms >= 0);
        Some(Self {
            min_lag_ms: GRACE_MS.min(ms(SEGMENT)?).min(ms(MAX_LAG)?).max(ms(MIN_LAG)?),
            max_lag_ms: ms(MAX_LAG)?,
            tombstones_ms: ms(TOMBSTONES)?,
            dirty_ratio: (DIRTY.show)(config).parse().ok()?,
        })
    }
}

/// Limits that do not hold wait in the metadata.
fn park_limits(config: &mut StreamConfig) {
    for limit in &SETTINGS[..2] {
        if !policy(config).contains("delete") {
            let value = (limit.show)(config);
            config
                .metadata
                .insert(format!("kafka.{}", limit.name).into(), value.into());
            limit.reset(config);
        }
    }
}

fn unpark_limits(config: &mut StreamConfig) {
    for limit in &SETTINGS[..2] {
        if let Some(value) = config.metadata.remove(&*format!("kafka.{}", limit.name)) {
            // What was shown is taken.
            let _ = (limit.take)(config, &value);
        }
    }
}

/// What a setting that is a list comes to with some more values, or without them; `None`: it is no list.
pub fn listed(config: &StreamConfig, name: &str, values: &str, adds: bool) -> Option<String> {
    let values: Vec<&str> = values.split(',').map(str::trim).collect();
    let mut all: Vec<&str> = policy(config)
        .split(',')
        .map(str::trim)
        .filter(|one| !values.contains(one))
        .collect();
    all.extend(values.iter().filter(|_| adds));
    (name == POLICY.name).then(|| all.join(","))
}

const MAX_MESSAGE_BYTES: &str = "max.message.bytes";

/// Each record is stored by so many replicas before its producer is answered.
fn majority(config: &StreamConfig) -> i32 {
    config.num_replicas.max(1) / 2 + 1
}

fn if_any(limit: i64) -> i64 {
    if limit > 0 { limit } else { -1 }
}

/// Configures a stream as a client wants its topic. `None`: as it is by default.
///
/// # Errors
/// Why it can not be had.
pub(crate) fn take(config: &mut StreamConfig, name: &str, value: Option<&str>) -> Result<(), String> {
    if rules::is_stored(name) {
        return rules::take(config, name, value);
    }
    let setting = SETTINGS.iter().find(|setting| setting.name == name);
    let setting = setting.ok_or_else(|| format!("unknown topic config {name:.100}"))?;
    let value = value.map_or_else(|| (setting.show)(&by_default(config)), str::to_owned);
    unpark_limits(config);
    let taken = (setting.take)(config, &value);
    park_limits(config);
    taken.ok_or_else(|| format!("invalid value for {name}: {:?}", format!("{value:.100}")))
}

/// All settings are as by default.
pub(crate) fn reset(config: &mut StreamConfig) {
    unpark_limits(config);
    SETTINGS.iter().for_each(|setting| setting.reset(config));
    config.metadata.retain(|key, _| !rules::is_stored(key));
}

impl Setting {
    fn reset(&self, config: &mut StreamConfig) {
        let default = (self.show)(&by_default(config));
        // What is shown is taken.
        let _ = (self.take)(config, &default);
    }
}

fn by_default(config: &StreamConfig) -> StreamConfig {
    StreamConfig {
        num_replicas: config.num_replicas,
        ..StreamConfig::default()
    }
}

/// The settings of a topic. `max_batch_bytes`: what the broker takes at most.
pub fn show(config: &StreamConfig, max_batch_bytes: usize) -> Vec<DescribedConfig> {
    let default = by_default(config);
    let config = &mut config.clone();
    unpark_limits(config);
    let one = |setting: &Setting| {
        let value = (setting.show)(config);
        let is_own = value != (setting.show)(&default);
        let value = match setting.name == MAX_MESSAGE_BYTES && !is_own {
            true => max_batch_bytes.to_string(),
            false => value,
        };
        described(
            setting.name,
            value,
            setting.kind,
            if is_own { OF_TOPIC } else { DEFAULT },
        )
    };
    // Shown only when set: tools send back what they are shown, possibly to a node that does not know these.
    let routing = rules::SETTINGS.into_iter().filter_map(|name| {
        Some(described(
            name,
            config.metadata.get(name)?.to_string(),
            TEXT,
            OF_TOPIC,
        ))
    });
    SETTINGS.iter().map(one).chain(routing).collect()
}

/// A setting of the broker's own, which its configuration file has.
pub fn of_broker(name: &str, value: impl ToString) -> DescribedConfig {
    DescribedConfig {
        is_read_only: true,
        ..described(name, value.to_string(), TEXT, OF_BROKER)
    }
}

fn described(name: &str, value: String, kind: i8, source: i8) -> DescribedConfig {
    DescribedConfig {
        name: name.to_owned(),
        synonyms: vec![ConfigSynonym {
            name: name.to_owned(),
            value: Some(value.clone()),
            source,
        }],
        value: Some(value),
        source,
        kind,
        ..DescribedConfig::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_is_only_compacted_loses_nothing_by_age() {
        let settings = [("retention.ms", "5"), ("cleanup.policy", "compact")];
        for first in [0, 1] {
            let mut config = StreamConfig::default();
            for (name, value) in [settings[first], settings[1 - first]] {
                take(&mut config, name, Some(value)).unwrap();
            }
            assert_eq!(
                (config.max_age_ns, show(&config, 7)[0].value.as_deref()),
                (0, Some("5"))
            );
            let both = listed(&config, "cleanup.policy", "delete", true);
            take(&mut config, "cleanup.policy", both.as_deref()).unwrap();
            assert_eq!(config.max_age_ns, 5_000_000);
            assert_eq!(Compaction::of(&config).unwrap().min_lag_ms, GRACE_MS);
        }
    }

    #[test]
    fn what_is_shown_is_taken_again() {
        let mut config = StreamConfig {
            num_replicas: 3,
            ..StreamConfig::default()
        };
        for (name, value) in [
            ("retention.ms", "60000"),
            ("retention.bytes", "1000"),
            ("max.message.bytes", "500"),
        ] {
            assert_eq!(take(&mut config, name, Some(value)), Ok(()));
        }
        assert_eq!(
            (config.max_age_ns, config.max_bytes, config.max_msg_size),
            (60_000_000_000, 1000, 500)
        );
        for shown in [show(&config, 7), show(&StreamConfig::default(), 7)] {
            let mut again = config.clone();
            for setting in &shown {
                assert_eq!(take(&mut again, &setting.name, setting.value.as_deref()), Ok(()));
            }
            let own = shown.iter().filter(|setting| setting.source == OF_TOPIC).count();
            assert!(own == 3 || own == 0);
        }
        for (name, value) in [
            ("cleanup.policy", "keep"),
            ("retention.ms", "0"),
            ("min.insync.replicas", "3"),
            ("x", "1"),
        ] {
            assert!(take(&mut config, name, Some(value)).is_err(), "{name}");
        }
        assert_eq!(take(&mut config, "retention.ms", None), Ok(()));
        assert_eq!((config.max_age_ns, config.max_bytes), (0, 1000));
        reset(&mut config);
        assert!(show(&config, 7).iter().all(|setting| setting.source == DEFAULT));
    }
}
