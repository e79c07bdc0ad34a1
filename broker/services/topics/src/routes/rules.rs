//! The routing settings in a topic's metadata: syntax, ownership, permissions and cycles.

use std::sync::Arc;

use mainstem_core::auth::{Principal, WildcardScope};
use mainstem_core::subject;
use mainstem_streams::config::{SOFT_LIMIT_KEY, StreamConfig};
use wire_kafka::ErrorCode;

use super::Partitioner;
use super::pattern::Pattern;
use crate::commands::ConfigChange;
use crate::error::{Refused, refused};
use crate::groups::offsets;
use crate::scope::Scope;
use crate::topic::Topic;

pub(crate) const FROM: &str = "mainstem.from";
pub(crate) const TO: &str = "mainstem.to";
pub(crate) const PARTITIONER: &str = "mainstem.partitioner";
pub(crate) const SETTINGS: [&str; 3] = [FROM, TO, PARTITIONER];
/// Metadata key that is present until all partitions of a new topic exist. It delays `mainstem.from`, which would otherwise
/// refuse publishers.
pub(crate) const INCOMPLETE: &str = mainstem_streams::version::INCOMPLETE_KEY;
/// Suffix that turns a setting's name into the metadata key of the grant of the user who set it.
const OWNER_SUFFIX: &str = ".owner";
const MAX_FILTERS: usize = 32;

/// Whether this is the metadata key of a routing setting, of its owner, or [`INCOMPLETE`].
pub(crate) fn is_routing_key(key: &str) -> bool {
    key == INCOMPLETE || SETTINGS.contains(&key.strip_suffix(OWNER_SUFFIX).unwrap_or(key))
}

pub(crate) fn is_routed(config: &StreamConfig) -> bool {
    config.metadata.contains_key(FROM) || config.metadata.contains_key(TO)
}

pub(super) fn owner<'a>(config: &'a StreamConfig, setting: &str) -> Option<&'a str> {
    config
        .metadata
        .get(&*format!("{setting}{OWNER_SUFFIX}"))
        .map(|user| &**user)
}

fn parse(setting: &str, value: &str) -> Result<Vec<Pattern>, &'static str> {
    match setting {
        FROM if value.split(',').count() > MAX_FILTERS => Err("too many filters"),
        FROM => value.split(',').map(str::trim).map(Pattern::parse).collect(),
        TO => Ok(vec![Pattern::parse_template(value)?]),
        PARTITIONER if Partitioner::parse(value).is_none() => Err("expected murmur2 or crc32"),
        _ => Ok(Vec::new()),
    }
}

/// Returns the subject patterns of a routing setting. Empty if the setting is absent, or was made invalid through the JetStream
/// API.
pub(crate) fn patterns(config: &StreamConfig, setting: &str) -> Vec<Pattern> {
    config
        .metadata
        .get(setting)
        .and_then(|value| parse(setting, value).ok())
        .unwrap_or_default()
}

/// Stores a value, or removes an empty one.
pub(crate) fn set(config: &mut StreamConfig, key: &str, value: Option<&str>) -> Result<(), String> {
    match value.filter(|value| !value.is_empty()) {
        Some(value) => {
            parse(key, value).map_err(|reason| format!("invalid value for {key}: {reason}"))?;
            config.metadata.insert(key.into(), value.into())
        }
        None => config.metadata.remove(key),
    };
    Ok(())
}

/// Whether the owner has the permissions to do directly everything that the setting does.
pub(super) fn permits(owner: &Principal, topic: &Topic, setting: &str) -> bool {
    patterns(&topic.config, setting)
        .iter()
        .all(|Pattern { filter, .. }| match setting {
            FROM => topic.may_write(owner) && owner.may_receive_all(filter, WildcardScope::Topics),
            _ => topic.may_read(owner) && owner.may_publish_all(filter, WildcardScope::Topics),
        })
}

/// A topic with its settings parsed.
pub(super) struct Route {
    pub(super) topic: Topic,
    pub(super) from: Vec<Pattern>,
    pub(super) to: Option<Pattern>,
}

