//! Topic lookup and authorization for one principal.

use mainstem_core::auth::Principal;
use mainstem_streams::{Ends, Place, StreamRef};
use wire_kafka::ErrorCode;

use crate::error::code;
use crate::service::Topics;
use crate::topic::{self, Topic, TopicId};

/// The topics of a principal's account, under its permissions.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub(crate) store: &'a Topics,
    pub(crate) principal: &'a Principal,
    /// The account has streams. Otherwise what it stored earlier is out of reach too.
    pub(crate) is_enabled: bool,
}

/// What a user may do with a topic.
type May = fn(&Topic, &Principal) -> bool;

impl Scope<'_> {
    pub fn principal(&self) -> &Principal {
        self.principal
    }

    pub fn account(&self) -> &str {
        &self.principal.account().name
    }

    /// A handle for the other operations, which check permissions.
    pub fn topic(&self, name: &str) -> Option<Topic> {
        Topic::find(&self.store.streams, self.account(), name)
    }

    /// The topic and the partition that a stream is. Like [`topic`](Self::topic), it checks no permission.
    pub fn topic_of(&self, stream: &StreamRef) -> Option<(Topic, i32)> {
        let (name, partition) = topic::partition_of(stream.name())?;
        let topic = self.topic(&name)?;
        topic.partition(&self.store.streams, self.account(), partition)?;
        Some((topic, partition))
    }

    /// The topic of that id, if the client may see it.
    pub fn topic_by_id(&self, id: &TopicId) -> Option<Topic> {
        let stream = self.store.streams.by_id(topic::first_of(id))?;
        self.topic(&topic::topic_of(stream.name())?)
            .filter(|topic| topic.id == *id && self.may_see(topic))
    }

    /// All that the client may see. What others have made just now is there for whoever asks again.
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

    pub fn may(&self, topic: &Topic, may: May) -> bool {
        self.is_enabled && may(topic, self.principal)
    }

    pub fn may_see(&self, topic: &Topic) -> bool {
        self.may(topic, Topic::may_see)
    }

    /// The stream of a partition.
    pub fn partition(&self, topic: Option<&Topic>, partition: i32, may: May) -> Result<StreamRef, ErrorCode> {
        let topic = topic.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        if !self.may(topic, may) {
            return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        }
        let stream = topic.partition(&self.store.streams, self.account(), partition);
        stream.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    /// A partition that the client may read and this node leads: another replica may be behind what the client has seen.
    pub(crate) fn led(&self, topic: Option<&Topic>, partition: i32) -> Result<(StreamRef, Ends), ErrorCode> {
        let stream = self.partition(topic, partition, Topic::may_read)?;
        if self.store.streams.place_of(&stream) != Place::Here {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let ends = self.store.streams.ends(stream.account(), stream.name());
        Ok((stream, ends.map_err(|error| code(&error))?))
    }

    /// The same with all that was acknowledged, whoever led when it was.
    pub(crate) async fn caught_up(
        &self,
        topic: Option<&Topic>,
        partition: i32,
    ) -> Result<(StreamRef, Ends), ErrorCode> {
        tokio::task::coop::consume_budget().await;
        let (stream, _) = self.led(topic, partition)?;
        self.store
            .streams
            .catch_up(stream.account(), stream.name())
            .await
            .map_err(|error| code(&error))?;
        self.led(topic, partition)
    }
}
