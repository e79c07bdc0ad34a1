//! The settings of share groups: Kafka's, those of KIP-1191 for dead letters, and a redelivery delay.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstem_rpc::topics::{GroupSettings as Stored, GroupSettingsChange};
use mainstem_streams::config::ConsumerConfig;
use wire_kafka::messages::DescribedConfig;

use super::table::Kind::{Choice, Int, Switch, Text};
use super::table::{Setting, setting};
use super::{SOURCE_DEFAULT, described_config};
use crate::topic;

/// Kafka's `ConfigSource` code of a value that is set on a group.
const SOURCE_GROUP: i8 = 8;
const TWELVE_HOURS_MS: i32 = 12 * 60 * 60 * 1000;
/// Maximum length of a value.
const MAX_VALUE_BYTES: usize = 255;
/// The key of the owner among the settings in a consumer's metadata.
const OWNER_KEY: &str = "errors.deadletterqueue.owner";

const OFFSET_RESET: Setting = setting("share.auto.offset.reset", Text, "latest");
const LOCK_DURATION: Setting = setting(
    "share.record.lock.duration.ms",
    Int(1000, TWELVE_HOURS_MS),
    "30000",
);
const DELIVERY_LIMIT: Setting = setting("share.delivery.count.limit", Int(2, 1000), "5");
const MAX_LOCKS: Setting = setting("share.partition.max.record.locks", Int(100, 20_000), "2000");
const RENEWAL: Setting = setting("share.renew.acknowledge.enable", Switch, "true");
const SESSION_TIMEOUT: Setting = setting("share.session.timeout.ms", Int(1000, 1_800_000), "45000");
const HEARTBEAT_INTERVAL: Setting = setting("share.heartbeat.interval.ms", Int(100, 60_000), "5000");
const REDELIVERY_DELAY: Setting = setting("mainstem.redelivery.delay.ms", Int(0, TWELVE_HOURS_MS), "0");
const DEAD_LETTER_TOPIC: Setting = setting("errors.deadletterqueue.topic.name", Text, "");
const COPY_RECORD: Setting = setting("errors.deadletterqueue.copy.record.enable", Switch, "false");
/// Has no effect: only committed records are delivered.
const ISOLATION: Setting = setting(
    "share.isolation.level",
    Choice(&["read_uncommitted", "read_committed"]),
    "read_uncommitted",
);

const ALL: &[Setting] = &[
    OFFSET_RESET,
    LOCK_DURATION,
    DELIVERY_LIMIT,
    MAX_LOCKS,
    RENEWAL,
    SESSION_TIMEOUT,
    HEARTBEAT_INTERVAL,
    ISOLATION,
    REDELIVERY_DELAY,
    DEAD_LETTER_TOPIC,
    COPY_RECORD,
];

/// Where a group starts in a partition that it has not read before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OffsetReset {
    Earliest,
    Latest,
    /// At the first record that is at most this old.
    ByDuration(Duration),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupSettings {
    /// The settings that have been set, in canonical form.
    pub values: BTreeMap<String, String>,
    /// The grant of the user who last changed the dead-letter settings. Dead letters are written with that user's permissions.
    pub(crate) owner: Option<String>,
    /// Distinguishes the settings from earlier ones that were all removed. It is 0 if they were first set before format 8.
    pub incarnation: u64,
}

/// Validates a group setting, and returns its value in canonical form.
pub fn normalize(name: &str, value: &str) -> Result<String, String> {
    let setting = ALL.iter().find(|setting| setting.name == name);
    let setting = setting.ok_or_else(|| format!("unknown group config {name:.100}"))?;
    let is_valid = |value: &String| match name {
        _ if value.len() > MAX_VALUE_BYTES => false,
        _ if name == OFFSET_RESET.name => parse_offset_reset(value).is_some(),
        _ if name == DEAD_LETTER_TOPIC.name => value.is_empty() || topic::is_valid(value),
        _ => true,
    };
    setting.kind.normalize(value).filter(is_valid).ok_or_else(|| {
        let expected = match setting.kind {
            Int(min, max) => format!("a number from {min} to {max}"),
            Choice(choices) => choices.join(" or "),
            Switch => "true or false".to_owned(),
            _ if name == OFFSET_RESET.name => {
                "earliest, latest, or a duration such as by_duration:PT1H".to_owned()
            }
            _ => "a topic name".to_owned(),
        };
        format!(
            "invalid value for {name}: {:?}; expected {expected}",
            format!("{value:.100}")
        )
    })
}

