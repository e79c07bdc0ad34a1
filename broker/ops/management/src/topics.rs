//! Kafka topics.

use futures_util::TryFutureExt as _;
use futures_util::future::join_all;
use mainstem_auth::Actor;
use mainstem_core::auth::Role;
use mainstem_streams::config::StreamConfig;
use mainstem_topics::{Operation, TopicSpec, settings, stream_of};
use serde_json::Value;
use wire_kafka::ErrorCode;

use crate::catalog::{CatalogEntry, EntryClass, StatsByStream};
use crate::model::{ListQuery, NewTopic, Page, Partition, Stats, Topic, TopicChange, TopicTier, U64};
use crate::partitions::describe_leaderless;
use crate::{Error, Result, Service, version};

/// Kafka's config source code for a setting that the topic overrides.
const TOPIC_CONFIG_SOURCE: i8 = 1;
const MAX_CONCURRENT_PURGES: usize = 32;

impl Service {
    /// Lists the topics that the actor may read or write. Plain streams are not included.
    pub async fn topics(&self, actor: &Actor, query: &ListQuery) -> Result<Page<Topic>> {
        let store = self.store()?;
        let scope = store.topics.scope(actor.principal());
        let is_wanted = |entry: &CatalogEntry| {
            entry.class == EntryClass::Topic
                && scope
                    .topic(&entry.name)
                    .is_some_and(|topic| scope.may_see(&topic))
        };
        let has_bucket = store.streams.has_bucket();
        self.list_entries(actor, query, is_wanted, |entry, by_stream| {
            topic(entry, by_stream, has_bucket)
        })
        .await
    }

    /// Describes a topic. Also finds a plain stream, which Kafka clients see as a topic.
    pub async fn topic(&self, actor: &Actor, name: &str) -> Result<Topic> {
        let entry = self.topic_entry(actor, name).await?;
        let by_stream = self.fetch_entry_stats(&entry).await?;
        let partitions = entry
            .ids()
            .map(|id| by_stream.stats(id))
            .zip(0..)
            .map(|(stats, partition)| Partition {
                partition,
                start_offset: stats.map(|stats| U64(stats.first_sequence.0.saturating_sub(1))),
                end_offset: stats.map(|stats| stats.last_sequence),
                stats: stats.cloned(),
            });
        let store = self.store()?;
        let defaults = store.topics.default_settings(&entry.stream.config).into_iter();
        Ok(Topic {
            name: name.to_owned(),
            defaults: defaults
                .filter_map(|setting| Some((setting.name, setting.value?)))
                .collect(),
            partition_list: partitions.collect(),
            ..topic(&entry, &by_stream, store.streams.has_bucket())
        })
    }

    pub async fn create_topic(&self, actor: &Actor, new: &NewTopic) -> Result<()> {
        let settings = new.settings.clone().into_iter().collect();
        self.create_topic_from(
            actor,
            &TopicSpec {
                name: &new.name,
                partitions: new.partitions,
                replicas: new.replicas,
                settings,
            },
        )
        .await
    }

    pub(crate) async fn create_topic_from(&self, actor: &Actor, spec: &TopicSpec<'_>) -> Result<()> {
        let work = async {
            let store = self.store()?;
            let scope = store.topics.scope(actor.principal());
            if scope.may_create(spec.name) {
                store
                    .check_version(actor, "topic", spec.name, &stream_of(spec.name, 0))
                    .await?;
            }
            Ok(scope.create_topic(spec, false).await.map(drop)?)
        };
        actor
            .change(Role::Administrator, "topic.create", spec.name, work)
            .await
    }

    pub async fn change_topic(&self, actor: &Actor, name: &str, change: TopicChange) -> Result<()> {
        let spec = TopicSpec {
            name,
            partitions: change.partitions,
            replicas: None,
            settings: change.settings.into_iter().collect(),
        };
        self.update_topic(actor, &spec).await
    }

    /// Changes settings, and adds partitions. Both are validated before either takes effect.
    pub(crate) async fn update_topic(&self, actor: &Actor, spec: &TopicSpec<'_>) -> Result<()> {
        let work = async {
            let store = self.store()?;
            let scope = |expected| store.topics.scope(actor.principal()).expecting(expected);
            for validate_only in [true, false] {
                // Only the first step checks the version, because it changes it.
                let mut expected = actor.expected_version();
                if !spec.settings.is_empty() || spec.partitions.is_none() {
                    scope(expected.take())
                        .configure_topic(spec.name, spec.settings.clone(), false, validate_only)
                        .await?;
                }
                if let Some(partitions) = spec.partitions {
                    scope(expected)
                        .grow_topic(spec.name, partitions, validate_only)
                        .await?;
                }
            }
            Ok(())
        };
        let work = work.map_err(|error| version::explain(actor, "topic", spec.name, error));
        actor
            .change(Role::Administrator, "topic.update", spec.name, work)
            .await
    }

