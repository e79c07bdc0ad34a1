//! The consumers of shared subscriptions: one per group and filter, created for its first member and deleted after its last.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::config::{AckPolicy, ConsumerConfig, DeliverPolicy};
use mainstem_streams::error::Error;
use mainstem_streams::{Action, LeaderLocation, StreamRef};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::index::Index;
use crate::record::read_text;
use crate::remote::MqttPeerRequest;
use crate::store::{MESSAGES, Store};
use crate::subscription::Subjects;

/// A message is redelivered to another member if its node sends no progress for this long.
const ACK_WAIT_NS: i64 = 30_000_000_000;
/// Interval between checks for leader changes, and the number of checks between two progress acknowledgements.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLLS_PER_PROGRESS_ACK: u32 = 10;
/// Time limit and retry interval while the message stream has no leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum number of waiting pull requests per consumer.
const MAX_WAITING_PULLS: i64 = 65_536;
const CONSUMER_NAME_PREFIX: &str = "mqtt-share-";

/// A group's consumer and its ack floor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SharedGroup {
    name: Box<str>,
    pub(crate) filter: Box<str>,
    pub(crate) ack_floor: u64,
}

/// The leader of a message stream and its epoch, which are checked for changes while a member of a shared subscription holds this.
pub struct ShareLeader {
    messages: StreamRef,
    seen: Mutex<(LeaderLocation, Option<u32>)>,
}

/// Keeps the deliveries and pull requests of this node's members alive, until the store is dropped.
pub(crate) async fn run(store: Weak<Store>) {
    let mut links = 0;
    for poll in 1_u32.. {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(store) = store.upgrade() else { return };
        // A leader drops the pull requests of a node that it cannot reach, and all pull requests when its term ends.
        let mut reset_requests = std::mem::replace(&mut links, store.node.links_opened()) != links;
        let leaders: Vec<_> = {
            let mut leaders = store.share_leaders.lock();
            leaders.retain(|_, leader| leader.strong_count() > 0);
            leaders.values().filter_map(Weak::upgrade).collect()
        };
        for leader in leaders {
            let current = store.streams.cluster().leader_and_epoch(&leader.messages);
            reset_requests |= std::mem::replace(&mut *leader.seen.lock(), current) != current;
        }
        if !reset_requests && !poll.is_multiple_of(POLLS_PER_PROGRESS_ACK) {
            continue;
        }
        let connections = store.tickets.connections;
        for worker in 0..store.node.worker_count() {
            store.node.call(worker, move |_| {
                connections.refresh_shared_members(reset_requests)
            });
        }
    }
}

impl Store {
    /// Makes this node's members pull again whenever the stream's leader changes, until the result is dropped.
    pub fn follow_share_leader(self: &Arc<Self>, messages: &StreamRef) -> Arc<ShareLeader> {
        self.start_share_refresh();
        let mut leaders = self.share_leaders.lock();
        let known = leaders.entry(messages.id()).or_default();
        known.upgrade().unwrap_or_else(|| {
            let leader = Arc::new(ShareLeader {
                messages: messages.clone(),
                seen: Mutex::new(self.streams.cluster().leader_and_epoch(messages)),
            });
            *known = Arc::downgrade(&leader);
            leader
        })
    }

    /// The name of a shared subscription's consumer, derived from a hash of its filter.
    pub fn share_consumer_name(filter: &str) -> String {
        let digest = digest(&SHA256, filter.as_bytes());
        let digits = digest.as_ref()[..12].iter().map(|byte| format!("{byte:02x}"));
        CONSUMER_NAME_PREFIX.to_owned() + &digits.collect::<String>()
    }