impl GroupSettings {
    /// Returns the settings after a change.
    pub(crate) fn changed_by(&self, change: &GroupSettingsChange) -> Result<Self, String> {
        let mut changed = self.clone();
        if change.replaces_all {
            changed.values.clear();
        }
        for item in &change.settings {
            match &item.value {
                Some(value) => changed
                    .values
                    .insert(item.name.clone(), normalize(&item.name, value)?),
                None => changed.values.remove(&item.name),
            };
        }
        if changed.heartbeat_interval() >= changed.session_timeout() {
            let [interval, timeout] = [HEARTBEAT_INTERVAL, SESSION_TIMEOUT]
                .map(|setting| format!("{} ({})", setting.name, changed.value(&setting)));
            return Err(format!("{interval} must be less than {timeout}"));
        }
        if changed.dead_letter_topic().is_none() {
            changed.owner = None;
        } else if Self::touches_dead_letters(change) {
            changed.owner.clone_from(&change.owner);
        }
        Ok(changed)
    }

    pub(crate) fn touches_dead_letters(change: &GroupSettingsChange) -> bool {
        let names = [DEAD_LETTER_TOPIC.name, COPY_RECORD.name];
        change.settings.iter().any(|item| names.contains(&&*item.name))
    }

    /// Estimated memory.
    pub(crate) fn bytes(&self) -> usize {
        self.values.len() * 2 * MAX_VALUE_BYTES + self.owner.as_ref().map_or(0, String::len)
    }

    /// All settings with their current values, for DescribeConfigs.
    pub fn describe(&self) -> Vec<DescribedConfig> {
        let describe = |setting: &Setting| {
            let source = if self.values.contains_key(setting.name) {
                SOURCE_GROUP
            } else {
                SOURCE_DEFAULT
            };
            described_config(setting.name, self.value(setting).to_owned(), setting.kind, source)
        };
        ALL.iter().map(describe).collect()
    }

    /// The configuration of the group's consumer on a partition. It includes the settings, so that the partition's leader needs
    /// no coordinator.
    pub(crate) fn to_consumer_config(&self, group: &str) -> ConsumerConfig {
        let delay = self.duration(&REDELIVERY_DELAY);
        let mut config = ConsumerConfig {
            ack_wait_ns: self.duration(&LOCK_DURATION).as_nanos() as i64,
            max_deliver: self.number(&DELIVERY_LIMIT).into(),
            max_ack_pending: self.number(&MAX_LOCKS).into(),
            ..ConsumerConfig::for_share_group(group, delay.as_nanos() as u64)
        };
        for (name, value) in &self.values {
            config
                .metadata
                .insert(name.as_str().into(), value.as_str().into());
        }
        if let Some(owner) = &self.owner {
            config.metadata.insert(OWNER_KEY.into(), owner.as_str().into());
        }
        config
    }

    pub(crate) fn from_consumer_config(config: &ConsumerConfig) -> Self {
        let stored = |name: &str| Some((name.to_owned(), config.metadata.get(name)?.to_string()));
        Self {
            values: ALL.iter().filter_map(|setting| stored(setting.name)).collect(),
            owner: stored(OWNER_KEY).map(|(_, owner)| owner),
            incarnation: 0,
        }
    }

    pub(crate) fn offset_reset(&self) -> OffsetReset {
        parse_offset_reset(self.value(&OFFSET_RESET)).unwrap_or(OffsetReset::Latest)
    }

    pub(crate) fn session_timeout(&self) -> Duration {
        self.duration(&SESSION_TIMEOUT)
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.duration(&HEARTBEAT_INTERVAL)
    }

    pub(crate) fn allows_renewal(&self) -> bool {
        self.value(&RENEWAL) == "true"
    }

    pub(crate) fn dead_letter_topic(&self) -> Option<&str> {
        Some(self.value(&DEAD_LETTER_TOPIC)).filter(|name| !name.is_empty())
    }

    /// Whether a dead letter contains the record, and not only its position.
    pub(crate) fn copies_records(&self) -> bool {
        self.value(&COPY_RECORD) == "true"
    }

    fn value(&self, setting: &Setting) -> &str {
        self.values
            .get(setting.name)
            .map_or(setting.default, String::as_str)
    }

