//! Delays a group's first rebalance while its topics are being created.
//!
//! A consumer requests its topics' metadata and joins its group at the same time. In a cluster, creating a topic can outlast our
//! initial rebalance delay. The consumer then assigns itself nothing, and joins again when the metadata arrives. kafka-python 3 never
//! completes that second join if its `poll` times out meanwhile.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use wire_kafka::messages::JoinGroupRequest;

use super::group::subscribed_topics;
use crate::scope::Scope;
use crate::topic::first_stream_id;

/// The longest delay, which applies if nobody creates the topic. Kafka delays every first rebalance this long.
const MAX_DELAY: Duration = Duration::from_secs(3);

/// The age of a topic by which the request that created it has normally been answered.
const SETTLED_AGE: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Scope<'_> {
    /// Waits for the subscribed topics that a new member's own metadata request may be creating.
    pub(super) async fn await_new_topics(&self, request: &JoinGroupRequest) {
        let streams = &self.store.streams;
        let is_new_consumer = request.member.is_empty() && request.protocol_type == "consumer";
        if !is_new_consumer || !streams.is_clustered() || !self.store.auto_creates() {
            return;
        }
        let entry = self.group_entry(&request.group).await;
        if !entry.is_ok_and(|entry| entry.members().len() == 0) {
            return;
        }
        let names = request
            .protocols
            .first()
            .and_then(|protocol| subscribed_topics(&protocol.metadata));
        let settled = async {
            for name in names.unwrap_or_default() {
                tokio::task::coop::consume_budget().await;
                while self.may_create(&name) && !self.is_settled(&name) {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        // The group also works without the topic.
        let _ = timeout(MAX_DELAY, settled).await;
    }

    fn is_settled(&self, name: &str) -> bool {
        self.topic(name)
            .and_then(|topic| self.store.streams.age(first_stream_id(&topic.id)))
            .is_some_and(|age| age >= SETTLED_AGE)
    }
}
