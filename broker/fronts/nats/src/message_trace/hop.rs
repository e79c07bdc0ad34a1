//! Tracing across nodes. A trace request is sent separately from the message, and each receiving node publishes its own report.

use std::collections::BTreeMap;
use std::sync::Arc;

use mainstem_core::{Entry, MessageTracer, Run, Source, Span};
use serde::{Deserialize, Serialize};

use super::event::{ConnectionKind, Egress, Report};
use super::request::TraceRequest;
use crate::front::Front;

/// Link channel for trace requests. Nodes that do not know the channel ignore [`SUBJECT`].
const CHANNEL: u8 = front_jetstream::TRACE_CHANNEL;
const SUBJECT: &[u8] = b"_TRACE";
const HOP_HEADER: &str = "Nats-Trace-Hop";

/// Asks a node to report where it would deliver a message. The message's subject travels as the reply subject.
#[derive(Debug, Deserialize, Serialize)]
struct HopRequest {
    dest: String,
    hop: String,
    header: BTreeMap<String, Vec<String>>,
    size: usize,
    /// Whether subscriptions outside queue groups receive the message.
    plain: bool,
    /// Queue groups in which one member receives it.
    queues: Vec<String>,
    /// Name of the requesting server.
    server: String,
}

/// Requests a report from each node that receives the message, or would receive it.
pub(super) fn request_peer_reports(report: &Report, conn: u64) {
    let peers = report.take_peers();
    if peers.is_empty() {
        return;
    }
    let front = &report.front;
    let source = Source {
        account: report.account.id,
        node: 0,
        worker: 0,
        conn,
    };
    for (number, peer) in (1..).zip(peers) {
        let hop = number.to_string();
        let (cid, name) = route_id_and_name(front, peer.node);
        let hop_request = HopRequest {
            dest: report.request.dest.clone(),
            hop: hop.clone(),
            header: report.request.header.clone(),
            size: report.size,
            plain: peer.has_plain_subscribers,
            queues: peer.queues,
            server: front.server_name(),
        };
        let is_sent = send_hop_request(front, peer.node, source, report.subject(), &hop_request);
        report.record_egress(Egress {
            kind: ConnectionKind::Router as u8,
            cid,
            name,
            hop,
            error: (!is_sent).then_some("Not delivered because client is closed"),
            ..Egress::default()
        });
    }
}

fn send_hop_request(
    front: &Front,
    node: u64,
    source: Source,
    subject: &[u8],
    hop_request: &HopRequest,
) -> bool {
    // Strings, numbers and maps with text keys always serialize.
    let json = serde_json::to_vec(hop_request).unwrap_or_default();
    let entry = Entry {
        reply: Span::new(0, subject.len()),
        body: Span::new(0, json.len()),
        header_len: 0,
    };
    let run = Run {
        subject: SUBJECT,
        buffer: &json,
        reply_buffer: subject,
        entries: &[entry],
        shared: None,
    };
    front.node.forward(node, CHANNEL, source, &run).is_ok()
}

/// Handles another node's trace requests by publishing this node's reports.
pub(crate) fn on_hop_request(front: &Arc<Front>, source: Source, run: &Run<'_>) {
    let Some(account) = front.node.accounts.get(source.account) else {
        return;
    };
    for entry in run.entries {
        let hop_request = match serde_json::from_slice::<HopRequest>(run.body(entry)) {
            Ok(hop_request) => hop_request,
            Err(error) => {
                tracing::warn!("cannot decode a request from another node: {error}");
                continue;
            }
        };
        let HopRequest {
            dest,
            hop,
            mut header,
            size,
            plain,
            queues,
            server,
        } = hop_request;
        header.insert(HOP_HEADER.to_owned(), vec![hop]);
        let request = TraceRequest {
            dest,
            // Only simulate the delivery: the real message, if any, arrives separately.
            is_trace_only: true,
            header,
        };
        let subject = run.reply(entry);
        let report = Arc::new(Report::new(front, &account, request, subject, size));
        let (cid, _) = route_id_and_name(front, source.node);
        report.record_ingress(ConnectionKind::Router, cid, server);
        let observer = report as Arc<dyn MessageTracer>;
        front
            .node
            .trace_dry_run(&account, subject, plain, &queues, &observer);
    }
}

/// The ID and name of the route to another node, as shown by monitoring.
fn route_id_and_name(front: &Front, node: u64) -> (u64, String) {
    let node = node.to_string();
    let routes = front.cluster_snapshot().map(|cluster| cluster.routes);
    let found = routes.into_iter().flatten().find(|route| route.remote_id == node);
    found.map_or((0, node), |route| (route.rid, route.remote_name))
}
