//! The consumers of shared subscriptions: one per group and filter, created for its first member and deleted after its last.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::config::{AckPolicy, ConsumerConfig, DeliverPolicy};
use mainstem_streams::error::Error;
use mainstem_streams::{Action, Place};
use tokio::time::Instant;

use crate::index::Index;
use crate::record::text;
use crate::remote::Question;
use crate::store::{MESSAGES, Store};
use crate::subscription::Subjects;

/// A message is redelivered to another member if its node sends no progress for this long.
const ACK_WAIT_NS: i64 = 30_000_000_000;
/// Interval between checks for leader changes, and the number of checks between two progress acknowledgements.
const LOOK: Duration = Duration::from_secs(1);
const LOOKS_AT_WORK: u32 = 10;
/// Time limit and retry interval while the message stream has no leader.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of waiting pull requests per consumer.
const MAX_WAITING: i64 = 65_536;
const PREFIX: &str = "mqtt-share-";

/// A group's consumer and its ack floor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    name: Box<str>,
    pub(crate) filter: Box<str>,
    pub(crate) ack_floor: u64,
}

/// Keeps the deliveries and pull requests of this node's members alive, until the store is dropped.
pub(crate) async fn run(store: Weak<Store>) {
    let mut leaders: HashMap<Box<str>, (Place, Option<u32>)> = HashMap::new();
    let mut links = 0;
    for look in 1_u32.. {
        tokio::time::sleep(LOOK).await;
        let Some(store) = store.upgrade() else { return };
        // A leader drops the requests of a node that it cannot reach, and all of them when its term ends.
        let mut is_new = std::mem::replace(&mut links, store.node.links_opened()) != links;
        for shelf in store.shelves() {
            let place = store.streams.place_and_epoch(&shelf.messages);
            is_new |= leaders.insert(shelf.account.name.as_str().into(), place) != Some(place);
        }
        if !is_new && !look.is_multiple_of(LOOKS_AT_WORK) {
            continue;
        }
        let connections = store.tickets.connections;
        for worker in 0..store.node.worker_count() {
            store.node.call(worker, move |_| connections.tend(is_new));
        }
    }
}

impl Store {
    /// The name of a shared subscription's consumer, derived from a hash of its filter.
    pub fn share_name(filter: &str) -> String {
        let digest = digest(&SHA256, filter.as_bytes());
        let letters = digest.as_ref()[..12].iter().map(|byte| format!("{byte:02x}"));
        PREFIX.to_owned() + &letters.collect::<String>()
    }

    /// Ensures that a shared subscription's consumer exists, retrying while the stream has no leader.
    pub async fn make_share(self: &Arc<Self>, account: &str, filter: &str) -> Result<(), Error> {
        let until = Instant::now() + PATIENCE;
        loop {
            match self.ask_for_share(account, filter).await {
                Err(Error::NotAvailable) if Instant::now() < until => tokio::time::sleep(PAUSE).await,
                made => return made,
            }
        }
    }

    async fn ask_for_share(&self, account: &str, filter: &str) -> Result<(), Error> {
        let question = Question::Share {
            account: account.into(),
            filter: filter.into(),
        };
        match self.ask(account, &MESSAGES, &question).await? {
            Some(_) => Ok(()),
            None => self.make_share_here(account, filter).await,
        }
    }

    /// Creates or updates the consumer. This node must lead the stream.
    pub(crate) async fn make_share_here(&self, account: &str, filter: &str) -> Result<(), Error> {
        let subjects = Subjects::of(filter, usize::MAX).map(|subjects| subjects.filters);
        let with_prefix =
            |subject: &Vec<u8>| format!("{}{}", MESSAGES.prefix, String::from_utf8_lossy(subject)).into();
        let config = ConsumerConfig {
            durable: Self::share_name(filter).into(),
            description: filter.into(),
            deliver_policy: DeliverPolicy::New,
            ack_policy: AckPolicy::Explicit,
            ack_wait_ns: ACK_WAIT_NS,
            max_deliver: -1,
            filter_subjects: subjects.iter().flatten().map(with_prefix).collect(),
            max_waiting: MAX_WAITING,
            max_ack_pending: -1,
            ..ConsumerConfig::default()
        };
        let made = self
            .streams
            .create_consumer(account, MESSAGES.name, config, Action::CreateOrUpdate, false)
            .await;
        made.map(drop)
    }

    /// Lists an account's groups, asking the stream's leader if necessary.
    pub(crate) async fn groups(&self, account: &str) -> Result<Vec<Group>, Error> {
        let question = Question::Groups {
            account: account.into(),
        };
        match self.ask(account, &MESSAGES, &question).await? {
            Some(answer) => decode(&answer).map_err(|_| Error::NotAvailable),
            None => self.groups_here(account).await,
        }
    }

    /// Removes the groups that have no members now, and had none at the previous call.
    pub(crate) async fn remove_empty_groups(
        &self,
        account: &str,
        groups: &[Group],
        index: &Index,
        empty: &mut HashSet<Box<str>>,
    ) -> Result<(), Error> {
        let was_empty = std::mem::take(empty);
        for group in groups {
            if index.members(&group.filter).is_some() {
                continue;
            }
            if was_empty.contains(&group.name) {
                self.streams
                    .delete_consumer(account, MESSAGES.name, &group.name)
                    .await?;
            } else {
                empty.insert(group.name.clone());
            }
        }
        Ok(())
    }

    /// Lists an account's groups. This node must lead the message stream.
    pub(crate) async fn groups_here(&self, account: &str) -> Result<Vec<Group>, Error> {
        let page = self
            .streams
            .consumers_now(account, MESSAGES.name, 0, usize::MAX)
            .await?;
        let groups = page
            .items
            .into_iter()
            .filter(|info| info.name.starts_with(PREFIX));
        let group = |info: mainstem_streams::ConsumerInfo| Group {
            name: (&*info.name).into(),
            filter: info.config.description,
            ack_floor: info.ack_floor.stream,
        };
        Ok(groups.map(group).collect())
    }
}

pub(crate) fn encode(groups: &[Group]) -> Bytes {
    let mut out = Vec::new();
    out.put_varint(groups.len() as u64);
    for group in groups {
        out.put_bytes(group.name.as_bytes());
        out.put_bytes(group.filter.as_bytes());
        out.put_varint(group.ack_floor);
    }
    out.into()
}

fn decode(answer: &[u8]) -> Result<Vec<Group>, Truncated> {
    let mut reader = Reader::new(answer);
    let count = reader.varint()?;
    let mut next = || {
        Ok(Group {
            name: text(&mut reader)?,
            filter: text(&mut reader)?,
            ack_floor: reader.varint()?,
        })
    };
    (0..count).map(|_| next()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_come_back() {
        let groups = vec![
            Group {
                name: Store::share_name("$share/g/a").into(),
                filter: "$share/g/a".into(),
                ack_floor: 1 << 40,
            };
            2
        ];
        assert_eq!(decode(&encode(&groups)), Ok(groups));
    }

    #[test]
    fn names_of_consumers_are_tokens() {
        let name = Store::share_name("$share/g/a b/+/#");
        assert!(
            name.len() < 40
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        );
        assert_ne!(name, Store::share_name("$share/h/a b/+/#"));
    }
}
