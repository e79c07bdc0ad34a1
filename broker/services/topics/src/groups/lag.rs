//! Consumer group lag, for the admin API.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_streams::Error;
use mainstem_streams::command::StreamId;
use serde::Serialize;

use super::members::Members;
use super::offsets;
use crate::service::Topics;
use crate::topic::{Topic, stream_of};

/// Partitions whose end offsets are requested together.
const END_OFFSET_BATCH: usize = 1024;

#[derive(Debug, Serialize)]
pub struct GroupLag {
    pub account: String,
    pub group: String,
    pub protocol: String,
    pub state: String,
    pub members: usize,
    /// The sum over all partitions whose end offset is known.
    pub lag: u64,
    pub partitions: Vec<PartitionLag>,
}

#[derive(Debug, Serialize)]
pub struct PartitionLag {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    /// `None` if the partition is unavailable.
    pub end: Option<u64>,
    pub lag: Option<u64>,
}

impl GroupLag {
    fn new(account: &str, group: &str, members: &Members) -> Self {
        let listed = members.to_listed_group(group);
        Self {
            account: account.to_owned(),
            group: listed.group,
            protocol: listed.kind,
            state: listed.state,
            members: members.len(),
            lag: 0,
            partitions: Vec::new(),
        }
    }
}

/// An account's groups in name order, or just `only`, without end offsets and lag. Empty unless this node coordinates them.
#[crate::boxed]
pub async fn committed_groups(
    store: &Topics,
    account: &str,
    only: Option<&str>,
) -> Result<Vec<GroupLag>, Error> {
    if store.load_groups(account).await.is_err() {
        return Ok(Vec::new());
    }
    let mut groups = BTreeMap::new();
    for entry in store.active_groups(account) {
        if only.is_none_or(|only| only == entry.name) {
            groups.insert(
                entry.name.clone(),
                GroupLag::new(account, &entry.name, &entry.members()),
            );
        }
    }

    let read = offsets::for_each(
        &store.streams,
        account,
        only,
        |group, (topic, partition), _, committed| {
            let group = groups
                .entry(group)
                .or_insert_with_key(|group| GroupLag::new(account, group, &Members::default()));
            if store.streams.by_id(StreamId(committed.stream)).is_some() && committed.offset >= 0 {
                group.partitions.push(PartitionLag {
                    topic,
                    partition,
                    offset: committed.offset,
                    end: None,
                    lag: None,
                });
            }
        },
    );
    read.await?;
    for group in groups.values_mut() {
        // Keep the later of two commits for the same partition.
        group.partitions.reverse();
        group
            .partitions
            .sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
        group
            .partitions
            .dedup_by(|one, other| (&one.topic, one.partition) == (&other.topic, other.partition));
    }
    Ok(groups.into_values().collect())
}

/// Like [`committed_groups`], with end offsets and lag.
#[crate::boxed]
pub async fn account_lag(store: &Topics, account: &str, only: Option<&str>) -> Result<Vec<GroupLag>, Error> {
    let mut groups = committed_groups(store, account, only).await?;
    let id = |partition: &PartitionLag| {
        Some(
            store
                .streams
                .find(account, &stream_of(&partition.topic, partition.partition as u32))
                .ok()?
                .id(),
        )
    };
    let ids: BTreeSet<_> = groups
        .iter()
        .flat_map(|group| &group.partitions)
        .filter_map(id)
        .collect();
    let mut ends = BTreeMap::new();
    for chunk in Vec::from_iter(ids).chunks(END_OFFSET_BATCH) {
        let infos = store.streams.fetch_stream_infos(chunk).await;
        ends.extend(
            infos
                .into_iter()
                .map(|info| (info.config.name, info.state.last_seq)),
        );
    }
    for group in &mut groups {
        for partition in &mut group.partitions {
            partition.end = ends
                .get(&*stream_of(&partition.topic, partition.partition as u32))
                .copied();
            partition.lag = partition
                .end
                .map(|end| end.saturating_sub(partition.offset as u64));
            group.lag += partition.lag.unwrap_or_default();
        }
    }
    Ok(groups)
}

/// The stable groups that this node coordinates and whose members subscribe to a topic, even if they have committed nothing.
pub fn subscribed_groups(store: &Topics, account: &str, topic: &str) -> BTreeSet<String> {
    let topic = Topic::find(&store.streams, account, topic);
    let groups = store.active_groups(account).into_iter().filter_map(|entry| {
        let members = entry.members();
        let listed = members.to_listed_group(&entry.name);
        (listed.protocol_type == "consumer"
            && listed.state == "Stable"
            && members.subscribes_to(topic.as_ref()?))
        .then_some(listed.group)
    });
    groups.collect()
}