    fn number(&self, setting: &Setting) -> u32 {
        let value = self.value(setting).parse();
        value.or_else(|_| setting.default.parse()).unwrap_or_default()
    }

    fn duration(&self, setting: &Setting) -> Duration {
        Duration::from_millis(self.number(setting).into())
    }
}

impl From<Stored> for GroupSettings {
    fn from(stored: Stored) -> Self {
        Self {
            values: stored.values.into_iter().collect(),
            owner: stored.owner,
            incarnation: stored.incarnation,
        }
    }
}

impl From<GroupSettings> for Stored {
    fn from(settings: GroupSettings) -> Self {
        Self {
            values: settings.values.into_iter().collect(),
            owner: settings.owner,
            incarnation: settings.incarnation,
        }
    }
}

fn parse_offset_reset(value: &str) -> Option<OffsetReset> {
    match value {
        "earliest" => Some(OffsetReset::Earliest),
        "latest" => Some(OffsetReset::Latest),
        _ => parse_iso_duration(value.strip_prefix("by_duration:")?).map(OffsetReset::ByDuration),
    }
}

/// Parses an ISO 8601 duration of days, hours, minutes and seconds, such as `P1DT2H30M`.
fn parse_iso_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let parts = text.strip_prefix('P')?;
    let (days, time) = parts.split_once('T').unwrap_or((parts, ""));
    let time_units = [('H', 3600.0), ('M', 60.0), ('S', 1.0)];
    let mut total: Option<Duration> = None;
    for (mut rest, units) in [(days, &[('D', 86_400.0)][..]), (time, &time_units)] {
        for (unit, seconds) in units {
            if let Some((number, after)) = rest.split_once(*unit) {
                let part = Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()?;
                total = Some(total.unwrap_or_default().checked_add(part)?);
                rest = after;
            }
        }
        if !rest.is_empty() {
            return None;
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use mainstem_rpc::topics::SettingChange;

    use super::*;

    fn change(owner: &str, settings: &[(&str, &str)]) -> GroupSettingsChange {
        let settings = settings.iter().map(|(name, value)| SettingChange {
            name: name.to_string(),
            value: Some(value.to_string()),
        });
        GroupSettingsChange {
            settings: settings.collect(),
            owner: Some(owner.to_owned()),
            ..GroupSettingsChange::default()
        }
    }

    #[test]
    fn durations_follow_iso_8601() {
        for (text, ms) in [("PT1H", 3_600_000), ("P1DT1M0.5S", 86_460_500), ("pt0s", 0)] {
            assert_eq!(
                parse_iso_duration(text),
                Some(Duration::from_millis(ms)),
                "{text}"
            );
        }
        for text in [
            "", "P", "PT", "1H", "P1H", "PT-1H", "PT1S1H", "P1M", "PTNANS", "PT1E400S",
        ] {
            assert_eq!(parse_iso_duration(text), None, "{text}");
        }
    }

    #[test]
    fn invalid_settings_are_refused_with_what_is_expected() {
        for (name, value, reason) in [
            (LOCK_DURATION.name, "43200001", "a number from 1000 to 43200000"),
            (OFFSET_RESET.name, "none", "earliest, latest"),
            (DEAD_LETTER_TOPIC.name, "a b", "a topic name"),
            (SESSION_TIMEOUT.name, "5000", "must be less than"),
            ("share.other", "1", "unknown group config"),
        ] {
            let refusal = GroupSettings::default().changed_by(&change("ann", &[(name, value)]));
            assert!(refusal.unwrap_err().contains(reason), "{name}");
        }
    }

    #[test]
    fn whoever_changes_a_dead_letter_setting_becomes_the_owner() {
        let mut settings = GroupSettings::default();
        for (user, name, value, owner) in [
            ("ann", DEAD_LETTER_TOPIC.name, "dlq", "ann"),
            ("bob", DELIVERY_LIMIT.name, "3", "ann"),
            ("bob", COPY_RECORD.name, "true", "bob"),
        ] {
            settings = settings.changed_by(&change(user, &[(name, value)])).unwrap();
            assert_eq!(settings.owner.as_deref(), Some(owner));
        }
        let config = settings.to_consumer_config("g");
        assert_eq!(GroupSettings::from_consumer_config(&config), settings);
    }
}
