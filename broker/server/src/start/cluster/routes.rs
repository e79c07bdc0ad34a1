//! Describes the peers for monitoring, as nats-server routes.

use std::sync::Arc;
use std::time::Duration;

use front_nats::monitor::snapshot::{ClusterSnapshot, RouteSnapshot, Traffic};
use mainstem_cluster::{Cluster, PeerSnapshot};
use mainstem_config::options::ClusterOptions;

/// Returns a function that takes a snapshot of the cluster for monitoring.
pub(super) fn snapshot_source(
    options: &ClusterOptions,
    address: &str,
    live: &Arc<Cluster>,
) -> impl Fn() -> ClusterSnapshot + Send + Sync + use<> {
    let (host, port) = host_and_port(address);
    let own = ClusterSnapshot {
        name: options.name.clone(),
        host,
        port,
        urls: options.peers.clone(),
        routes: Vec::new(),
    };
    let live = Arc::downgrade(live);
    move || {
        let peers = live.upgrade().map(|live| live.snapshot()).unwrap_or_default();
        let routes = (1..).zip(peers).map(|(rid, peer)| route(rid, peer, &own.urls));
        ClusterSnapshot {
            routes: routes.collect(),
            ..own.clone()
        }
    }
}

fn route(rid: u64, peer: PeerSnapshot, configured: &[String]) -> RouteSnapshot {
    let (ip, port) = host_and_port(&peer.address);
    let traffic = peer.traffic;
    RouteSnapshot {
        rid,
        remote_id: peer.id.to_string(),
        remote_name: peer.name,
        is_configured: configured.contains(&peer.address),
        ip,
        port,
        is_up: peer.is_up,
        start: peer.opened_at,
        last_activity: peer.last_response_at,
        rtt: (peer.rtt_us > 0).then(|| Duration::from_micros(peer.rtt_us)),
        pending_bytes: traffic.pending_bytes + peer.unacked_bytes as u64,
        traffic: Traffic {
            in_messages: traffic.in_msgs,
            in_bytes: traffic.in_bytes,
            out_messages: traffic.out_msgs,
            out_bytes: traffic.out_bytes,
        },
        dropped: traffic.dropped_msgs,
        subscriptions: traffic.interest_entries,
    }
}

/// Splits `host:port`. A missing or invalid port becomes 0.
pub(super) fn host_and_port(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    (host.to_owned(), port.parse().unwrap_or(0))
}
