//! The consumers that track the progress of Kafka share groups.

use super::{AckPolicy, ConsumerConfig};

/// Clients can neither create nor address a consumer with this prefix, because their names cannot contain a dot.
const NAME_PREFIX: &str = "share.";
const REDELIVERY_DELAY_KEY: &str = "mainstem.redelivery_delay_ns";

/// The name of a share group's consumer on each partition.
pub fn share_consumer_name(group: &str) -> String {
    format!("{NAME_PREFIX}{group}")
}

/// The share group that a consumer of this name belongs to, if any.
pub fn share_group_of(consumer: &str) -> Option<&str> {
    consumer.strip_prefix(NAME_PREFIX)
}

impl ConsumerConfig {
    /// Builds the configuration of a share group's consumer, which delays a released message by `redelivery_delay_ns`. The
    /// caller sets the lock duration (`ack_wait_ns`), the delivery limit (`max_deliver`) and the lock limit (`max_ack_pending`).
    pub fn for_share_group(group: &str, redelivery_delay_ns: u64) -> Self {
        let name: Box<str> = share_consumer_name(group).into();
        let delay = redelivery_delay_ns.to_string();
        Self {
            durable: name.clone(),
            name,
            ack_policy: AckPolicy::Explicit,
            metadata: [(REDELIVERY_DELAY_KEY.into(), delay.into())].into(),
            ..Self::default()
        }
    }

    /// Whether the consumer belongs to a share group. Such a consumer is hidden from all other APIs.
    pub fn is_share(&self) -> bool {
        share_group_of(&self.durable).is_some()
    }

    pub fn redelivery_delay_ns(&self) -> u64 {
        let delay = self.metadata.get(REDELIVERY_DELAY_KEY);
        delay.and_then(|delay| delay.parse().ok()).unwrap_or(0)
    }
}
