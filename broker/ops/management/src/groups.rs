//! Kafka consumer groups and share groups: committed offsets from the coordinator, and lag from the partition leaders.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_auth::Actor;
use mainstem_core::auth::{Principal, Role};
use mainstem_core::reserved;
use mainstem_streams::LeaderLocation;
use mainstem_topics::groups::lag::{self, GroupLag};
use mainstem_topics::records::backlog::{self, Backlog, Position};
use serde::{Deserialize, Serialize};
use wire_kafka::ErrorCode;
use wire_kafka::messages::DeleteGroupsRequest;

use crate::calls::{ClusterQuery, NodeCall, READ_TIMEOUT};
use crate::group_members::group_member;
use crate::group_members::may_see;
use crate::model::{Group, GroupPartition, ListQuery, Page, ShareCounts, U64};
use crate::{Error, Result, Service, Store};

const OFFSETS_STREAM: &str = reserved::KAFKA_OFFSETS;

impl Service {
    /// Lists the groups that the actor may use. Topics that it may neither read nor write are omitted from each group.
    pub async fn groups(&self, actor: &Actor, query: &ListQuery, topic: Option<&str>) -> Result<Page<Group>> {
        let by_lag = query.sort_key(&["name", "lag"])? == "lag";
        let matcher = query.matcher();
        let mut cluster = self.cluster_query()?;
        let mut groups = self.groups_with_offsets(&mut cluster, actor, None).await?;
        groups.retain(|group| {
            matcher.matches(&group.name)
                && topic.is_none_or(|wanted| group.topics.iter().any(|topic| topic == wanted))
        });
        let total = groups.len();
        if by_lag {
            self.add_lag(&cluster, actor, &mut groups).await?;
            groups.sort_by(|one, other| query.apply_direction(one.lag.cmp(&other.lag)));
            groups = query.take_page(groups);
        } else {
            groups.sort_by(|one, other| query.apply_direction(one.name.cmp(&other.name)));
            groups = query.take_page(groups);
            self.add_lag(&cluster, actor, &mut groups).await?;
        }
        groups.iter_mut().for_each(|group| group.partitions.clear());
        Ok(Page {
            items: groups,
            total,
            missing: cluster.missing,
        })
    }

    pub async fn group(&self, actor: &Actor, name: &str) -> Result<Group> {
        let store = self.store()?;
        let scope = store.topics.scope(actor.principal());
        scope.check_group(name)?;
        let mut cluster = self.cluster_query()?;
        let mut groups = self.groups_with_offsets(&mut cluster, actor, Some(name)).await?;
        self.add_lag(&cluster, actor, &mut groups).await?;
        let mut group = groups.pop().ok_or_else(|| Error::not_found("group", name))?;
        if group.is_share_group() {
            group.settings = scope.group_settings(name).await?.values;
        }
        let unknown = group
            .partitions
            .iter()
            .filter(|partition| partition.lag.is_none());
        if let count @ 1.. = unknown.count() {
            group.warnings.push(format!(
                "the end offset and lag of {count} of {} partitions are unknown, because no leader answered for them",
                group.partitions.len()
            ));
        }
        Ok(group)
    }

    /// Changes some settings of a share group, which need not exist. `None` restores a default.
    pub(crate) async fn configure_group(
        &self,
        actor: &Actor,
        name: &str,
        settings: Vec<(String, Option<String>)>,
    ) -> Result<()> {
        let work = async {
            let store = self.store()?;
            let scope = store.topics.scope(actor.principal());
            Ok(scope.configure_group(name, settings, false, false).await?)
        };
        actor
            .change(Role::Administrator, "group.update", name, work)
            .await
    }

    /// Deletes the offsets of a group without members.
    pub async fn delete_group(&self, actor: &Actor, name: &str) -> Result<()> {
        let work = async {
            let store = self.store()?;
            let principal = actor.principal();
            let account = &actor.account().name;
            let user = if principal.is_restricted() {
                Some(
                    principal
                        .owner()
                        .ok_or(ErrorCode::GROUP_AUTHORIZATION_FAILED)?
                        .to_owned(),
                )
            } else {
                None
            };
            let stream = store
                .streams
                .find(account, OFFSETS_STREAM)
                .map_err(|_| Error::not_found("group", name))?;
            self.call_leader(
                &stream,
                &DeleteGroup {
                    account: account.clone(),
                    user,
                    name: name.to_owned(),
                },
            )
            .await
        };
        actor
            .change(Role::Administrator, "group.delete", name, work)
            .await
    }

    async fn groups_with_offsets(
        &self,
        cluster: &mut ClusterQuery<'_>,
        actor: &Actor,
        name: Option<&str>,
    ) -> Result<Vec<Group>> {
        let mut call = ListGroups {
            account: actor.account().name.clone(),
            must_lead: false,
            name: name.map(str::to_owned),
        };
        let replies = cluster.call_all(&call).await;
        let store = self.store()?;
        let mut groups = replies.into_iter().max_by_key(Vec::len).unwrap_or_default();
        // Only the coordinator can confirm that there is no such group. This waits for its election, unless a list names a
        // missing node anyway.
        if groups.is_empty()
            && (name.is_some() || cluster.missing.is_empty())
            && let Ok(stream) = store.streams.find(&call.account, OFFSETS_STREAM)
        {
            call.must_lead = true;
            groups = self.call_leader(&stream, &call).await?;
        }
        let scope = store.topics.scope(actor.principal());
        groups.retain(|group| scope.check_group(&group.name).is_ok());
        for group in &mut groups {
            let mut topics: BTreeSet<_> = group
                .partitions
                .iter()
                .map(|partition| partition.topic.clone())
                .collect();
            topics.retain(|topic| may_see(&scope, topic));
            for member in &mut group.member_list {
                member
                    .assignments
                    .retain(|assigned| topics.contains(&assigned.topic));
            }
            group
                .partitions
                .retain(|partition| topics.contains(&partition.topic));
            group.consumed = U64(group
                .partitions
                .iter()
                .map(GroupPartition::consumed)
                .fold(0, u64::saturating_add));
            group.topics = topics.into_iter().collect();
        }
        Ok(groups)
    }

