//! One node's report for the overview: traffic, resources, groups and alarms.

use std::collections::BTreeMap;

use front_common::connection_registry::{self, ConnectionSource};
use mainstem_core::Worker;
use mainstem_core::account::AccountId;
use serde::{Deserialize, Serialize};

use super::health::{self, GroupView};
use super::{domains, limits, tier, unreadable};
use crate::calls::NodeCall;
use crate::catalog::EntryClass;
use crate::model::{Alarm, NodeStats, Protocol, Severity, Totals, Traffic};
use crate::{Result, Service, Store};

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct GetNodeReport {
    pub(super) account: String,
    /// The account whose clients are counted; `None` for all accounts.
    pub(super) clients_of: Option<String>,
}

#[derive(Default, Deserialize, Serialize)]
pub(crate) struct NodeReport {
    pub(super) name: String,
    pub(super) stats: NodeStats,
    /// Totals of the streams that this node leads.
    pub(super) stored: Totals,
    pub(super) groups: Vec<GroupView>,
    pub(super) alarms: Vec<Alarm>,
}

impl NodeCall for GetNodeReport {
    const NAME: &'static str = "node.report";
    type Reply = NodeReport;

    async fn run(self, service: &Service) -> Result<NodeReport> {
        let clients_of = self
            .clients_of
            .as_ref()
            .map(|name| service.node.accounts.get_or_create(name).id);
        let protocols = traffic(service, clients_of).await;
        let now = jiff::Timestamp::now();
        let usage = mainstem_monitoring::process::usage().unwrap_or_default();
        let stats = NodeStats {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started: format!("{:.3}", service.started),
            time_ms: now.as_millisecond() as u64,
            protocols,
            cpu_seconds: usage.cpu_seconds,
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: usage.resident_bytes,
            max_memory_bytes: service.max_memory_bytes,
            open_files: usage.open_fds,
            max_open_files: usage.max_fds,
            ..NodeStats::default()
        };
        let store = service.store().ok();
        let mut reply = NodeReport {
            name: service.node_name.clone(),
            stats,
            ..NodeReport::default()
        };
        let mut limit_usage = service.node.limit_usage();
        if let Some(store) = &store {
            limit_usage.extend(store.streams.limit_usage());
            let groups = store.streams.cluster().groups();
            reply.stats.disk_free_bytes = store.storage.metrics().free_bytes;
            (reply.stats.groups, reply.stats.groups_led) = (
                groups.len(),
                groups.iter().filter(|group| group.is_leader).count(),
            );
            reply.groups = groups.iter().map(GroupView::of).collect();
            // A stalled group may hold the lock on its streams, and the report must still deliver the alarm.
            if store.streams.cluster().apply_stalled_groups().is_empty() {
                reply.stored = stored_totals(service, store, &self.account);
            }
        }
        reply.alarms = health::local_alarms(&reply, store.as_deref());
        let viewer = self.clients_of.as_deref();
        if let Some(store) = &store {
            let status = store.streams.integrity();
            reply.stats.integrity = Some(crate::integrity::integrity_of(&status));
            reply
                .alarms
                .extend(unreadable::alarms(&service.node_name, viewer, &status.unreadable));
            let tier_status = store.streams.tier_status();
            reply.stats.tier_requests = tier::requests(&tier_status.requests);
            reply
                .alarms
                .extend(tier::alarms(&service.node_name, viewer, &tier_status.alarms));
        }
        if let Some(node) = service.local_node.load_full() {
            for reason in &node.blocked_ports {
                let name = &service.node_name;
                let message = format!("Node {name} {reason}.");
                reply.alarms.push(health::alarm(
                    Severity::Warning,
                    "port_unavailable",
                    Some(name),
                    message,
                ));
            }
        }
        reply.alarms.extend(domains::alarms(service, viewer).await);
        let refusals = limits::recent_refusals();
        reply.alarms.extend(limits::alarms(
            &service.node_name,
            viewer,
            &refusals,
            &limit_usage,
        ));
        Ok(reply)
    }
}

fn stored_totals(service: &Service, store: &Store, account: &str) -> Totals {
    let totals = service.caches.totals.get(account).unwrap_or_else(|| {
        let mut totals = Totals::default();
        let mut scanned = 0;
        store.streams.visit_led_streams(account, |stream| {
            scanned += 1;
            if let Some(class) = (stream.msgs > 0)
                .then(|| EntryClass::of(&stream.config))
                .filter(|class| *class != EntryClass::Internal)
            {
                totals.messages += stream.total_msgs();
                totals.bytes += stream.total_bytes();
                totals.queue_messages += if class == EntryClass::Queue {
                    stream.msgs
                } else {
                    0
                };
            }
        });
        service.caches.totals.insert_if_large(account, scanned, totals)
    });
    Totals::clone(&totals)
}

async fn traffic(service: &Service, account: Option<AccountId>) -> BTreeMap<Protocol, Traffic> {
    let sources = service.connection_sources.clone();
    let mut parts = service
        .node
        .query_workers(move |worker| worker_traffic(worker, &sources, account))
        .await
        .concat();
    for (protocol, source) in &service.connection_sources {
        if let ConnectionSource::Tasks(registry) = source {
            parts.push((*protocol, registry.totals(account)));
        }
    }
    let mut all = BTreeMap::<Protocol, Traffic>::new();
    for (
        protocol,
        connection_registry::Totals {
            connections, traffic, ..
        },
    ) in parts
    {
        let sum = all.entry(protocol).or_default();
        sum.connections += connections;
        sum.messages_in += traffic.in_msgs;
        sum.messages_out += traffic.out_msgs;
        sum.bytes_in += traffic.in_bytes;
        sum.bytes_out += traffic.out_bytes;
    }
    // Count Kafka input from the topics' counters, because the REST proxy and fixtures produce without a Kafka connection.
    // Exclude messages routed in from other protocols, which count them.
    let kafka = all.entry(Protocol::Kafka).or_default();
    kafka.messages_in = 0;
    for known in service
        .node
        .accounts
        .all()
        .iter()
        .filter(|known| account.is_none_or(|id| id == known.id))
    {
        let records = known.topics.total();
        kafka.messages_in += records.produced - records.routed;
    }
    all
}

/// Returns a worker's traffic by protocol. In-process NATS clients belong to no frontend, so NATS gets all core traffic that no
/// other protocol claims.
fn worker_traffic(
    worker: &Worker,
    sources: &[(Protocol, ConnectionSource)],
    account: Option<AccountId>,
) -> Vec<(Protocol, connection_registry::Totals)> {
    let mut nats = connection_registry::Totals {
        traffic: account.map_or_else(|| worker.traffic(), |id| worker.account_traffic(id)),
        ..connection_registry::Totals::default()
    };
    let mut parts = Vec::new();
    for (protocol, source) in sources {
        let ConnectionSource::Workers { totals, .. } = source else {
            continue;
        };
        let totals = totals(account);
        let rest = &mut nats.traffic;
        if *protocol == Protocol::Nats {
            nats.connections = totals.connections;
            continue;
        }
        rest.in_msgs = rest.in_msgs.saturating_sub(totals.core.in_msgs);
        rest.out_msgs = rest.out_msgs.saturating_sub(totals.core.out_msgs);
        rest.in_bytes = rest.in_bytes.saturating_sub(totals.core.in_bytes);
        rest.out_bytes = rest.out_bytes.saturating_sub(totals.core.out_bytes);
        parts.push((*protocol, totals));
    }
    parts.push((Protocol::Nats, nats));
    parts
}
