//! Creates, reconfigures and deletes topics.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_core::address;
use mainstem_core::limits::Limit;
use mainstem_streams::config::{SOFT_LIMIT_KEY, StreamConfig};
use mainstem_streams::version::{self, PROPAGATING_KEY};
use mainstem_streams::{CAPTURES_KEY, Error, StreamRef};
use tokio::time::{Instant, timeout};
use wire_kafka::ErrorCode;

use crate::commands::{ConfigChange, PartitionCommand};
use crate::error::{Refused, refused};
use crate::routes::rules;
use crate::scope::Scope;
use crate::settings;
use crate::topic::{self, MARK_KEY, MAX_PARTITIONS, PARTITIONS_KEY, Topic};

/// Partitions created or deleted concurrently.
const MAX_CONCURRENT_PARTITIONS: usize = 64;
/// Kafka's internal topics. Lag monitors would conclude from an ordinary, empty topic of that name that no group lags.
const RESERVED_NAMES: [&str; 2] = ["__consumer_offsets", "__transaction_state"];
pub const MAX_REPLICAS: i16 = 5;
/// How long a lookup waits for missing partitions, and for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// A topic to create. `None` selects the default.
#[derive(Default)]
pub struct TopicSpec<'a> {
    pub name: &'a str,
    pub partitions: Option<i32>,
    pub replicas: Option<i16>,
    pub settings: Vec<(String, Option<String>)>,
}

/// An administrative operation. It requires the same permission as on the stream through the JetStream API, or an ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Update,
    Delete,
    Purge,
}

/// A partition's stream, and the random marker that distinguishes its topic from earlier topics of the same name.
type MarkedStream = (StreamRef, Option<String>);

