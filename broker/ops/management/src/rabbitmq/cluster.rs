//! The overview, nodes and probes.

use axum::Json;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use mainstem_core::auth::Role;
use serde_json::{Value, json};

use super::queues::{self, Row};
use super::request::Request;
use super::{Reply, VERSION, connections, merged};
use crate::Error;
use crate::model::{Alarm, ListQuery, Node, Overview, QueueCounts, Severity};

/// Above this many queues in a virtual host, the overview uses the total message count instead of summing each queue's counts.
const MAX_SUMMED_QUEUES: u64 = 10_000;

pub(super) fn versions() -> Value {
    json!({ "rabbitmq_version": VERSION, "product_name": "Mainstem", "product_version": env!("CARGO_PKG_VERSION") })
}

fn cluster_name(overview: &Overview) -> &str {
    if overview.cluster.is_empty() {
        &overview.node
    } else {
        &overview.cluster
    }
}

pub(super) async fn name(request: Request) -> Reply {
    let overview = request.service.overview(&request.actor).await?;
    Ok(request.respond_with(json!({ "name": cluster_name(&overview) })))
}

pub(super) async fn overview(request: Request) -> Reply {
    let service = &request.service;
    let vhosts = request.vhosts()?;
    let mut overview = Overview::default();
    let mut sum = QueueCounts::default();
    let mut rates = [0.0; 3];
    let mut connections = 0;
    let mut queues = 0;
    let mut exchanges = 0;
    for vhost in &vhosts {
        overview = service.overview(&vhost.actor).await?;
        connections += overview.totals.connections;
        queues += overview.totals.queues;
        exchanges += 1 + service
            .exchanges(&vhost.actor, &ListQuery::default())
            .await?
            .total;
        if overview.totals.queues > MAX_SUMMED_QUEUES {
            sum.ready += overview.totals.queue_messages;
            continue;
        }
        for queue in service.queues(&vhost.actor, &ListQuery::all()).await?.items {
            let row = Row::new(&request, vhost, queue);
            let counts = row.queue.counts.unwrap_or_default();
            sum.ready += counts.ready;
            sum.unacknowledged += counts.unacknowledged;
            sum.consumers += counts.consumers;
            sum.published += counts.published;
            sum.delivered += counts.delivered;
            sum.settled += counts.settled;
            rates
                .iter_mut()
                .zip(row.rates.unwrap_or_default())
                .for_each(|(sum, rate)| *sum += rate);
        }
    }
    let channels = connections::count_channels(&request, &vhosts).await?;
    let fields = json!({
        "node": service.node_name,
        "cluster_name": cluster_name(&overview),
        "management_version": VERSION,
        "erlang_version": "",
        "erlang_full_version": "",
        "disable_stats": false,
        "rates_mode": "basic",
        "object_totals": { "connections": connections, "channels": channels, "queues": queues, "exchanges": exchanges, "consumers": sum.consumers },
        "queue_totals": queues::message_counts(&sum),
        "message_stats": queues::message_stats(&sum, rates),
    });
    Ok(request.respond_with(merged(fields, versions())))
}

fn render_node(node: &Node, alarms: &[Alarm]) -> Value {
    let item = json!({ "name": node.name, "type": "disc", "running": node.online, "being_drained": node.state == "draining", "partitions": [] });
    let Some(stats) = &node.stats else { return item };
    let started_ms = stats
        .started
        .parse::<jiff::Timestamp>()
        .unwrap_or_default()
        .as_millisecond();
    let fields = json!({
        "uptime": stats.time_ms.saturating_sub(started_ms.unsigned_abs()),
        "processors": stats.cores,
        "mem_used": stats.memory_bytes,
        "mem_limit": stats.max_memory_bytes,
        "mem_alarm": false,
        "disk_free": stats.disk_free_bytes,
        "disk_free_alarm": alarms.iter().any(|alarm| alarm.kind == "disk_full" && alarm.node.as_ref() == Some(&node.name)),
        "fd_used": stats.open_files,
        "fd_total": stats.max_open_files.unwrap_or(0),
        "rates_mode": "basic",
        "enabled_plugins": [],
    });
    // Typed clients require these fields, which have no Mainstem equivalent.
    let absent = json!({ "disk_free_limit": 0, "os_pid": "0", "proc_total": 0, "run_queue": 0 });
    merged(merged(item, fields), absent)
}

pub(super) async fn nodes(request: Request) -> Reply {
    request.actor.require(Role::Viewer)?;
    let overview = request.service.overview(&request.actor).await?;
    let mut nodes = overview
        .nodes
        .iter()
        .map(|node| render_node(node, &overview.alarms));
    Ok(match request.optional_path("node") {
        Some(name) => request.respond_with(
            nodes
                .find(|node| node["name"] == name)
                .ok_or_else(|| Error::not_found("node", name))?,
        ),
        None => request.listing()?.respond(nodes)?,
    })
}

/// Serves a health check, which fails on alarms that block publishers. A node that is down while the others keep a quorum does
/// not fail it.
pub(super) async fn health(request: Request) -> Reply {
    let check = request.optional_path("check").unwrap_or("local-alarms");
    if !["alarms", "local-alarms", "virtual-hosts"].contains(&check) {
        return Err(Error::not_found("health check", check).into());
    }
    let overview = request.service.overview(&request.vhost()?.actor).await?;
    let is_relevant =
        |alarm: &Alarm| check == "alarms" || alarm.node.as_ref().is_none_or(|node| *node == overview.node);
    let alarms: Vec<_> = overview
        .alarms
        .iter()
        .filter(|alarm| {
            alarm.severity == Severity::Critical
                && !matches!(
                    &*alarm.kind,
                    "node_down" | "messages_unreadable" | "object_damaged"
                )
                && is_relevant(alarm)
        })
        .collect();
    let (status, body) = health_response(&alarms, &overview.node);
    Ok((status, Json(body)).into_response())
}

/// Builds the health response. A cluster-wide alarm is attributed to `own_node`, because typed clients require a node.
fn health_response(alarms: &[&Alarm], own_node: &str) -> (StatusCode, Value) {
    let Some(first) = alarms.first() else {
        return (StatusCode::OK, json!({ "status": "ok" }));
    };
    let details = alarms.iter().map(|alarm| {
        let resource = if alarm.kind == "disk_full" {
            "disk"
        } else {
            &alarm.kind
        };
        json!({ "node": alarm.node.as_deref().unwrap_or(own_node), "resource": resource })
    });
    let body = json!({ "status": "failed", "reason": first.message, "alarms": Value::from_iter(details) });
    (StatusCode::SERVICE_UNAVAILABLE, body)
}

pub(super) async fn feature_flags(request: Request) -> Reply {
    let flags = [("quorum_queue", "Quorum queues"), ("stream_queue", "Stream queues")].map(|(name, description)| {
        json!({ "name": name, "desc": description, "state": "enabled", "stability": "required", "provided_by": "rabbit", "doc_url": "" })
    });
    Ok(request.listing()?.respond(flags)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_check_lists_its_alarms() {
        let alarm = Alarm {
            severity: Severity::Critical,
            kind: "disk_full".into(),
            node: None,
            message: "full".into(),
        };
        let (status, body) = health_response(&[&alarm], "n1");
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(body["alarms"], json!([{ "node": "n1", "resource": "disk" }]));
    }
}
