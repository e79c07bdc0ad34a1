//! Links between the members of Kafka groups and their connections.
//!
//! A member's heartbeats identify its connection to the coordinator. Its fetches use other connections and name no group, so
//! those are matched by client ID, host and partitions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;

use front_common::connection_registry::{Client, truncate_name};
use mainstem_auth::Actor;
use mainstem_topics::Scope;
use mainstem_topics::groups::member_list;
use serde::{Deserialize, Serialize};

use crate::calls::{ClusterQuery, NodeCall};
use crate::connections::ClusterConnectionId;
use crate::model::{ClientSubscription, Connection, Group, GroupAssignment, GroupMember, Protocol};
use crate::{Result, Service};

pub(crate) fn group_member(member: member_list::Member) -> GroupMember {
    let assignments = member.assignments.into_iter().map(|item| GroupAssignment {
        topic: item.topic,
        partitions: item.partitions,
    });
    GroupMember {
        id: member.id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        host: member.host,
        connection: None,
        assignments: assignments.collect(),
    }
}

impl Service {
    /// On a group's coordinator, fills in the owners of its partitions and the connections of its members.
    pub(crate) async fn link_members(&self, account: &str, group: &mut Group) {
        let mut owners = HashMap::new();
        if !group.is_share_group() {
            for member in &group.member_list {
                for GroupAssignment { topic, partitions } in &member.assignments {
                    owners.extend(partitions.iter().map(|number| ((topic, *number), &member.id)));
                }
            }
        }
        for partition in &mut group.partitions {
            let owner = owners.get(&(&partition.topic, partition.partition));
            partition.owner = owner.map(|id| id.to_string());
        }
        let account = account.to_owned();
        let name = group.name.clone();
        let membership = move |client: &Client<'_>| {
            let list =
                (client.principal.account().name == account).then(|| (client.subscriptions)(usize::MAX))?;
            let found = list.into_iter().find(|item| item.group.as_ref() == Some(&name))?;
            Some((found.id, client.id))
        };
        let mut sources = self.connection_sources.iter();
        if let Some((_, source)) = sources.find(|(protocol, _)| *protocol == Protocol::Kafka) {
            let mut found = source.collect(&self.node, None, membership).await;
            // If a group member has several connections, link it to the newest.
            found.sort_unstable_by_key(|(_, number)| *number);
            let numbers: HashMap<_, _> = found.into_iter().collect();
            for member in &mut group.member_list {
                let number = numbers.get(&member.id);
                member.connection =
                    number.map(|number| ClusterConnectionId(self.process_id, *number).to_string());
            }
        }
    }

    /// Adds consumer group assignments to the subscriptions of Kafka connections, and hides what the caller may not see.
    pub(crate) async fn link_connections(
        &self,
        cluster: &mut ClusterQuery<'_>,
        actor: &Actor,
        connections: &mut [Connection],
    ) -> Result<()> {
        let mut by_account = BTreeMap::<String, Vec<&mut Connection>>::new();
        for connection in connections {
            if connection.protocol == Protocol::Kafka && !connection.subscription_list.is_empty() {
                let account = connection.account.clone();
                by_account.entry(account).or_default().push(connection);
            }
        }
        let store = self.store()?;
        for (account, connections) in by_account {
            let actor = actor.in_account(&self.node.accounts, &account)?;
            let client_ids = connections.iter().map(|found| found.name.clone()).collect();
            let replies = cluster.call_all(&FindMembers { account, client_ids }).await;
            let members = replies.into_iter().max_by_key(Vec::len).unwrap_or_default();
            let scope = store.topics.scope(actor.principal());
            for connection in connections {
                let mut list = subscriptions(connection, &members);
                list.retain(|item| item.target.is_empty() || may_see(&scope, &item.target));
                for item in &mut list {
                    if item
                        .group
                        .take_if(|group| scope.check_group(group).is_err())
                        .is_some()
                    {
                        item.id.clear();
                    }
                }
                list.retain(|item| item.group.is_some() || !item.target.is_empty());
                connection.subscription_list = list;
            }
        }
        Ok(())
    }
}

pub(crate) fn may_see(scope: &Scope<'_>, topic: &str) -> bool {
    scope.topic(topic).is_some_and(|topic| scope.may_see(&topic))
}

/// Lists a Kafka connection's subscriptions. A fetched topic gets a group if exactly one member matches the connection, and
/// each group membership expands to its assigned topics.
fn subscriptions(connection: &Connection, members: &[(String, GroupMember)]) -> Vec<ClientSubscription> {
    let address = connection.address.parse::<SocketAddr>();
    let host = address
        .map(|address| address.ip().to_string())
        .unwrap_or_default();
    let mut list = Vec::new();
    for item in &connection.subscription_list {
        let mut item = item.clone();
        if let Some(name) = &item.group {
            let found = members
                .iter()
                .find(|(group, member)| group == name && member.id == item.id);
            if let Some((_, member)) = found.filter(|(_, member)| !member.assignments.is_empty()) {
                list.extend(member.assignments.iter().map(|assigned| ClientSubscription {
                    target: assigned.topic.clone(),
                    partitions: assigned.partitions.clone(),
                    ..item.clone()
                }));
                continue;
            }
        } else {
            let covers = |assigned: &GroupAssignment| {
                let is_assigned = |partition| assigned.partitions.binary_search(partition).is_ok();
                assigned.topic == item.target && item.partitions.iter().all(is_assigned)
            };
            let fitting = members.iter().filter(|(_, member)| {
                member.host == host
                    && truncate_name(&member.client_id) == connection.name
                    && member.assignments.iter().any(covers)
            });
            if let [(group, member)] = fitting.collect::<Vec<_>>()[..] {
                (item.group, item.id) = (Some(group.clone()), member.id.clone());
            }
        }
        list.push(item);
    }
    // A topic is listed twice if the client both fetches and sends heartbeats on this connection. Keep the first entry, which
    // is its assignment.
    list.sort_by(|one, other| (&one.target, &one.group).cmp(&(&other.target, &other.group)));
    list.dedup_by(|one, other| (&one.target, &one.group) == (&other.target, &other.group));
    list
}

/// Inter-node call that finds Kafka group members by client ID, in the groups that the called node coordinates.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct FindMembers {
    account: String,
    client_ids: BTreeSet<String>,
}

impl NodeCall for FindMembers {
    const NAME: &'static str = "groups.members";
    type Reply = Vec<(String, GroupMember)>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let Ok(store) = service.store() else {
            return Ok(Vec::new());
        };
        let is_wanted = |client_id: &str| self.client_ids.contains(truncate_name(client_id));
        let found = member_list::find_members(&store.topics, &self.account, &is_wanted).await;
        Ok(found
            .into_iter()
            .map(|(group, member)| (group, group_member(member)))
            .collect())
    }
}
