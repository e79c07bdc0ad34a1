//! Admin requests on groups: describe, list and delete.

use std::collections::{BTreeMap, BTreeSet};

use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DeletedGroup, DescribedConsumers, DescribedGroup,
    ListGroupsRequest, ListGroupsResponse, ListedGroup, OffsetDeletePartitionResult, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetDeleteTopicResult,
};

use super::assigned::AssignedGroup;
use super::members::Members;
use super::{offsets, share};
use crate::admin::Operation;
use crate::error::coordinator_code;
use crate::scope::Scope;
use crate::topic::Topic;

impl Scope<'_> {
    /// Whether the principal may delete a group. That needs an ACL or the right to purge the offsets stream, because it removes
    /// offsets that other users committed.
    pub fn may_delete_group(&self, group: &str) -> bool {
        self.may_administer_as(Operation::Purge, offsets::STREAM, ("group", group), || true)
    }

    #[crate::boxed]
    pub async fn describe_classic(&self, group: &str) -> Result<DescribedGroup, ErrorCode> {
        let entry = self.group_entry(group).await?;
        let mut described = entry.members().classic.describe(group);
        if described.members.is_empty() && described.protocol_type.is_empty() {
            let listed = entry.members().to_listed_group(group);
            let is_share = entry.members().share.is_some();
            (described.state, described.protocol_type) = if is_share
                || (entry.load_offsets(self.store, None).await?.0.is_empty() && entry.members().len() == 0)
            {
                ("Dead".to_owned(), String::new())
            } else {
                (listed.state, listed.protocol_type)
            };
        }
        Ok(described)
    }

    /// Describes a KIP-848 group. Any other group gets `GROUP_ID_NOT_FOUND`, after which clients fall back to the classic
    /// request.
    pub async fn describe_assigned(&self, group: &str) -> Result<DescribedConsumers, ErrorCode> {
        match &*self.group_entry(group).await?.members() {
            members if members.is_server_assigned() => Ok(members
                .assigned
                .describe(group, &|id| Some(self.topic_by_id(id)?.name))),
            _ => Err(ErrorCode::GROUP_ID_NOT_FOUND),
        }
    }

    /// Lists share groups, and the groups that have members or committed offsets. Each node reports only those that it coordinates.
    #[crate::boxed]
    pub async fn list_groups(&self, request: &ListGroupsRequest) -> ListGroupsResponse {
        let account = self.account();
        if self.store.coordinated_stream(account).is_err() {
            return ListGroupsResponse::default();
        }
        if let Err(error) = self.store.load_groups(account).await {
            return ListGroupsResponse {
                error,
                ..ListGroupsResponse::default()
            };
        }
        let mut groups = BTreeMap::new();
        for entry in self.store.listed_groups(account) {
            groups.insert(entry.name.clone(), entry.members().to_listed_group(&entry.name));
        }
        let read = offsets::for_each(&self.store.streams, account, None, |group, _, _, _| {
            groups
                .entry(group)
                .or_insert_with_key(|group| Members::default().to_listed_group(group));
        });
        let error = read
            .await
            .err()
            .map(|error| coordinator_code(&error))
            .unwrap_or_default();
        let [states, kinds] = [&request.states, &request.kinds].map(|names| {
            names
                .iter()
                .map(|name| name.to_ascii_lowercase())
                .collect::<BTreeSet<_>>()
        });
        let matches_filter = |wanted: &BTreeSet<String>, actual: &str| {
            wanted.is_empty() || wanted.contains(&actual.to_ascii_lowercase())
        };
        let is_wanted = |group: &ListedGroup| {
            self.check_group(&group.group).is_ok()
                && matches_filter(&states, &group.state)
                && matches_filter(&kinds, &group.kind)
        };
        ListGroupsResponse {
            throttle_ms: 0,
            error,
            groups: groups.into_values().filter(is_wanted).collect(),
        }
    }

    #[crate::boxed]
    pub async fn delete_groups(&self, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
        let mut groups = Vec::with_capacity(request.groups.len());
        for group in request.groups {
            let deleted = self.delete_group(&group).await;
            groups.push(DeletedGroup {
                group,
                error: deleted.err().unwrap_or_default(),
            });
        }
        DeleteGroupsResponse {
            throttle_ms: 0,
            groups,
        }
    }

    async fn delete_group(&self, group: &str) -> Result<(), ErrorCode> {
        let streams = &self.store.streams;
        let account = self.account();
        if !self.may_delete_group(group) {
            return Err(ErrorCode::GROUP_AUTHORIZATION_FAILED);
        }
        self.check_forwarder_group(group)?;
        let entry = self.group_entry(group).await?;
        // Block commits during the deletion.
        let mut offsets = entry.offsets.lock().await;
        if entry.members().share.is_some() {
            return entry
                .delete_share_group(self.store)
                .await
                .map_err(|(error, _)| match error {
                    // Clients repeat a deletion only after an error of the coordinator.
                    _ if share::commands::is_transient(error) => ErrorCode::COORDINATOR_NOT_AVAILABLE,
                    _ => error,
                });
        }
        entry.save(self.store).await?;
        // The row of a member that joins now must not be purged.
        let _saving = entry.is_unsaved.lock().await;
        let had_members = match &mut *entry.members() {
            members if members.len() > 0 => return Err(ErrorCode::NON_EMPTY_GROUP),
            members => {
                members.assigned = AssignedGroup::default();
                !std::mem::take(&mut members.classic).protocol_type().is_empty()
            }
        };
        *offsets = None;
        let removed = if entry.members().settings.values.is_empty() {
            offsets::delete(streams, account, group, None).await
        } else {
            // The membership row stays, because it holds the settings.
            let filter = format!("{}.*.*", offsets::name_token(group));
            offsets::TABLE.table(streams, account).purge(&filter).await
        };
        let removed = removed.map_err(|error| coordinator_code(&error))?;
        match removed {
            0 if !had_members => Err(ErrorCode::GROUP_ID_NOT_FOUND),
            _ => Ok(()),
        }
    }

    /// Deletes a group's offsets for partitions that no member subscribes to.
    #[crate::boxed]
    pub async fn delete_offsets(&self, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
        let entry = async {
            self.check_forwarder_group(&request.group)?;
            if self.describe_classic(&request.group).await?.state == "Dead" {
                return Err(ErrorCode::GROUP_ID_NOT_FOUND);
            }
            self.group_entry(&request.group).await
        };
        let entry = match entry.await {
            Ok(entry) => entry,
            Err(error) => {
                return OffsetDeleteResponse {
                    error,
                    ..OffsetDeleteResponse::default()
                };
            }
        };
        let streams = &self.store.streams;
        let account = self.account();
        let mut offsets = entry.offsets.lock().await;
        *offsets = None;
        let mut topics = Vec::with_capacity(request.topics.len());
        for topic in request.topics {
            tokio::task::coop::consume_budget().await;
            let found = Topic::find(streams, account, &topic.name);
            let is_read = found
                .as_ref()
                .is_some_and(|topic| entry.members().subscribes_to(topic));
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for requested in topic.partitions {
                let key = Some((&*topic.name, requested.partition));
                let error = match self.partition(found.as_ref(), requested.partition, Topic::may_read) {
                    Err(error) => error,
                    Ok(_) if is_read => ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC,
                    Ok(_) => {
                        let deleted = offsets::delete(streams, account, &request.group, key).await;
                        deleted
                            .err()
                            .map(|error| coordinator_code(&error))
                            .unwrap_or_default()
                    }
                };
                partitions.push(OffsetDeletePartitionResult {
                    partition: requested.partition,
                    error,
                });
            }
            topics.push(OffsetDeleteTopicResult {
                name: topic.name,
                partitions,
            });
        }
        OffsetDeleteResponse {
            topics,
            ..OffsetDeleteResponse::default()
        }
    }
}
