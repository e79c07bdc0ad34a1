//! Topic lookup and authorization for one principal.

use mainstem_core::auth::Principal;
use mainstem_streams::{LeaderLocation, StreamBounds, StreamRef};
use wire_kafka::ErrorCode;

use crate::error::kafka_code;
use crate::records::spans::Client;
use crate::service::Topics;
use crate::topic::{self, Topic, TopicId};

/// The topics of a principal's account, under its permissions.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub(crate) store: &'a Topics,
    pub(crate) principal: &'a Principal,
    /// Whether streams are enabled for the account. If not, its existing topics are inaccessible too.
    pub(crate) is_enabled: bool,
    pub(crate) client: Client<'a>,
    pub(crate) expected_version: Option<u64>,
    /// Whether the records that it writes are dead letters, to which the default size limits do not apply.
    pub(crate) writes_dead_letters: bool,
}

impl<'a> Scope<'a> {
    /// Makes a change or deletion of a topic fail with [`MODIFIED`](crate::error::MODIFIED) unless it has this version.
    #[must_use]
    pub fn expecting(self, expected_version: Option<u64>) -> Self {
        Self {
            expected_version,
            ..self
        }
    }

    /// Names the client in the spans of its records.
    #[must_use]
    pub fn serving(self, protocol: &'static str, id: &'a str) -> Self {
        Self {
            client: Client {
                protocol,
                id,
                ..Client::default()
            },
            ..self
        }
    }
}

/// A permission check on a topic.
type PermissionCheck = fn(&Topic, &Principal) -> bool;

impl Scope<'_> {
    pub fn principal(&self) -> &Principal {
        self.principal
    }

    pub fn account(&self) -> &str {
        &self.principal.account().name
    }

    /// Looks up a topic without checking permissions; the operations on it do that.
    pub fn topic(&self, name: &str) -> Option<Topic> {
        Topic::find(&self.store.streams, self.account(), name)
    }

    /// The topic and partition number of a stream. Like [`topic`](Self::topic), it checks no permission.
    pub fn topic_of(&self, stream: &StreamRef) -> Option<(Topic, i32)> {
        let (name, partition) = topic::partition_of(stream.name())?;
        let topic = self.topic(&name)?;
        topic.partition(&self.store.streams, self.account(), partition)?;
        Some((topic, partition))
    }

    /// Looks up a topic by ID, if the client may see it.
    pub fn topic_by_id(&self, id: &TopicId) -> Option<Topic> {
        Topic::find_by_id(&self.store.streams, self.account(), id).filter(|topic| self.may_see(topic))
    }

    /// All topics that the client may see, from this node's metadata. It may miss one that another node has just created.
    pub fn topics(&self) -> Vec<Topic> {
        let all = self
            .store
            .streams
            .stream_names(self.account(), None, 0, usize::MAX);
        let found = all
            .items
            .iter()
            .filter_map(|stream| self.topic(&topic::topic_of(stream)?));
        found.filter(|topic| self.may_see(topic)).collect()
    }

    pub fn is_permitted(&self, topic: &Topic, check: PermissionCheck) -> bool {
        self.is_enabled && check(topic, self.principal)
    }

    pub fn may_see(&self, topic: &Topic) -> bool {
        self.is_permitted(topic, Topic::may_see)
    }

    /// Checks the permission to use a consumer group in any way.
    pub fn check_group(&self, group: &str) -> Result<(), ErrorCode> {
        let is_allowed = self.principal.may_use_group(group);
        is_allowed
            .then_some(())
            .ok_or(ErrorCode::GROUP_AUTHORIZATION_FAILED)
    }

    pub fn check_transactional_id(&self, id: &str) -> Result<(), ErrorCode> {
        let is_allowed = self.principal.may_use_transactional_id(id);
        is_allowed
            .then_some(())
            .ok_or(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    }

    /// The stream of a partition, after checking a permission.
    pub fn partition(
        &self,
        topic: Option<&Topic>,
        partition: i32,
        check: PermissionCheck,
    ) -> Result<StreamRef, ErrorCode> {
        let topic = topic.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        if !self.is_permitted(topic, check) {
            return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        }
        let stream = topic.partition(&self.store.streams, self.account(), partition);
        stream.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    /// A partition that the client may read and that this node leads. A follower could be behind what the client has already
    /// seen.
    pub(crate) fn led_partition(
        &self,
        topic: Option<&Topic>,
        partition: i32,
    ) -> Result<(StreamRef, StreamBounds), ErrorCode> {
        let stream = self.partition(topic, partition, Topic::may_read)?;
        if self.store.streams.cluster().leader_location(&stream) != LeaderLocation::Local {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let ends = self.store.streams.reads().bounds(stream.account(), stream.name());
        Ok((stream, ends.map_err(|error| kafka_code(&error))?))
    }

    /// Like [`led_partition`](Self::led_partition), after catching up with everything that any earlier leader acknowledged.
    pub(crate) async fn caught_up_partition(
        &self,
        topic: Option<&Topic>,
        partition: i32,
    ) -> Result<(StreamRef, StreamBounds), ErrorCode> {
        tokio::task::coop::consume_budget().await;
        let (stream, _) = self.led_partition(topic, partition)?;
        self.store
            .streams
            .reads()
            .catch_up(stream.account(), stream.name())
            .await
            .map_err(|error| kafka_code(&error))?;
        self.led_partition(topic, partition)
    }
}
