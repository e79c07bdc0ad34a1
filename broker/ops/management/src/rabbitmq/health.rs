//! The health checks other than those for alarms. Each answers 200, or 503 with a reason.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use jiff::Timestamp;
use mainstem_core::limits::Limit;
use mainstem_queues::Pattern;
use mainstem_streams::GroupInfo;
use serde_json::{Value, json};

use super::request::{Request, Vhost};
use super::{Reply, State, merged};
use crate::catalog::EntryClass;
use crate::local_node::LocalNode;
use crate::model::{ListQuery, Queue};
use crate::queues::queue_from_config;
use crate::{Kind, Result};

/// A failed check lists at most this many queues.
const MAX_LISTED_QUEUES: usize = 1000;

pub(super) fn routes() -> Router<State> {
    let mut router = Router::new()
        .route("/is-in-service", get(in_service))
        .route("/below-node-connection-limit", get(below_connection_limit))
        .route("/ready-to-serve-clients", get(ready_to_serve))
        .route("/port-listener/{port}", get(port_listener))
        .route("/protocol-listener/{protocols}", get(protocol_listener))
        .route(
            "/certificate-expiration/{within}/{unit}",
            get(certificate_expiration),
        )
        .route("/metadata-store/initialized", get(metadata_initialized))
        .route("/metadata-store/initialized/with-data", get(metadata_initialized))
        .route("/reached-target-cluster-size", get(cluster_size))
        .route("/node-is-quorum-critical", get(quorum_critical));
    for scope in ["all-vhosts", "vhost/{vhost}"] {
        for end in ["", "/", "/pattern/{pattern}"] {
            let path = format!("/quorum-queues-without-elected-leaders/{scope}{end}");
            router = router.route(&path, get(leaderless_queues));
        }
    }
    router
}

fn passed(details: Value) -> Response {
    Json(merged(json!({ "status": "ok" }), details)).into_response()
}

