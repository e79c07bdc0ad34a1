//! Prometheus metrics built from the monitoring snapshots.

use mainstem_monitoring::metrics::{Family, Value};

use crate::encoder;

use super::snapshot::{AccountSnapshot, ClusterSnapshot, RouteSnapshot, ServerSnapshot};

/// Metrics of the server and of each account. Accounts come from the configuration, so their number is bounded.
#[must_use]
pub fn families(server: &ServerSnapshot, accounts: &[AccountSnapshot]) -> Vec<Family> {
    let mut families = server_families(server);
    families.extend(account_families(accounts));
    families.extend(server.cluster.iter().flat_map(peer_families));
    families.extend(super::leaf_families::families(&server.leaf));
    families
}

fn server_families(server: &ServerSnapshot) -> Vec<Family> {
    let traffic = &server.traffic;
    let counter =
        |name: &'static str, help: &'static str, value: u64| Family::counter(name, help).with(&[], value);
    let gauge =
        |name: &'static str, help: &'static str, value: usize| Family::gauge(name, help).with(&[], value);
    let connections_metric = "mainstem_nats_connections";
    vec![
        Family::gauge("mainstem_nats_info", "NATS server information: always 1.").with(
            &[
                ("server_id", server.server_id.as_str()),
                ("server_name", &server.server_name),
                ("version", &server.version),
            ],
            1_u64,
        ),
        gauge(connections_metric, "Open client connections.", server.connections),
        gauge(
            "mainstem_nats_max_connections",
            "Maximum client connections; 0: no limit.",
            server.nats.max_connections,
        ),
        gauge(
            "mainstem_nats_subscriptions",
            "Subscriptions.",
            server.subscriptions,
        ),
        counter(
            "mainstem_nats_connections_total",
            "Client connections accepted.",
            server.total_connections,
        ),
        counter(
            "mainstem_nats_in_messages_total",
            "Messages received from clients.",
            traffic.in_messages,
        ),
        counter(
            "mainstem_nats_in_bytes_total",
            "Bytes of messages received from clients.",
            traffic.in_bytes,
        ),
        counter(
            "mainstem_nats_out_messages_total",
            "Messages delivered to clients.",
            traffic.out_messages,
        ),
        counter(
            "mainstem_nats_out_bytes_total",
            "Bytes of messages delivered to clients.",
            traffic.out_bytes,
        ),
        counter(
            "mainstem_nats_slow_consumers_total",
            "Clients disconnected as slow consumers.",
            server.slow_consumers,
        ),
        counter(
            "mainstem_nats_stale_connections_total",
            "Clients disconnected for not responding to PING.",
            server.stale_connections,
        ),
        counter(
            "mainstem_nats_stalled_publishers_total",
            "Times a publisher was stalled by a slow subscriber.",
            server.stalled_clients,
        ),
        counter(
            "mainstem_nats_long_subjects_total",
            "Deliveries skipped because the subject is too long for clients to parse.",
            encoder::oversized_subjects(),
        ),
    ]
}

fn account_families(accounts: &[AccountSnapshot]) -> Vec<Family> {
    let family = |family: Family, value: fn(&AccountSnapshot) -> Value| {
        accounts.iter().fold(family, |family, account| {
            family.with(&[("account", &account.name)], value(account))
        })
    };
    vec![
        family(
            Family::gauge("mainstem_account_connections", "Open connections of an account."),
            |account| account.connections.into(),
        ),
        family(
            Family::gauge("mainstem_account_subscriptions", "Subscriptions of an account."),
            |account| account.interest.subscriptions.into(),
        ),
        family(
            Family::counter(
                "mainstem_account_in_messages_total",
                "Messages received from an account's clients.",
            ),
            |account| account.traffic.in_messages.into(),
        ),
        family(
            Family::counter(
                "mainstem_account_in_bytes_total",
                "Bytes received from an account's clients.",
            ),
            |account| account.traffic.in_bytes.into(),
        ),
        family(
            Family::counter(
                "mainstem_account_out_messages_total",
                "Messages delivered to an account's clients.",
            ),
            |account| account.traffic.out_messages.into(),
        ),
        family(
            Family::counter(
                "mainstem_account_out_bytes_total",
                "Bytes delivered to an account's clients.",
            ),
            |account| account.traffic.out_bytes.into(),
        ),
    ]
}

/// The `peer` label of a route: the node's name, or its ID if it has never connected. A name shared with another node gets the
/// ID appended, because a duplicate series fails the whole scrape. A connected node ignores disconnected nodes with its name.
fn peer_label(route: &RouteSnapshot, cluster: &ClusterSnapshot) -> String {
    let name = &route.remote_name;
    let id = &route.remote_id;
    let has_same_name = |other: &RouteSnapshot| other.remote_name == *name && other.remote_id != *id;
    let mut others = cluster.routes.iter().filter(|other| has_same_name(other));
    let is_shared = if route.is_up {
        others.any(|other| other.is_up)
    } else {
        others.next().is_some()
    };
    match name.as_str() {
        "" => id.clone(),
        name if is_shared => format!("{name}#{id}"),
        name => name.to_owned(),
    }
}

/// Per-peer metrics. There are few peers, so the cardinality is low.
fn peer_families(cluster: &ClusterSnapshot) -> Vec<Family> {
    let peers: Vec<String> = cluster
        .routes
        .iter()
        .map(|route| peer_label(route, cluster))
        .collect();
    let family = |family: Family, value: fn(&RouteSnapshot) -> u64| {
        cluster
            .routes
            .iter()
            .zip(&peers)
            .fold(family, |family, (route, peer)| {
                family.with(&[("peer", peer)], value(route))
            })
    };
    vec![
        family(
            Family::gauge("mainstem_peer_up", "1 if the route to the peer node is up."),
            |route| u64::from(route.is_up),
        ),
        family(
            Family::counter(
                "mainstem_peer_in_messages_total",
                "Messages received from a peer node.",
            ),
            |route| route.traffic.in_messages,
        ),
        family(
            Family::counter("mainstem_peer_in_bytes_total", "Bytes received from a peer node."),
            |route| route.traffic.in_bytes,
        ),
        family(
            Family::counter(
                "mainstem_peer_out_messages_total",
                "Messages sent to a peer node.",
            ),
            |route| route.traffic.out_messages,
        ),
        family(
            Family::counter("mainstem_peer_out_bytes_total", "Bytes sent to a peer node."),
            |route| route.traffic.out_bytes,
        ),
        family(
            Family::counter(
                "mainstem_peer_dropped_messages_total",
                "Messages for a peer node that were dropped because the buffer was full or the peer was unreachable.",
            ),
            |route| route.dropped,
        ),
        family(
            Family::gauge(
                "mainstem_peer_pending_bytes",
                "Bytes queued for a peer node, or sent and not yet processed by it.",
            ),
            |route| route.pending_bytes,
        ),
        family(
            Family::gauge(
                "mainstem_peer_rtt_microseconds",
                "Round-trip time to a peer node, including processing of earlier messages.",
            ),
            |route| route.rtt.map_or(0, |rtt| rtt.as_micros() as u64),
        ),
    ]
}