    /// Deletes all records of a topic. Offsets are not reset.
    pub async fn purge_topic(&self, actor: &Actor, name: &str) -> Result<u64> {
        let work = async {
            let store = self.store()?;
            let entry = self.topic_entry(actor, name).await?;
            let streams: Vec<_> = (0..=entry.other_partitions.len() as u32)
                .map(|partition| stream_of(name, partition))
                .collect();
            let scope = store.topics.scope(actor.principal());
            if !streams
                .iter()
                .all(|stream| scope.may_administer(Operation::Purge, stream))
            {
                return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED.into());
            }
            let mut purged = 0;
            for batch in streams.chunks(MAX_CONCURRENT_PURGES) {
                let purges: Vec<_> = batch
                    .iter()
                    .map(|stream| async move {
                        self.call_jetstream(actor, "STREAM.PURGE", &[stream], &Value::Null)
                            .await
                    })
                    .collect();
                for response in join_all(purges).await {
                    purged += response?["purged"].as_u64().unwrap_or_default();
                }
            }
            Ok(purged)
        };
        actor.change(Role::Operator, "topic.purge", name, work).await
    }

    pub async fn delete_topic(&self, actor: &Actor, name: &str) -> Result<()> {
        let work = async {
            Ok(self
                .store()?
                .topics
                .scope(actor.principal())
                .expecting(actor.expected_version())
                .delete_topic(name)
                .await?)
        };
        let work = work.map_err(|error| version::explain(actor, "topic", name, error));
        actor
            .change(Role::Administrator, "topic.delete", name, work)
            .await
    }

    pub(crate) async fn topic_entry(&self, actor: &Actor, name: &str) -> Result<CatalogEntry> {
        let store = self.store()?;
        let entry = store.entry(actor, &stream_of(name, 0), ("topic", name)).await?;
        let scope = store.topics.scope(actor.principal());
        match scope.topic(name) {
            Some(topic) if scope.may_see(&topic) => Ok(entry),
            Some(_) => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED.into()),
            None => Err(Error::not_found("topic", name)),
        }
    }
}

fn warnings(entry: &CatalogEntry, by_stream: &StatsByStream, has_bucket: bool) -> Vec<String> {
    let mut warnings = Vec::from_iter(settings::warning(&entry.stream.config, has_bucket));
    let unavailable = entry
        .ids()
        .zip(0..)
        .filter(|(id, _)| by_stream.stats(*id).is_none());
    if let Some(problem) = describe_leaderless(&Vec::from_iter(unavailable.map(|(_, number)| number))) {
        warnings.push(format!("{problem}, so the topic's totals are unknown"));
    }
    warnings
}

/// The settings that differ from the defaults.
pub(crate) fn overrides(config: &StreamConfig) -> impl Iterator<Item = (String, Option<String>)> {
    let own = settings::describe(config, 0)
        .into_iter()
        .filter(|setting| setting.source == TOPIC_CONFIG_SOURCE);
    own.map(|setting| (setting.name, setting.value))
}

fn topic(entry: &CatalogEntry, by_stream: &StatsByStream, has_bucket: bool) -> Topic {
    let sum = |field: fn(&Stats) -> u64| {
        entry.ids().try_fold(0_u64, |sum, id| {
            Some(sum.saturating_add(field(by_stream.stats(id)?)))
        })
    };
    let has_remote_bytes = entry
        .ids()
        .filter_map(|id| by_stream.stats(id))
        .any(|stats| stats.remote_bytes > 0);
    Topic {
        name: entry.name.clone(),
        partitions: entry.other_partitions.len() as u32 + 1,
        replicas: entry.stream.config.num_replicas.max(1),
        settings: overrides(&entry.stream.config)
            .filter_map(|(name, value)| Some((name, value?)))
            .collect(),
        warnings: warnings(entry, by_stream, has_bucket),
        version: U64(version::stream(&entry.stream)),
        messages: sum(|stats| stats.messages),
        bytes: sum(|stats| stats.bytes),
        tier: (entry.stream.config.is_tiered() || has_remote_bytes).then(|| TopicTier {
            local_bytes: sum(|stats| stats.bytes.saturating_sub(stats.remote_bytes)),
            remote_bytes: sum(|stats| stats.remote_bytes),
            backlog_bytes: sum(|stats| stats.backlog_bytes),
        }),
        produced: sum(|stats| stats.last_sequence.0).map(U64),
        ..Topic::default()
    }
}