impl Scope<'_> {
    /// Permission to publish to a topic includes creating it.
    pub fn may_create(&self, name: &str) -> bool {
        self.principal.may_publish(&topic::subject_of(name))
    }

    pub fn may_administer(&self, operation: Operation, stream: &str) -> bool {
        let name = topic::partition_of(stream)
            .map(|(name, _)| name)
            .unwrap_or_default();
        // An ACL for all topics does not reach a stream that the user cannot see as one, such as a key-value bucket.
        let is_visible = || !name.is_empty() && self.topic(&name).is_none_or(|topic| self.may_see(&topic));
        self.may_administer_as(operation, stream, ("topic", &name), is_visible)
    }

    /// Checks the operation's subject in the JetStream API, and the one that ACLs allow or deny for a resource's type and name.
    /// That has `TYPE/NAME` in place of the stream, so a wildcard matches both subjects or neither.
    pub(crate) fn may_administer_as(
        &self,
        operation: Operation,
        stream: &str,
        (kind, name): (&str, &str),
        acls_can_allow: impl FnOnce() -> bool,
    ) -> bool {
        let verb = match operation {
            Operation::Update => "UPDATE",
            Operation::Delete => "DELETE",
            Operation::Purge => "PURGE",
        };
        let of_stream = format!("$JS.API.STREAM.{verb}.{stream}").into_bytes();
        let mut of_acl = format!("$JS.API.STREAM.{verb}.{kind}/").into_bytes();
        address::name_to_token(name.as_bytes(), &mut of_acl);
        let principal = self.principal;
        self.is_enabled
            && !principal.denies_publish(&of_stream)
            && !principal.denies_publish(&of_acl)
            && (principal.may_publish(&of_stream) || (principal.may_publish(&of_acl) && acls_can_allow()))
    }

    /// Looks a topic up for a client that is about to use it, optionally creating it with default settings.
    #[crate::boxed]
    pub async fn open_topic(&self, name: &str, create: bool) -> Result<Topic, Refused> {
        if create && !self.is_enabled {
            // Producers retry other codes in metadata until they time out.
            let reason = Error::AccountDisabled.to_string();
            return Err((ErrorCode::TOPIC_AUTHORIZATION_FAILED, reason));
        }
        let topic = match self.look_up(name).await {
            Err((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, _)) if create && !RESERVED_NAMES.contains(&name) => {
                match self
                    .create_topic(
                        &TopicSpec {
                            name,
                            ..TopicSpec::default()
                        },
                        false,
                    )
                    .await
                {
                    Ok(_) | Err((ErrorCode::TOPIC_ALREADY_EXISTS, _)) => self.look_up(name).await?,
                    Err(refused) => return Err(refused),
                }
            }
            found => found?,
        };
        authorize(self.may_see(&topic))?;
        // After a failure or a timeout, the client sees a partition without a leader and retries.
        if topic.is_created_as_topic() && self.may_create(name) {
            let _ = timeout(LEADER_TIMEOUT, self.finish_creation(&topic)).await;
        }
        if topic.config.metadata.contains_key(PROPAGATING_KEY) {
            let _ = timeout(LEADER_TIMEOUT, self.propagate_settings(name)).await;
        }
        if let Some(stream) = self.partition_stream(&topic, 0) {
            let _ = timeout(
                LEADER_TIMEOUT,
                self.store.streams.cluster().await_leader_location(&stream),
            )
            .await;
        }
        Ok(topic)
    }

    /// Creates a topic, and returns its partition count and configuration. A rejected topic leaves no streams behind.
    #[crate::boxed]
    pub async fn create_topic(
        &self,
        spec: &TopicSpec<'_>,
        validate_only: bool,
    ) -> Result<(u32, StreamConfig), Refused> {
        let streams = &self.store.streams;
        check_name(spec.name)?;
        authorize(self.may_create(spec.name))?;
        match self.look_up(spec.name).await {
            Ok(topic) => {
                // A client that retries an interrupted creation treats this error as success, so finish the creation first.
                if rules::is_routed(&topic.config) && !validate_only {
                    self.finish_creation(&topic).await?;
                    self.await_config_on_all_nodes(&topic, &topic.config).await;
                }
                return Err((ErrorCode::TOPIC_ALREADY_EXISTS, "topic already exists".into()));
            }
            Err((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, _)) => {}
            Err(refused) => return Err(refused),
        }
        if RESERVED_NAMES.contains(&spec.name) {
            let reason = "the name is reserved for an internal topic of Kafka";
            return Err((ErrorCode::INVALID_TOPIC_EXCEPTION, reason.into()));
        }
        let planned = self.plan_topic(spec)?;
        let mut change = ConfigChange {
            settings: spec.settings.clone(),
            ..ConfigChange::default()
        };
        let partitions = planned.partitions;
        let mut config = self.check_change(&planned, &mut change, validate_only).await?;
        if matches!(spec.replicas, Some(2 | 3)) {
            // Both factors end with three replicas, so they start as the default does. Unlike it, they never accept just one.
            let initial = streams.cluster().initial_replicas().await.map_err(refused)?;
            if initial > 1 {
                config.num_replicas = initial;
            }
        }
        if validate_only {
            // Without an explicit replication factor, validate with one replica, which is what the default can fall back to.
            let num_replicas = spec.replicas.map_or(1, |_| config.num_replicas);
            let minimal = StreamConfig {
                num_replicas,
                ..config.clone()
            };
            streams
                .check_streams(self.account(), minimal, None, partitions)
                .await
                .map_err(refused)?;
            return Ok((partitions, config));
        }
        config.metadata.insert(SOFT_LIMIT_KEY.into(), "true".into());
        if partitions > 1 && config.metadata.contains_key(rules::FROM) {
            config.metadata.insert(rules::INCOMPLETE.into(), "true".into());
        }
        let created = match spec.replicas {
            None => streams.create_replicated(self.account(), &config).await,
            Some(_) => streams
                .create_stream(self.account(), config, false)
                .await
                .map(drop),
        };
        created.map_err(refused)?;
        let topic = self.look_up(spec.name).await?;
        if let Err(refused) = self.finish_creation(&topic).await {
            self.roll_back(&topic, 0, refused.0).await;
            return Err(refused);
        }
        self.await_config_on_all_nodes(&topic, &topic.config).await;
        self.log_warning(spec.name, &topic.config);
        Ok((partitions, (*topic.config).clone()))
    }

    /// Changes settings; `None` restores the default. With `replace`, so does omitting a setting.
    #[crate::boxed]
    pub async fn configure_topic(
        &self,
        name: &str,
        settings: Vec<(String, Option<String>)>,
        replace: bool,
        validate_only: bool,
    ) -> Result<(), Refused> {
        let topic = self.look_up_for_admin(name, Operation::Update).await?;
        let mut change = ConfigChange {
            replaces_all: replace,
            settings,
            partitions: 0,
        };
        let config = self.check_change(&topic, &mut change, validate_only).await?;
        let streams = &self.store.streams;
        streams
            .check_streams(
                self.account(),
                config.clone(),
                Some(&topic.config),
                topic.partitions,
            )
            .await
            .map_err(refused)?;
        if validate_only {
            return Ok(());
        }
        if self.is_unfinished(&topic) {
            self.finish_creation(&topic).await?;
        }
        let condition = self.expected_version;
        let command = PartitionCommand::ConfigChange(change).expecting(condition);
        // Clients see the settings of partition 0, so update it last. A conditional change updates only that one, and is then copied.
        let count = if condition.is_some() { 1 } else { topic.partitions };
        for partition in (0..count).rev() {
            if let Some(stream) = self.partition_stream(&topic, partition) {
                command.send(self.store, &stream, topic.mark()).await?;
            }
        }
        self.propagate_settings(name).await?;
        self.await_config_on_all_nodes(&topic, &config).await;
        self.log_warning(name, &config);
        Ok(())
    }

    /// Raises the partition count. The new partitions exist before the count includes them.
    #[crate::boxed]
    pub async fn grow_topic(&self, name: &str, count: i32, validate_only: bool) -> Result<(), Refused> {
        let topic = self.look_up_for_admin(name, Operation::Update).await?;
        if !topic.is_created_as_topic() {
            let reason = "cannot add partitions: the topic is a stream that was not created through Kafka";
            return Err((ErrorCode::INVALID_PARTITIONS, reason.into()));
        }
        let partitions = check_partition_count(count)?;
        let change = ConfigChange {
            partitions,
            ..ConfigChange::default()
        };
        change.apply(&topic.config)?;
        self.check_quota(name, topic.partitions..partitions)?;
        if validate_only {
            let streams = &self.store.streams;
            let added = partitions - topic.partitions;
            let config = StreamConfig {
                name: topic::stream_of(name, topic.partitions).into(),
                ..(*topic.config).clone()
            };
            return streams
                .check_streams(self.account(), config, None, added)
                .await
                .map_err(refused);
        }
        let first = self
            .partition_stream(&topic, 0)
            .ok_or_else(|| refused(Error::StreamNotFound))?;
        if let Err(refused) = self.create_partitions(&topic, 1..partitions).await {
            // A concurrent request may have raised the count.
            if self.store.streams.cluster().refresh().await.is_ok()
                && let Some(now) = self.topic(name)
            {
                self.roll_back(&topic, now.partitions, refused.0).await;
            }
            return Err(refused);
        }
        PartitionCommand::ConfigChange(change)
            .expecting(self.expected_version)
            .send(self.store, &first, topic.mark())
            .await?;
        self.finish_creation(&topic).await?;
        // The settings may have changed since the new partitions were created.
        self.propagate_settings(name).await?;
        self.await_config_on_all_nodes(&topic, &topic.config).await;
        self.store.streams.cluster().refresh().await.map_err(refused)
    }

    /// Deletes a topic, or the partitions that an interrupted deletion left.
    #[crate::boxed]
    pub async fn delete_topic(&self, name: &str) -> Result<(), Refused> {
        match self.look_up_for_admin(name, Operation::Delete).await {
            // Only partition 0 has the topic's version, so the partitions that outlive it are deleted without a condition.
            Err((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, _)) if self.topic(name).is_none() => {
                self.delete_streams(&self.existing_partitions(name, 1), None)
                    .await
            }
            Ok(_) | Err((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, _)) => {
                self.delete_streams(&self.existing_partitions(name, 0), self.expected_version)
                    .await
            }
            Err(refused) => Err(refused),
        }
    }

    /// Whether the topic's creation or a change of its settings is incomplete. [`configure_topic`](Self::configure_topic) finishes both.
    pub fn is_unfinished(&self, topic: &Topic) -> bool {
        topic.config.metadata.contains_key(rules::INCOMPLETE)
            || topic.config.metadata.contains_key(PROPAGATING_KEY)
            || (topic.is_created_as_topic()
                && (1..topic.partitions).any(|partition| self.partition_stream(topic, partition).is_none()))
    }

    fn log_warning(&self, topic: &str, config: &StreamConfig) {
        if let Some(warning) = settings::warning(config, self.store.streams.has_bucket()) {
            tracing::warn!(account = self.account(), topic, "{warning}");
        }
    }

    /// Waits until all nodes route, validate and trace by a topic's new configuration.
    async fn await_config_on_all_nodes(&self, before: &Topic, after: &StreamConfig) {
        if rules::is_routed(&before.config)
            || rules::is_routed(after)
            || settings::schema_strategies(&before.config) != settings::schema_strategies(after)
            || settings::asks_for_tracing(&before.config) != settings::asks_for_tracing(after)
        {
            self.store
                .streams
                .cluster()
                .enforce(topic::first_stream_id(&before.id), Instant::now())
                .await;
        }
    }

    pub(crate) fn partition_stream(&self, topic: &Topic, partition: u32) -> Option<StreamRef> {
        topic.partition(&self.store.streams, self.account(), partition as i32)
    }

    /// Looks up a topic, even one that another node has just created.
    async fn look_up(&self, name: &str) -> Result<Topic, Refused> {
        tokio::task::coop::consume_budget().await;
        check_name(name)?;
        self.store
            .streams
            .look_up(self.account(), &topic::stream_of(name, 0))
            .await
            .map_err(refused)?;
        self.topic(name).ok_or_else(|| refused(Error::StreamNotFound))
    }

    async fn look_up_for_admin(&self, name: &str, operation: Operation) -> Result<Topic, Refused> {
        check_name(name)?;
        authorize(self.may_administer(operation, &topic::stream_of(name, 0)))?;
        if self.expected_version.is_some() {
            let streams = &self.store.streams;
            streams.cluster().refresh().await.map_err(refused)?;
            let first = streams.definition(self.account(), &topic::stream_of(name, 0));
            version::check(self.expected_version, || {
                first.map_or(version::ABSENT, |first| version::stream(first.id, &first.config))
            })
            .map_err(refused)?;
        }
        self.look_up(name).await
    }

    /// A new topic with default settings and no ID yet.
    fn plan_topic(&self, spec: &TopicSpec<'_>) -> Result<Topic, Refused> {
        let partitions = check_partition_count(
            spec.partitions
                .unwrap_or(self.store.options.load().partitions as i32),
        )?;
        let streams = &self.store.streams;
        let num_replicas = match spec.replicas {
            None => streams.default_replicas(),
            // Two replicas survive a failure in Kafka, but a majority of two does not.
            Some(2) if streams.cluster().node_ids().len() > 2 => 3,
            Some(count @ 1..=MAX_REPLICAS) => count.into(),
            Some(_) => {
                let reason = format!("replication factor must be between 1 and {MAX_REPLICAS}");
                return Err((ErrorCode::INVALID_REPLICATION_FACTOR, reason));
            }
        };
        let metadata = [
            (CAPTURES_KEY, "nothing".to_owned()),
            (PARTITIONS_KEY, partitions.to_string()),
            (MARK_KEY, format!("{:016x}", rand::random::<u64>())),
        ];
        let mut config = StreamConfig {
            name: topic::stream_of(spec.name, 0).into(),
            num_replicas,
            metadata: metadata.map(|(key, value)| (key.into(), value.into())).into(),
            ..StreamConfig::default()
        };
        settings::inherit(&mut config, &self.store.options.load());
        self.check_quota(spec.name, 0..partitions)?;
        Ok(Topic {
            name: spec.name.to_owned(),
            id: [0; 16],
            partitions,
            config: config.into(),
        })
    }

    /// Rejects partitions that would exceed the account's `max_streams` partway.
    fn check_quota(&self, name: &str, partitions: Range<u32>) -> Result<(), Refused> {
        let streams = &self.store.streams;
        let account = self.account();
        let new = partitions
            .filter(|partition| {
                streams
                    .find(account, &topic::stream_of(name, *partition))
                    .is_err()
            })
            .count();
        let info = (new > 1).then(|| streams.account_info(account));
        if info.is_some_and(|info| {
            info.limits.max_streams > 0 && info.streams + new > info.limits.max_streams as usize
        }) {
            Limit::AccountStreams.report_in(account, format_args!("refused partitions of topic {name:?}"));
            Err(refused(Error::MaximumStreams))
        } else {
            Ok(())
        }
    }

    /// Finishes the creation of a topic, which may have been interrupted.
    async fn finish_creation(&self, topic: &Topic) -> Result<(), Refused> {
        self.create_partitions(topic, 1..topic.partitions).await?;
        if topic.config.metadata.contains_key(rules::INCOMPLETE) {
            let first = self
                .partition_stream(topic, 0)
                .ok_or_else(|| refused(Error::StreamNotFound))?;
            let change = ConfigChange {
                settings: vec![(rules::INCOMPLETE.into(), None)],
                ..ConfigChange::default()
            };
            PartitionCommand::ConfigChange(change)
                .send(self.store, &first, topic.mark())
                .await?;
        }
        Ok(())
    }

    /// Creates the missing partitions in the range.
    async fn create_partitions(&self, topic: &Topic, partitions: Range<u32>) -> Result<(), Refused> {
        let missing: Vec<u32> = partitions
            .filter(|partition| self.partition_stream(topic, *partition).is_none())
            .collect();
        for chunk in missing.chunks(MAX_CONCURRENT_PARTITIONS) {
            // Wait for every creation, even after one fails, so that a rollback finds all the new streams.
            let created = join_all(
                chunk
                    .iter()
                    .map(|partition| self.create_partition(topic, *partition)),
            )
            .await;
            created.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    async fn create_partition(&self, topic: &Topic, partition: u32) -> Result<(), Refused> {
        let streams = &self.store.streams;
        let account = self.account();
        let mut config = (*topic.config).clone();
        config.name = topic::stream_of(&topic.name, partition).into();
        config.metadata.remove(PARTITIONS_KEY);
        config.metadata.remove(rules::INCOMPLETE);
        match streams.create_stream(account, config.clone(), false).await {
            Err(Error::StreamNameInUse) => {}
            created => return created.map(drop).map_err(refused),
        }
        let existing = streams.look_up(account, &config.name).await.map_err(refused)?;
        let existing_config = streams.config(account, &config.name);
        match existing_config.as_deref().and_then(topic::mark) {
            // A concurrent request has created the same partition.
            mark if mark == topic.mark() => return Ok(()),
            // The stream is left over from a deleted topic of the same name.
            Some(mark) => {
                PartitionCommand::Delete
                    .send(self.store, &existing, Some(mark))
                    .await?
            }
            None => {
                let reason = format!("stream {} already exists and is not a partition", config.name);
                return Err((ErrorCode::TOPIC_ALREADY_EXISTS, reason));
            }
        }
        let created = streams.create_stream(account, config, false).await;
        created.map(drop).map_err(refused)
    }

    /// Deletes the partitions from `first` on after a rejection. After an unknown outcome they stay, and a retry or lookup adds the rest.
    async fn roll_back(&self, topic: &Topic, first: u32, error: ErrorCode) {
        let mut created = self.existing_partitions(&topic.name, first);
        created.retain(|(_, mark)| mark.as_deref() == topic.mark());
        let is_rejected = !matches!(
            error,
            ErrorCode::REQUEST_TIMED_OUT | ErrorCode::NOT_LEADER_OR_FOLLOWER
        );
        if is_rejected
            && !created.is_empty()
            && let Err((_, error)) = self.delete_streams(&created, None).await
        {
            tracing::warn!(
                account = self.account(),
                topic = topic.name,
                error,
                "cannot delete the partitions of a rejected request"
            );
        }
    }

    /// The partitions from `first` on, in order, including any beyond the topic's count or left by an earlier topic of this name.
    fn existing_partitions(&self, name: &str, first: u32) -> Vec<MarkedStream> {
        let streams = &self.store.streams;
        let account = self.account();
        let prefix = topic::stream_of(name, 0);
        let marked = |stream: &str| {
            let (topic_name, partition) = topic::partition_of(stream)?;
            let mark = topic::mark(&*streams.config(account, stream)?).map(str::to_owned);
            let is_wanted =
                topic_name == name && partition >= first as i32 && (mark.is_some() || stream == prefix);
            is_wanted.then_some((partition, (streams.find(account, stream).ok()?, mark)))
        };
        let all = streams.stream_names(account, None, 0, usize::MAX).items;
        let mut found: Vec<_> = all
            .iter()
            .filter(|stream| stream.starts_with(&prefix))
            .filter_map(|stream| marked(stream))
            .collect();
        found.sort_by_key(|(partition, _)| *partition);
        found.into_iter().map(|(_, marked)| marked).collect()
    }

    /// Deletes partitions. `condition` is the version that the first one must have.
    async fn delete_streams(
        &self,
        streams: &[MarkedStream],
        mut condition: Option<u64>,
    ) -> Result<(), Refused> {
        // Once partition 0 is gone, clients no longer reach the others.
        let (first, others) = streams
            .split_at_checked(1)
            .ok_or_else(|| refused(Error::StreamNotFound))?;
        for chunk in std::iter::once(first).chain(others.chunks(MAX_CONCURRENT_PARTITIONS)) {
            let command = PartitionCommand::Delete.expecting(condition.take());
            let deletions: Vec<_> = chunk
                .iter()
                .map(|(stream, mark)| command.send(self.store, stream, mark.as_deref()))
                .collect();
            for deleted in join_all(deletions).await {
                if !matches!(deleted, Err((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, _))) {
                    deleted?;
                }
            }
        }
        // The caller may recreate the topic immediately.
        self.store.streams.cluster().refresh().await.map_err(refused)
    }
}

fn authorize(is_allowed: bool) -> Result<(), Refused> {
    is_allowed
        .then_some(())
        .ok_or((ErrorCode::TOPIC_AUTHORIZATION_FAILED, String::new()))
}

fn check_name(name: &str) -> Result<(), Refused> {
    let reason = "topic names may contain only ASCII letters, digits, '.', '_' and '-'";
    topic::is_valid(name)
        .then_some(())
        .ok_or_else(|| (ErrorCode::INVALID_TOPIC_EXCEPTION, reason.into()))
}

fn check_partition_count(count: i32) -> Result<u32, Refused> {
    let count = u32::try_from(count)
        .ok()
        .filter(|count| (1..=MAX_PARTITIONS).contains(count));
    count.ok_or_else(|| {
        (
            ErrorCode::INVALID_PARTITIONS,
            format!("partition count must be between 1 and {MAX_PARTITIONS}"),
        )
    })
}
