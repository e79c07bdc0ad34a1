//! The positions of consumer groups, and their lag.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstem_streams::Error;
use mainstem_streams::command::StreamId;
use serde::{Deserialize, Serialize};

use super::member_list::Member;
use super::members::Members;
use super::{offsets, share};
use crate::records::backlog::{self, Position};
use crate::service::Topics;
use crate::topic::Topic;

/// How long a request for a group's lag should wait for the leaders of its partitions.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug, Deserialize, Serialize)]
pub struct GroupLag {
    pub account: String,
    pub group: String,
    pub protocol: String,
    pub state: String,
    pub members: usize,
    /// The sum over the partitions that are available.
    pub lag: u64,
    /// The number of partitions that `lag` leaves out.
    pub unavailable_partitions: usize,
    pub partitions: Vec<PartitionLag>,
    /// Only for a group that was asked for by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member_list: Option<Vec<Member>>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct PartitionLag {
    pub topic: String,
    pub partition: i32,
    #[serde(skip)]
    pub stream: StreamId,
    /// 0 before the first commit, so that the lag is the whole backlog. For a share group, its first unfinished record.
    pub offset: i64,
    #[serde(rename = "committed")]
    pub is_committed: bool,
    /// `None` if the partition is unavailable.
    pub end: Option<u64>,
    pub lag: Option<u64>,
    /// Only for a share group, if the partition is available.
    #[serde(flatten)]
    pub share: Option<ShareCounts>,
}

/// The states of a share group's unfinished records in a partition.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct ShareCounts {
    /// Locked by a member.
    pub in_flight: u64,
    /// Delivered more than once.
    pub redelivered: u64,
    /// Rejected or exhausted, and not yet in the dead-letter topic.
    pub awaiting_dead_letter: u64,
}

impl PartitionLag {
    pub(super) fn new(topic: String, partition: i32, stream: StreamId, committed: Option<i64>) -> Self {
        Self {
            topic,
            partition,
            stream,
            offset: committed.unwrap_or(0),
            is_committed: committed.is_some(),
            end: None,
            lag: None,
            share: None,
        }
    }

    /// How far the group has come. Unlike a share group's offset, this grows while one record is unfinished.
    pub fn progress(&self) -> u64 {
        match (self.share, self.end, self.lag) {
            (Some(_), Some(end), Some(lag)) => end.saturating_sub(lag),
            _ => self.offset as u64,
        }
    }

    fn position(&self) -> Position {
        (self.stream, self.offset as u64)
    }
}

impl GroupLag {
    pub fn is_share_group(&self) -> bool {
        self.protocol == share::PROTOCOL
    }

    fn new(account: &str, group: &str, members: &Members) -> Self {
        let listed = members.to_listed_group(group);
        Self {
            account: account.to_owned(),
            group: listed.group,
            protocol: listed.kind,
            state: listed.state,
            members: members.len(),
            lag: 0,
            unavailable_partitions: 0,
            partitions: Vec::new(),
            member_list: None,
        }
    }
}

/// An account's groups in name order, or just `only`, without end offsets and lag. A group's partitions are those with a
/// committed offset and those assigned to its members. `None` unless this node coordinates the groups.
///
/// A share group's partitions do have end offsets and lag, because their leaders are asked for its offsets anyway.
#[crate::boxed]
pub async fn group_positions(
    store: &Topics,
    account: &str,
    only: Option<&str>,
) -> Result<Option<Vec<GroupLag>>, Error> {
    if store.load_groups(account).await.is_err() {
        return Ok(None);
    }
    let mut groups = BTreeMap::new();
    let mut entries = store.listed_groups(account);
    entries.retain(|entry| only.is_none_or(|only| only == entry.name));
    for (entry, share_partitions) in entries.iter().zip(store.share_partitions(&entries).await) {
        let members = entry.members();
        let mut group = GroupLag::new(account, &entry.name, &members);
        group.partitions = share_partitions;
        let assignments = members.assignments();
        let member_list = only.map(|_| members.member_list());
        drop(members);
        group.member_list = member_list.map(|member_list| {
            let resolved = member_list.into_iter().map(|member| member.resolve(store, entry));
            resolved.collect()
        });
        for (topic, partitions) in assignments.resolve(&store.streams, account) {
            group
                .partitions
                .extend(partitions.into_iter().filter_map(|partition| {
                    let stream = topic.partition(&store.streams, account, partition)?;
                    Some(PartitionLag::new(
                        topic.name.clone(),
                        partition,
                        stream.id(),
                        None,
                    ))
                }));
        }
        groups.insert(entry.name.clone(), group);
    }

    let read = offsets::for_each(
        &store.streams,
        account,
        only,
        |group, (topic, partition), _, committed| {
            let group = groups
                .entry(group)
                .or_insert_with_key(|group| GroupLag::new(account, group, &Members::default()));
            let stream = StreamId(committed.stream);
            if store.streams.by_id(stream).is_some() && committed.offset >= 0 {
                group.partitions.push(PartitionLag::new(
                    topic,
                    partition,
                    stream,
                    Some(committed.offset),
                ));
            }
        },
    );
    read.await?;
    for group in groups.values_mut() {
        if only.is_some() {
            group.member_list.get_or_insert_default();
        }
        // A commit replaces the assignment of its partition, and any earlier commit.
        group.partitions.reverse();
        group
            .partitions
            .sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
        group
            .partitions
            .dedup_by(|one, other| (&one.topic, one.partition) == (&other.topic, other.partition));
    }
    Ok(Some(groups.into_values().collect()))
}

/// Like [`group_positions`], with the end offsets and lag of the partitions whose leaders answer within `timeout`.
#[crate::boxed]
pub async fn account_lag(
    store: &Topics,
    account: &str,
    only: Option<&str>,
    timeout: Duration,
) -> Result<Vec<GroupLag>, Error> {
    let mut groups = group_positions(store, account, only).await?.unwrap_or_default();
    let mut positions = BTreeSet::new();
    for group in groups.iter().filter(|group| !group.is_share_group()) {
        positions.extend(group.partitions.iter().map(PartitionLag::position));
    }
    let backlogs = backlog::measure(store, positions, timeout).await;
    for group in &mut groups {
        let is_share_group = group.is_share_group();
        for partition in &mut group.partitions {
            if !is_share_group && let Some(backlog) = backlogs.get(&partition.position()) {
                partition.end = Some(backlog.end);
                partition.lag = Some(backlog.records);
            }
            group.lag += partition.lag.unwrap_or_default();
            group.unavailable_partitions += usize::from(partition.lag.is_none());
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
