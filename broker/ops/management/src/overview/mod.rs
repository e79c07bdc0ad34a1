//! The cluster overview, combined from one report per node.

mod domains;
mod health;
mod limits;
mod report;
mod routes;
mod tier;
mod unreadable;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use mainstem_auth::Actor;
use mainstem_streams::NodeState;

pub(crate) use self::report::GetNodeReport;
use crate::catalog::EntryClass;
use crate::model::{Node, Overview, Totals, U64};
use crate::{Result, Service, Store};

/// Totals and replication state derived from the metadata alone.
#[derive(Default)]
pub(crate) struct Inventory {
    totals: Totals,
    /// The number of streams in each Raft group that has any.
    groups: BTreeMap<u32, usize>,
    replication: mainstem_streams::Replication,
}

impl Service {
    pub async fn overview(&self, actor: &Actor) -> Result<Overview> {
        let store = self.store()?;
        let account = &actor.account().name;
        let mut cluster = self.cluster_query()?;
        let all_nodes = cluster.nodes.clone();
        let replies = cluster
            .call_all(&GetNodeReport {
                account: account.clone(),
                clients_of: self.client_scope(actor),
            })
            .await;
        let inventory = self.inventory(&store, account).await;

        let (replication, mut alarms) = health::assess(&inventory, &replies);
        let mut totals = inventory.totals.clone();
        for reply in &replies {
            totals.connections += reply
                .stats
                .protocols
                .values()
                .map(|traffic| traffic.connections)
                .sum::<u64>();
            totals.messages += reply.stored.messages;
            totals.bytes += reply.stored.bytes;
            totals.queue_messages += reply.stored.queue_messages;
        }
        let mut partial_totals = Vec::new();
        if !cluster.missing.is_empty() {
            partial_totals.push("connections".to_owned());
        }
        if !health::covers_all_streams(&inventory, &replies) {
            partial_totals.extend(["messages", "bytes", "queue_messages"].map(str::to_owned));
        }
        let mut replies: HashMap<_, _> = cluster.nodes.iter().map(|node| node.id).zip(replies).collect();
        let mut nodes = Vec::new();
        let leader = store.streams.cluster().metadata_group_info().leader;
        for node in all_nodes {
            let (name, stats) = match replies.remove(&node.id) {
                Some(reply) => {
                    alarms.extend(reply.alarms);
                    (reply.name, Some(reply.stats))
                }
                None => {
                    alarms.push(health::missing_node_alarm(&node));
                    (node.name, None)
                }
            };
            let state = match node.state {
                Some(NodeState::Active) if store.streams.controller().is_in_maintenance(node.id) => {
                    "maintenance"
                }
                Some(NodeState::Active) => "active",
                Some(NodeState::Draining) => "draining",
                Some(NodeState::Leaving | NodeState::Gone) => "leaving",
                None => "no-streams",
            };
            nodes.push(Node {
                id: U64(node.id),
                name,
                address: node.address,
                zone: node.zone,
                state: state.to_owned(),
                online: node.is_connected || stats.is_some(),
                metadata_leader: leader == Some(node.id) || !store.streams.is_clustered(),
                stats,
            });
        }
        nodes.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
        self.name_suspended_routes(actor, &mut alarms).await;
        alarms.sort_by_key(|alarm| alarm.severity);
        Ok(Overview {
            cluster: store.streams.cluster().name().to_owned(),
            node: self.node_name.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            build_warning: mainstem_core::profile::BUILD_WARNING.map(str::to_owned),
            totals,
            partial_totals,
            nodes,
            replication,
            alarms,
            missing: cluster.missing,
        })
    }

    async fn inventory(&self, store: &Store, account: &str) -> Arc<Inventory> {
        if let Some(inventory) = self.caches.inventories.get(account) {
            return inventory;
        }
        let mut totals = Totals::default();
        for entry in &self.catalog(store, account).await.entries {
            match entry.class {
                EntryClass::Stream => totals.streams += 1,
                EntryClass::Queue => totals.queues += 1,
                EntryClass::Topic => totals.topics += 1,
                EntryClass::Bucket(_) => totals.buckets += 1,
                EntryClass::Internal => {}
            }
        }
        let groups: BTreeMap<_, _> = store
            .streams
            .cluster()
            .group_usage()
            .into_iter()
            .map(|(id, used)| (id, used.streams))
            .collect();
        self.caches.inventories.insert_if_large(
            account,
            groups.values().sum(),
            Inventory {
                totals,
                groups,
                replication: store.streams.cluster().replication(),
            },
        )
    }
}