fn failed(reason: &str, details: Value) -> Response {
    let body = merged(json!({ "status": "failed", "reason": reason }), details);
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

/// Passes if `is_healthy`, and otherwise fails with the reason and details.
fn verdict(is_healthy: bool, reason: &str, details: Value) -> Response {
    if is_healthy {
        passed(Value::Null)
    } else {
        failed(reason, details)
    }
}

fn local_node(request: &Request) -> Result<Arc<LocalNode>> {
    let node = request.service.local_node.load_full();
    node.ok_or_else(|| Kind::Unavailable.with("this node is starting"))
}

async fn in_service(request: Request) -> Reply {
    Ok(match (local_node(&request)?.readiness)() {
        Ok(()) => passed(Value::Null),
        Err(unready) => failed(&unready.error, Value::Null),
    })
}

async fn below_connection_limit(request: Request) -> Reply {
    for usage in request.service.node.limit_usage() {
        if usage.limit == Limit::AmqpConnections && usage.used >= usage.max {
            let details = json!({ "connections": usage.used, "limit": usage.max });
            return Ok(failed("node connection limit is reached", details));
        }
    }
    Ok(passed(Value::Null))
}

async fn ready_to_serve(request: Request) -> Reply {
    let node = local_node(&request)?;
    if let Err(unready) = (node.readiness)() {
        return Ok(failed(&unready.error, Value::Null));
    }
    if !node
        .listeners
        .iter()
        .any(|listener| listener.protocol.starts_with("amqp"))
    {
        return Ok(failed("No active AMQP listener", Value::Null));
    }
    below_connection_limit(request).await
}

async fn port_listener(request: Request) -> Reply {
    let port: u16 = request
        .path("port")
        .parse()
        .map_err(|_| Kind::Invalid.with("the port must be a number up to 65535"))?;
    let ports: BTreeSet<_> = local_node(&request)?
        .listeners
        .iter()
        .map(|listener| listener.port)
        .collect();
    Ok(if ports.contains(&port) {
        passed(json!({ "port": port }))
    } else {
        failed("No active listener", json!({ "missing": port, "ports": ports }))
    })
}

/// Resolves the other names that RabbitMQ accepts for a listener's protocol.
fn canonical_protocol(name: &str) -> &str {
    match name {
        "amqp091" | "amqp0.9.1" | "amqp0-9-1" | "amqp10" | "amqp1.0" | "amqp1-0" => "amqp",
        "amqps" => "amqp/ssl",
        "mqtts" => "mqtt/ssl",
        "stomps" => "stomp/ssl",
        "web-mqtt" => "http/web-mqtt",
        "web-stomp" => "http/web-stomp",
        "management" => "http",
        "prometheus" => "http/prometheus",
        name => name,
    }
}

async fn protocol_listener(request: Request) -> Reply {
    let node = local_node(&request)?;
    let active: BTreeSet<_> = node
        .listeners
        .iter()
        .map(|listener| &*listener.protocol)
        .collect();
    let names = request.path("protocols").to_lowercase();
    let wanted: BTreeSet<_> = names.split(',').map(canonical_protocol).collect();
    let missing = &wanted - &active;
    Ok(if missing.is_empty() {
        passed(json!({ "protocols": wanted }))
    } else {
        failed(
            "No active listener",
            json!({ "missing": missing, "protocols": active }),
        )
    })
}

async fn certificate_expiration(request: Request) -> Reply {
    let within: u32 = request
        .path("within")
        .parse()
        .map_err(|_| Kind::Invalid.with("the period must be a whole number"))?;
    let unit_days = match &*request.path("unit").to_lowercase() {
        "days" => 1,
        "weeks" => 7,
        "months" => 30,
        "years" => 365,
        _ => {
            return Err(Kind::Invalid
                .with("the unit must be days, weeks, months or years")
                .into());
        }
    };
    let end_s = Timestamp::now().as_second() + i64::from(within) * unit_days * 86_400;
    let mut expired = Vec::new();
    for listener in &local_node(&request)?.listeners {
        if let Some(expiry_s) = listener.certificate_expiry_s
            && expiry_s < end_s
        {
            let expiry = Timestamp::from_second(expiry_s).unwrap_or(Timestamp::MAX);
            expired.push(json!({
                "node": request.service.node_name,
                "protocol": listener.protocol,
                "port": listener.port,
                "certfile_expires_on": [expiry.to_string()],
            }));
        }
    }
    Ok(verdict(
        expired.is_empty(),
        "Certificates expiring",
        json!({ "expired": expired }),
    ))
}

async fn metadata_initialized(request: Request) -> Reply {
    let streams = &request.service.store()?.streams;
    let has_joined = !streams.is_clustered() || streams.cluster().is_member();
    Ok(verdict(
        has_joined,
        "this node is not a member of a cluster",
        Value::Null,
    ))
}

async fn cluster_size(request: Request) -> Reply {
    let target = local_node(&request)?.configured_peers;
    let online = 1 + request.service.node.connected_peers();
    Ok(verdict(
        online >= target,
        &format!("{online} of {target} configured nodes are online"),
        Value::Null,
    ))
}

fn render_queue(vhost: &Vhost, queue: &Queue) -> Value {
    json!({
        "name": queue.name,
        "readable_name": format!("queue '{}' in vhost '{}'", queue.name, vhost.name),
        "virtual_host": vhost.name,
        "type": queue.kind,
    })
}

/// Whether a replicated group would have no majority online without `node`.
fn needs_node(group: &GroupInfo, node: u64) -> bool {
    let voters = || group.members.iter().filter(|member| member.is_voter);
    let others_online = voters()
        .filter(|voter| voter.node != node && voter.is_connected)
        .count();
    voters().count() > 1 && voters().any(|voter| voter.node == node) && 2 * others_online <= voters().count()
}

/// Fails for the metadata and for the streams of any account, but lists only the queues that the user may see.
async fn quorum_critical(request: Request) -> Reply {
    let store = request.service.store()?;
    let cluster = store.streams.cluster();
    let groups = cluster
        .groups()
        .into_iter()
        .filter(|group| needs_node(group, cluster.node_id()));
    let critical: BTreeSet<_> = groups.map(|group| group.id).collect();
    if !critical.contains(&cluster.metadata_group_info().id)
        && !cluster.group_usage().keys().any(|id| critical.contains(id))
    {
        return Ok(passed(Value::Null));
    }
    let mut queues = Vec::new();
    for vhost in request.vhosts()? {
        for entry in &request.service.catalog(&store, vhost.account()).await.entries {
            if entry.class == EntryClass::Queue
                && queues.len() < MAX_LISTED_QUEUES
                && let Ok(stream) = store.streams.find(vhost.account(), &entry.stream.config.name)
                && critical.contains(&stream.group())
            {
                queues.push(render_queue(&vhost, &queue_from_config(&entry.stream.config)));
            }
        }
    }
    let reason = "Queues, streams or the metadata would lose their quorum if this node is shut down";
    Ok(failed(reason, json!({ "queues": queues })))
}

async fn leaderless_queues(request: Request) -> Reply {
    let pattern = Pattern::new(request.optional_path("pattern").unwrap_or(".*"))
        .map_err(|error| Kind::Invalid.with(error))?;
    let mut queues = Vec::new();
    for vhost in request.vhosts()? {
        let page = request
            .service
            .queues_where(&vhost.actor, &ListQuery::all(), &|name| pattern.is_match(name))
            .await?;
        let down = page
            .items
            .iter()
            .filter(|queue| queue.kind == "quorum" && queue.counts.is_none());
        queues.extend(
            down.take(MAX_LISTED_QUEUES - queues.len())
                .map(|queue| render_queue(&vhost, queue)),
        );
    }
    Ok(verdict(
        queues.is_empty(),
        "Detected quorum queues without an elected leader",
        json!({ "queues": queues }),
    ))
}
