//! Who asks, and the topics and partitions that it may come to.

use mainstem_core::auth::Identity;
use mainstem_streams::{Ends, Place, StreamRef};
use wire_kafka::ErrorCode;

use crate::brokers::Broker;
use crate::connection::Client;
use crate::error::code;
use crate::front::Store;
use crate::topics::{self, Topic, TopicId};

/// Where a request is answered.
pub(crate) struct Desk<'a> {
    pub(crate) client: &'a Client,
    pub(crate) store: &'a Store,
    pub(crate) version: i16,
    pub(crate) client_id: Option<&'a str>,
}

/// What a user may do with a topic.
type May = fn(&Topic, &Identity) -> bool;

impl Desk<'_> {
    pub(crate) fn topic(&self, name: &str) -> Option<Topic> {
        Topic::find(&self.store.streams, self.client.account(), name)
    }

    /// The topic of that id, if the client may see it.
    pub(crate) fn topic_by_id(&self, id: &TopicId) -> Option<Topic> {
        let stream = self.store.streams.by_id(topics::first_of(id))?;
        self.topic(&topics::topic_of(stream.name())?)
            .filter(|topic| topic.id == *id && self.may_see(topic))
    }

    /// All that the client may see. What others have made just now is there for whoever asks again.
    pub(crate) fn topics(&self) -> Vec<Topic> {
        let all = self
            .store
            .streams
            .stream_names(self.client.account(), None, 0, usize::MAX);
        let found = all
            .items
            .iter()
            .filter_map(|stream| self.topic(&topics::topic_of(stream)?));
        found.filter(|topic| self.may_see(topic)).collect()
    }

    pub(crate) fn may(&self, topic: &Topic, may: May) -> bool {
        self.client
            .identity()
            .is_some_and(|identity| may(topic, identity))
    }

    pub(crate) fn may_see(&self, topic: &Topic) -> bool {
        self.may(topic, Topic::may_see)
    }

    /// The stream of a partition.
    pub(crate) fn partition(
        &self,
        topic: Option<&Topic>,
        partition: i32,
        may: May,
    ) -> Result<StreamRef, ErrorCode> {
        let topic = topic.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        if !self.may(topic, may) {
            return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        }
        let stream = topic.partition(&self.store.streams, self.client.account(), partition);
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
        let (stream, _) = self.led(topic, partition)?;
        self.store
            .streams
            .catch_up(stream.account(), stream.name())
            .await
            .map_err(|error| code(&error))?;
        self.led(topic, partition)
    }

    /// The nodes that can be reached, this one first.
    pub(crate) async fn brokers(&self) -> Vec<Broker> {
        let front = &self.client.front;
        front
            .brokers
            .all(front, &self.store.streams, self.client.local)
            .await
    }
}
