//! `/routez`: the links to other nodes.

use mainstem_text::time::timestamp;
use serde::Serialize;

use super::format::{format_rtt, format_uptime};
use super::snapshot::{RouteSnapshot, ServerSnapshot};

/// The `/routez` response.
#[derive(Clone, Debug, Serialize)]
pub struct Routez {
    server_id: String,
    server_name: String,
    now: String,
    num_routes: usize,
    routes: Vec<RouteInfo>,
}

#[derive(Clone, Debug, Serialize)]
struct RouteInfo {
    rid: u64,
    remote_id: String,
    remote_name: String,
    did_solicit: bool,
    is_configured: bool,
    ip: String,
    port: u16,
    start: String,
    last_activity: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    rtt: Option<String>,
    uptime: String,
    idle: String,
    pending_size: u64,
    in_msgs: u64,
    out_msgs: u64,
    in_bytes: u64,
    out_bytes: u64,
    subscriptions: u64,
    compression: &'static str,
}

/// Describes the links that are up.
#[must_use]
pub fn routez(server: &ServerSnapshot) -> Routez {
    let connected = server.cluster.iter().flat_map(|cluster| cluster.connected());
    let routes: Vec<RouteInfo> = connected.map(|route| describe(route, server)).collect();
    Routez {
        server_id: server.server_id.clone(),
        server_name: server.server_name.clone(),
        now: timestamp(server.now),
        num_routes: routes.len(),
        routes,
    }
}

fn describe(route: &RouteSnapshot, server: &ServerSnapshot) -> RouteInfo {
    let start = route.start.unwrap_or(server.now);
    let last_activity = route.last_activity.unwrap_or(start);
    RouteInfo {
        rid: route.rid,
        remote_id: route.remote_id.clone(),
        remote_name: route.remote_name.clone(),
        // Every node dials every other node.
        did_solicit: true,
        is_configured: route.is_configured,
        ip: route.ip.clone(),
        port: route.port,
        start: timestamp(start),
        last_activity: timestamp(last_activity),
        rtt: route.rtt.map(|measured| format_rtt(Some(measured))),
        uptime: format_uptime(start, server.now),
        idle: format_uptime(last_activity, server.now),
        pending_size: route.pending_bytes,
        in_msgs: route.traffic.in_messages,
        out_msgs: route.traffic.out_messages,
        in_bytes: route.traffic.in_bytes,
        out_bytes: route.traffic.out_bytes,
        subscriptions: route.subscriptions,
        compression: "off",
    }
}
