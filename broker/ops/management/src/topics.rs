//! Kafka topics.

use std::time::Duration;

use futures_util::TryFutureExt as _;
use futures_util::future::join_all;
use mainstem_auth::Actor;
use mainstem_core::auth::Role;
use mainstem_streams::config::StreamConfig;
use mainstem_topics::settings::{self, preview};
use mainstem_topics::{Operation, Scope, TopicSpec, stream_of};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use wire_kafka::ErrorCode;

use crate::catalog::{CatalogEntry, EntryClass, StatsByStream};
use crate::model::{ListQuery, NewTopic, Page, Partition, Stats, Topic, TopicChange, TopicTier, U64};
use crate::partitions::{LEADER_TIMEOUT, describe_leaderless, name_partitions};
use crate::{DataLossGuard, Error, Kind, Result, Service, data_loss, version};

/// Kafka's config source code for a setting that the topic overrides.
const TOPIC_CONFIG_SOURCE: i8 = 1;
const MAX_CONCURRENT_PURGES: usize = 32;
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the description of a dead-letter topic waits for the groups' coordinator.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(1);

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
            deletion_warning: deletion_warning(store.topics.scope(actor.principal()), name).await,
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

    pub async fn change_topic(
        &self,
        actor: &Actor,
        name: &str,
        change: TopicChange,
        guard: DataLossGuard,
    ) -> Result<()> {
        let spec = TopicSpec {
            name,
            partitions: change.partitions,
            replicas: None,
            settings: change.settings.into_iter().collect(),
        };
        self.update_topic(actor, &spec, guard).await
    }

    /// Changes settings, and adds partitions. Both are validated before either takes effect.
    pub(crate) async fn update_topic(
        &self,
        actor: &Actor,
        spec: &TopicSpec<'_>,
        guard: DataLossGuard,
    ) -> Result<()> {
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
                if validate_only && guard.refuse_data_loss {
                    // Another node may have just raised a limit.
                    store.streams.cluster().refresh().await?;
                    let topic = scope(None).topic(spec.name);
                    let before = topic.ok_or_else(|| Error::not_found("topic", spec.name))?.config;
                    let after = preview::changed(&before, spec.settings.clone())?;
                    data_loss::refuse(&preview::data_loss(&before, &after))?;
                }
            }
            Ok(())
        };
        let work = work.map_err(|error| version::explain(actor, "topic", spec.name, error));
        actor
            .change(Role::Administrator, "topic.update", spec.name, work)
            .await
    }

    /// Deletes all records of a topic. Offsets are not reset. Nothing is deleted unless all partitions have a leader.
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
            self.require_leaders(&entry).await?;
            self.purge_partitions(actor, &streams).await
        };
        actor.change(Role::Operator, "topic.purge", name, work).await
    }

    /// Fails unless a leader answers for every partition, after waiting for elections.
    async fn require_leaders(&self, entry: &CatalogEntry) -> Result<()> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        while let Some(problem) =
            describe_leaderless(&leaderless(entry, &self.fetch_entry_stats(entry).await?))
        {
            if Instant::now() >= deadline {
                return Err(Kind::Unavailable.with(format!("nothing was deleted, because {problem}")));
            }
            sleep(LEADER_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Purges the streams of a topic's partitions, and returns the number of deleted records. An error names what was done.
    async fn purge_partitions(&self, actor: &Actor, streams: &[String]) -> Result<u64> {
        let mut records = 0;
        let mut emptied = Vec::new();
        for (batch, first) in streams
            .chunks(MAX_CONCURRENT_PURGES)
            .zip((0..).step_by(MAX_CONCURRENT_PURGES))
        {
            let purges: Vec<_> = batch
                .iter()
                .map(|stream| async move {
                    self.call_jetstream(actor, "STREAM.PURGE", &[stream], &Value::Null)
                        .await
                })
                .collect();
            let mut failure = None;
            for (response, partition) in join_all(purges).await.into_iter().zip(first..) {
                match response {
                    Ok(response) => {
                        records += response["purged"].as_u64().unwrap_or_default();
                        emptied.push(partition);
                    }
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            if let Some(error) = failure {
                let Some(done) = name_partitions(&emptied) else {
                    return Err(error);
                };
                return Err(error.kind.with(format!(
                    "deleted {records} records from {done}, but could not purge the others: {error}"
                )));
            }
        }
        Ok(records)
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

/// Names the groups that send their dead letters to a topic.
pub(crate) async fn deletion_warning(scope: Scope<'_>, topic: &str) -> Option<String> {
    let groups = match timeout(COORDINATOR_TIMEOUT, scope.dead_letter_groups(topic)).await {
        Ok(Ok(groups)) => match &groups[..] {
            [] => return None,
            [group] => format!("group {group:?}"),
            _ => format!(
                "the groups {}",
                Vec::from_iter(groups.iter().map(|group| format!("{group:?}"))).join(", ")
            ),
        },
        _ => "groups that cannot be listed now".to_owned(),
    };
    Some(format!(
        "this is the dead-letter topic of {groups}, whose failed records stay unfinished without it"
    ))
}

/// The partitions for which no leader has answered.
fn leaderless(entry: &CatalogEntry, by_stream: &StatsByStream) -> Vec<i32> {
    let numbered = entry.ids().zip(0..);
    numbered
        .filter(|(id, _)| by_stream.stats(*id).is_none())
        .map(|(_, number)| number)
        .collect()
}

fn warnings(entry: &CatalogEntry, by_stream: &StatsByStream, has_bucket: bool) -> Vec<String> {
    let mut warnings = Vec::from_iter(settings::warning(&entry.stream.config, has_bucket));
    if let Some(problem) = describe_leaderless(&leaderless(entry, by_stream)) {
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