impl Route {
    pub(super) fn new(topic: Topic) -> Self {
        Self {
            from: patterns(&topic.config, FROM),
            to: patterns(&topic.config, TO).pop(),
            topic,
        }
    }

    /// Whether the topic both captures and forwards messages. Only such a topic can be part of a cycle.
    pub(super) fn is_relay(&self) -> bool {
        self.to.is_some() && !(self.from.is_empty() && self.topic.config.subjects.is_empty())
    }

    fn feeds(&self, other: &Self) -> bool {
        self.to.as_ref().is_some_and(|to| {
            other.from.iter().any(|from| from.overlaps(&to.filter))
                || other
                    .topic
                    .config
                    .subjects
                    .iter()
                    .any(|filter| subject::collide(filter.as_bytes(), &to.filter))
        })
    }

    /// The topic, possibly this one, through which this topic's records could return to it.
    pub(super) fn find_cycle<'a>(&'a self, relays: &'a [Arc<Self>]) -> Option<&'a str> {
        let mut unvisited: Vec<&Self> = relays
            .iter()
            .map(|other| &**other)
            .filter(|other| other.topic.name != self.topic.name)
            .collect();
        let mut reached = vec![self];
        while let Some(route) = reached.pop() {
            if route.feeds(self) {
                return Some(&route.topic.name);
            }
            reached.extend(unvisited.extract_if(.., |other| route.feeds(other)));
        }
        None
    }
}

impl Scope<'_> {
    /// Validates a change of settings, adds the owners of its routes to it, and returns the resulting configuration.
    pub(crate) async fn check_change(
        &self,
        topic: &Topic,
        change: &mut ConfigChange,
        validate_only: bool,
    ) -> Result<StreamConfig, Refused> {
        let invalid = |reason: String| (ErrorCode::INVALID_CONFIG, reason);
        if let Some((name, _)) = change
            .settings
            .iter()
            .find(|(name, _)| name.ends_with(OWNER_SUFFIX) || name == INCOMPLETE || name == SOFT_LIMIT_KEY)
        {
            return Err(invalid(format!("unknown topic config {name:.100}")));
        }
        let config = change.apply(&topic.config)?;
        if !change.settings.iter().any(|(name, _)| is_routing_key(name)) {
            return Ok(config);
        }
        if !topic.is_created_as_topic() {
            return Err(invalid(
                "routing settings require a topic that was created through Kafka".into(),
            ));
        }
        let route = Route::new(Topic {
            config: config.into(),
            ..topic.clone()
        });
        for setting in [FROM, TO] {
            if change.settings.iter().any(|(name, _)| name == setting) {
                let owner = self.owner_after_change(topic, &route.topic, setting)?;
                change.settings.push((format!("{setting}{OWNER_SUFFIX}"), owner));
            }
        }
        let streams = &self.store.streams;
        streams.cluster().refresh().await.map_err(refused)?;
        if let Some(last) = route.find_cycle(&self.store.routes.relays(self.account())) {
            return Err(invalid(format!(
                "routing cycle: the topic would capture its own records from {TO} of topic {last}"
            )));
        }
        if !validate_only && route.to.is_some() {
            offsets::get_or_create_stream(streams, self.account())
                .await
                .map_err(refused)?;
        }
        change.apply(&topic.config)
    }

    fn owner_after_change(
        &self,
        before: &Topic,
        after: &Topic,
        setting: &str,
    ) -> Result<Option<String>, Refused> {
        let owner = match after.config.metadata.get(setting) {
            None => None,
            Some(_) if permits(self.principal, after, setting) => {
                self.store.routes.access.route_grant(self.principal)
            }
            // An unchanged setting keeps its owner, since AlterConfigs repeats the settings that it keeps.
            value if value == before.config.metadata.get(setting) => {
                owner(&before.config, setting).map(str::to_owned)
            }
            Some(_) => {
                let needed = if setting == FROM {
                    "produce to the topic and subscribe"
                } else {
                    "consume the topic and publish"
                };
                return Err((
                    ErrorCode::TOPIC_AUTHORIZATION_FAILED,
                    format!("{setting} requires permission to {needed} to all of its subjects"),
                ));
            }
        };
        Ok(owner)
    }
}