    /// Ensures that a shared subscription's consumer exists, retrying while the stream has no leader. Returns the sequence up to
    /// which its messages predate the group's members.
    pub async fn ensure_share_consumer(self: &Arc<Self>, account: &str, filter: &str) -> Result<u64, Error> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            match self.try_ensure_share_consumer(account, filter).await {
                Err(Error::NotAvailable) if Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_DELAY).await
                }
                result => return result,
            }
        }
    }

    async fn try_ensure_share_consumer(self: &Arc<Self>, account: &str, filter: &str) -> Result<u64, Error> {
        let request = MqttPeerRequest::EnsureShareConsumer {
            account: account.into(),
            filter: filter.into(),
        };
        match self.request_leader(account, &MESSAGES, &request).await? {
            // The response is empty before format 8.
            Some(response) => Ok(Reader::new(&response).varint().unwrap_or(0)),
            None => self.create_share_consumer_locally(account, filter).await,
        }
    }

    /// Creates or updates the consumer, and returns the [group's start](Self::group_start). This node must lead the stream.
    pub(crate) async fn create_share_consumer_locally(
        self: &Arc<Self>,
        account: &str,
        filter: &str,
    ) -> Result<u64, Error> {
        let subjects = Subjects::parse(filter, usize::MAX).map(|subjects| subjects.filters);
        let with_prefix =
            |subject: &Vec<u8>| format!("{}{}", MESSAGES.prefix, String::from_utf8_lossy(subject)).into();
        let config = ConsumerConfig {
            durable: Self::share_consumer_name(filter).into(),
            description: filter.into(),
            deliver_policy: DeliverPolicy::New,
            ack_policy: AckPolicy::Explicit,
            ack_wait_ns: ACK_WAIT_NS,
            max_deliver: -1,
            filter_subjects: subjects.iter().flatten().map(with_prefix).collect(),
            max_waiting: MAX_WAITING_PULLS,
            max_ack_pending: -1,
            ..ConsumerConfig::default()
        };
        let info = self
            .streams
            .consumers()
            .create(account, MESSAGES.name, config, Action::CreateOrUpdate, false)
            .await?;
        if info.num_pending == 0 && info.num_ack_pending == 0 {
            return Ok(0);
        }
        self.group_start(account, filter).await
    }

    /// Lists an account's groups, asking the stream's leader if necessary.
    pub(crate) async fn list_groups(&self, account: &str) -> Result<Vec<SharedGroup>, Error> {
        let request = MqttPeerRequest::ListGroups {
            account: account.into(),
        };
        match self.request_leader(account, &MESSAGES, &request).await? {
            Some(response) => decode(&response).map_err(|_| Error::NotAvailable),
            None => self.local_groups(account).await,
        }
    }

    /// Removes the groups that have no members now, and had none at the previous call.
    pub(crate) async fn remove_empty_groups(
        &self,
        account: &str,
        groups: &[SharedGroup],
        index: &mut Index,
        empty: &mut HashSet<Box<str>>,
    ) -> Result<(), Error> {
        let was_empty = std::mem::take(empty);
        for group in groups {
            if index.members_exclude_parent(&group.filter).is_some() {
                continue;
            }
            if was_empty.contains(&group.name) {
                self.streams
                    .consumers()
                    .delete(account, MESSAGES.name, &group.name)
                    .await?;
                index.group_starts.remove(&group.filter);
            } else {
                empty.insert(group.name.clone());
            }
        }
        Ok(())
    }

    /// Lists an account's groups. This node must lead the message stream.
    pub(crate) async fn local_groups(&self, account: &str) -> Result<Vec<SharedGroup>, Error> {
        let page = self
            .streams
            .consumers()
            .local_list(account, MESSAGES.name, 0, usize::MAX)
            .await?;
        let groups = page
            .items
            .into_iter()
            .filter(|info| info.name.starts_with(CONSUMER_NAME_PREFIX));
        let group = |info: mainstem_streams::ConsumerInfo| SharedGroup {
            name: (&*info.name).into(),
            filter: info.config.description,
            ack_floor: info.ack_floor.stream,
        };
        Ok(groups.map(group).collect())
    }
}

pub(crate) fn encode(groups: &[SharedGroup]) -> Bytes {
    let mut out = Vec::new();
    out.put_varint(groups.len() as u64);
    for group in groups {
        out.put_bytes(group.name.as_bytes());
        out.put_bytes(group.filter.as_bytes());
        out.put_varint(group.ack_floor);
    }
    out.into()
}

fn decode(response: &[u8]) -> Result<Vec<SharedGroup>, Truncated> {
    let mut reader = Reader::new(response);
    let count = reader.varint()?;
    let mut next = || {
        Ok(SharedGroup {
            name: read_text(&mut reader)?,
            filter: read_text(&mut reader)?,
            ack_floor: reader.varint()?,
        })
    };
    (0..count).map(|_| next()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_round_trip() {
        let groups = vec![
            SharedGroup {
                name: Store::share_consumer_name("$share/g/a").into(),
                filter: "$share/g/a".into(),
                ack_floor: 1 << 40,
            };
            2
        ];
        assert_eq!(decode(&encode(&groups)), Ok(groups));
    }

    #[test]
    fn consumer_names_are_distinct_subject_tokens() {
        let name = Store::share_consumer_name("$share/g/a b/+/#");
        assert!(
            name.len() < 40
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        );
        assert_ne!(name, Store::share_consumer_name("$share/h/a b/+/#"));
    }
}
