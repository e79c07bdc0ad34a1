//! Server statistics for the `STATSZ` event, and for `STATSZ` and `PING` requests.

use front_jetstream::JetStreamVarz;
use mainstem_text::time::timestamp;
use serde::Serialize;

use super::Context;
use super::envelope::ServerInfo;
use crate::monitor::snapshot::{ClusterSnapshot, RouteSnapshot, ServerSnapshot};
use crate::monitor::{GoNumber, is_default};

/// The `statsz` object of the response.
#[derive(Debug, Serialize)]
pub(super) struct Statsz {
    start: String,
    mem: u64,
    cores: usize,
    cpu: GoNumber,
    connections: usize,
    total_connections: u64,
    active_accounts: usize,
    subscriptions: usize,
    sent: Count,
    sent_to_clients: Count,
    received: Count,
    received_from_clients: Count,
    slow_consumers: u64,
    #[serde(skip_serializing_if = "is_default")]
    stale_connections: u64,
    #[serde(skip_serializing_if = "is_default")]
    stalled_clients: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    routes: Vec<Route>,
    active_servers: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    jetstream: Option<JetStreamVarz>,
    #[serde(skip_serializing_if = "is_default")]
    gomaxprocs: usize,
}

#[derive(Debug, Serialize)]
pub(super) struct Count {
    pub(super) msgs: u64,
    pub(super) bytes: u64,
}

#[derive(Debug, Serialize)]
struct Route {
    rid: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    sent: Count,
    received: Count,
    pending: u64,
}

/// The event, which is also the response.
pub(super) async fn message(context: &Context) -> String {
    let server = context.source.server().await;
    let accounts = context.front.node.accounts.all();
    let active = accounts
        .iter()
        .filter(|account| super::accounts::is_active(context, account));
    ServerInfo::next(&context.front).statsz(&statsz(&server, active.count()))
}

fn statsz(server: &ServerSnapshot, active_accounts: usize) -> Statsz {
    let traffic = &server.traffic;
    let clients = server.client_traffic();
    let route_traffic = server
        .cluster
        .as_ref()
        .map(ClusterSnapshot::traffic)
        .unwrap_or_default();
    let connected = server.cluster.iter().flat_map(ClusterSnapshot::connected);
    let routes: Vec<Route> = connected.map(route).collect();
    let count = |msgs, bytes| Count { msgs, bytes };
    Statsz {
        start: timestamp(server.start),
        mem: server.usage.resident_bytes,
        cores: server.usage.cores,
        cpu: GoNumber(server.usage.cpu_percent),
        connections: server.connections,
        total_connections: server.total_connections,
        active_accounts,
        subscriptions: server.subscriptions,
        sent: count(
            traffic.out_messages + route_traffic.out_messages,
            traffic.out_bytes + route_traffic.out_bytes,
        ),
        sent_to_clients: count(clients.out_messages, clients.out_bytes),
        received: count(
            traffic.in_messages + route_traffic.in_messages,
            traffic.in_bytes + route_traffic.in_bytes,
        ),
        received_from_clients: count(clients.in_messages, clients.in_bytes),
        slow_consumers: server.slow_consumers + server.leaf.counts.slow_consumers,
        stale_connections: server.stale_connections + server.leaf.counts.stale,
        stalled_clients: server.stalled_clients,
        active_servers: routes.len() + 1,
        routes,
        jetstream: server.jetstream.clone().map(JetStreamVarz::without_store_dir),
        gomaxprocs: server.usage.workers,
    }
}

fn route(route: &RouteSnapshot) -> Route {
    let traffic = &route.traffic;
    Route {
        rid: route.rid,
        name: route.remote_name.clone(),
        sent: Count {
            msgs: traffic.out_messages,
            bytes: traffic.out_bytes,
        },
        received: Count {
            msgs: traffic.in_messages,
            bytes: traffic.in_bytes,
        },
        pending: route.pending_bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::tests::recording::recording;

    /// nats-server 2.14.5's response to `$SYS.REQ.SERVER.PING`, trimmed to two routes.
    const RECORDED: &str = include_str!("statsz.json");

    /// The keys at one nesting depth of pretty-printed JSON, in order.
    fn keys(text: &str, depth: usize) -> Vec<&str> {
        let indent = " ".repeat(2 * depth);
        text.lines()
            .filter_map(|line| line.strip_prefix(&indent)?.strip_prefix('"')?.split_once('"'))
            .map(|(key, _)| key)
            .collect()
    }

    #[test]
    fn key_order_matches_nats_server() {
        let server = recording("routez").server();
        let ours = serde_json::to_string_pretty(&statsz(&server, 0)).unwrap_or_default();
        let recorded = keys(RECORDED, 2);
        let from = recorded
            .iter()
            .position(|key| *key == "start")
            .unwrap_or_default();
        let mut recorded = recorded[from..].iter();
        let ours = keys(&ours, 1);
        assert!(ours.len() > 12);
        for key in ours {
            assert!(
                recorded.any(|recorded| *recorded == key),
                "{key} stands in another place"
            );
        }
    }

    #[test]
    fn totals_include_route_traffic() {
        let server = recording("routez").server();
        let response = statsz(&server, 0);
        let route_traffic = server
            .cluster
            .as_ref()
            .map(ClusterSnapshot::traffic)
            .unwrap_or_default();
        assert_eq!(response.active_servers, response.routes.len() + 1);
        assert_eq!(
            response.sent.msgs - response.sent_to_clients.msgs,
            route_traffic.out_messages
        );
    }
}