    async fn add_lag(&self, cluster: &ClusterQuery<'_>, actor: &Actor, groups: &mut [Group]) -> Result<()> {
        let store = self.store()?;
        let position = |partition: &GroupPartition| {
            let account = &actor.account().name;
            let stream = store.partition_id(account, &partition.topic, partition.partition as u32);
            (stream, partition.offset.0)
        };
        let positions: BTreeSet<_> = groups
            .iter()
            .filter(|group| !group.is_share_group())
            .flat_map(|group| &group.partitions)
            .map(position)
            .collect();
        let backlogs = cluster.backlogs(&store, positions).await;
        for group in groups {
            // A share group comes with its lag, which its offsets do not determine: finished records can follow them.
            if group.is_share_group() {
                group.share = total_counts(&group.partitions);
            } else {
                for partition in &mut group.partitions {
                    let backlog = backlogs.get(&position(partition));
                    partition.end_offset = backlog.map(|backlog| U64(backlog.end));
                    partition.lag = backlog.map(|backlog| backlog.records);
                }
            }
            group.lag = group
                .partitions
                .iter()
                .try_fold(0_u64, |sum, partition| Some(sum.saturating_add(partition.lag?)));
        }
        Ok(())
    }
}

/// Adds up a share group's counts. `None` if those of a partition are unknown.
fn total_counts(partitions: &[GroupPartition]) -> Option<ShareCounts> {
    let mut total = ShareCounts::default();
    for partition in partitions {
        let counts = partition.share?;
        total.in_flight += counts.in_flight;
        total.redelivered += counts.redelivered;
        total.awaiting_dead_letter += counts.awaiting_dead_letter;
    }
    Some(total)
}

impl ClusterQuery<'_> {
    /// Measures backlogs, without waiting again for a node that has failed an earlier call.
    pub(crate) async fn backlogs(
        &self,
        store: &Store,
        mut positions: BTreeSet<Position>,
    ) -> BTreeMap<Position, Backlog> {
        let streams = &store.streams;
        positions.retain(|(stream, _)| {
            match streams
                .by_id(*stream)
                .map(|stream| streams.cluster().leader_location(&stream))
            {
                Some(LeaderLocation::Local) => true,
                Some(LeaderLocation::Remote(leader)) => self.nodes.iter().any(|node| node.id == leader),
                Some(LeaderLocation::Unknown) => self.missing.is_empty(),
                None => false,
            }
        });
        backlog::measure(&store.topics, positions, READ_TIMEOUT).await
    }
}

/// Node call that returns the groups that the node coordinates, sorted by name, with their offsets.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct ListGroups {
    #[serde(default)]
    must_lead: bool,
    account: String,
    name: Option<String>,
}

impl NodeCall for ListGroups {
    const NAME: &'static str = "groups.list";
    type Reply = Vec<Group>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let Ok(store) = service.store() else {
            return Ok(Vec::new());
        };
        let read =
            async { Ok(lag::group_positions(&store.topics, &self.account, self.name.as_deref()).await?) };
        let found = if self.must_lead {
            service.as_leader(&self.account, OFFSETS_STREAM, read).await?
        } else {
            read.await?
        };
        let mut groups: Vec<_> = found.into_iter().flatten().map(group).collect();
        for group in &mut groups {
            if !group.member_list.is_empty() {
                service.link_members(&self.account, group).await;
            }
        }
        Ok(groups)
    }
}

fn group(found: GroupLag) -> Group {
    let partitions = found.partitions.into_iter().map(|partition| GroupPartition {
        topic: partition.topic,
        partition: partition.partition,
        offset: U64(partition.offset as u64),
        committed: partition.is_committed,
        end_offset: partition.end.map(U64),
        lag: partition.lag,
        owner: None,
        share: partition.share.map(ShareCounts::from),
    });
    Group {
        name: found.group,
        protocol: found.protocol,
        state: found.state,
        members: found.members,
        partitions: partitions.collect(),
        member_list: found
            .member_list
            .into_iter()
            .flatten()
            .map(group_member)
            .collect(),
        ..Group::default()
    }
}

/// Deletes a group on its coordinator, which checks the user's permissions.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct DeleteGroup {
    account: String,
    /// The grant of the user whose permissions apply; `None` if the caller is unrestricted.
    user: Option<String>,
    name: String,
}

impl NodeCall for DeleteGroup {
    const NAME: &'static str = "groups.delete";
    type Reply = ();

    async fn run(self, service: &Service) -> Result<()> {
        let store = service.store()?;
        let account = service.node.accounts.get_or_create(&self.account);
        let principal = match &self.user {
            Some(user) => service
                .access
                .owner_principal(user, &account, None)
                .ok_or(ErrorCode::GROUP_AUTHORIZATION_FAILED)?,
            None => Principal::service("operator", account, None),
        };
        let response = store
            .topics
            .scope(&principal)
            .delete_groups(DeleteGroupsRequest {
                groups: vec![self.name],
            })
            .await;
        response
            .groups
            .iter()
            .find(|group| !group.error.is_none())
            .map_or(Ok(()), |group| Err(group.error.into()))
    }
}
