//! What a connection consumes, for the list of connections: the partitions that it fetches, and its group memberships.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use front_common::connection_registry::{Registration, SubscriptionInfo};
use tokio::time::Instant;
use wire_kafka::messages::FetchedPartition;

use super::fetch_session::Wanted;

/// Interval at which a connection's fetches are recorded. A fetch between samples costs only two comparisons.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a partition stays listed while fetches omit it. Clients omit partitions whose records they still buffer.
const PARTITION_LIFETIME: Duration = Duration::from_secs(10);
/// Limits per connection. Excess partitions are not listed, and an excess group membership evicts another.
const MAX_PARTITIONS: usize = 10_000;
const MAX_MEMBERSHIPS: usize = 8;

#[derive(Default)]
pub(crate) struct Activity {
    /// When each partition was last fetched.
    partitions: BTreeMap<(Arc<str>, i32), Instant>,
    /// When the next sample is due, and the last sample's partition count. A fetch of more partitions is sampled at once.
    next_sample: Option<(Instant, usize)>,
    /// The member ID in each group.
    memberships: BTreeMap<String, String>,
}

impl Activity {
    pub(crate) fn record_fetch(
        &mut self,
        registration: &Registration,
        wanted: &[Wanted],
        results: &[FetchedPartition],
        now: Instant,
    ) {
        if self
            .next_sample
            .is_some_and(|(due, count)| now < due && wanted.len() <= count)
        {
            return;
        }
        self.next_sample = Some((now + SAMPLE_INTERVAL, wanted.len()));
        let before = self.partitions.len();
        for (wanted, result) in wanted.iter().zip(results) {
            let key = (Arc::clone(&wanted.topic), wanted.request.partition);
            if result.error.is_none()
                && (self.partitions.len() < MAX_PARTITIONS || self.partitions.contains_key(&key))
            {
                self.partitions.insert(key, now);
            }
        }
        let peak = self.partitions.len();
        self.partitions
            .retain(|_, fetched| now.duration_since(*fetched) < PARTITION_LIFETIME);
        if before < peak || self.partitions.len() < peak {
            self.publish(registration);
        }
    }

    /// Records the connection's member ID in a consumer group. `None` removes the membership.
    pub(crate) fn set_member(&mut self, registration: &Registration, group: &str, member: Option<&str>) {
        if self.memberships.get(group).map(String::as_str) == member {
            return;
        }
        self.memberships.remove(group);
        if let Some(member) = member {
            if self.memberships.len() >= MAX_MEMBERSHIPS {
                self.memberships.pop_first();
            }
            self.memberships.insert(group.to_owned(), member.to_owned());
        }
        self.publish(registration);
    }

    fn publish(&self, registration: &Registration) {
        let mut list: Vec<SubscriptionInfo> = Vec::new();
        for (topic, partition) in self.partitions.keys() {
            match list.last_mut().filter(|last| *last.target == **topic) {
                Some(last) => last.partitions.push(*partition),
                None => list.push(SubscriptionInfo {
                    target: topic.to_string(),
                    partitions: vec![*partition],
                    ..SubscriptionInfo::default()
                }),
            }
        }
        list.extend(self.memberships.iter().map(|(group, member)| SubscriptionInfo {
            id: member.clone(),
            group: Some(group.clone()),
            ..SubscriptionInfo::default()
        }));
        registration.set_subscriptions(list);
    }
}
