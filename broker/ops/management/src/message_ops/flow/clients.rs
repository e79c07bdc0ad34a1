//! The clients of this node that a flow reaches: bridges, subscribers and the consumers of queues.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use front_common::connection_registry::{Client, truncate_name};
use mainstem_core::account::Account;
use mainstem_core::{Subscription, address};

use super::graph::{Link, flow_node, node_id};
use super::observe::{MAX_LISTED, Observation, ObserveFlow};
use crate::Service;
use crate::message_ops::lossy_text;
use crate::model::messages::{FlowKind, FlowNode};
use crate::model::{Protocol, U64};

/// Time budget for counting session backlogs. Counting can be slow, so later sessions may get no lag value.
pub(super) const BACKLOG_COUNT_BUDGET: Duration = Duration::from_millis(500);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Subscriber {
    conn: u64,
    id: String,
    filter: String,
    group: Option<String>,
    delivered: u64,
}

impl Subscriber {
    fn of(subscription: &Rc<Subscription>) -> Self {
        Self {
            conn: subscription.conn().id(),
            id: subscription.id().escape_ascii().to_string(),
            filter: lossy_text(subscription.filter()),
            group: subscription.queue().map(lossy_text),
            delivered: subscription.delivered(),
        }
    }
}

pub(super) async fn observe(service: &Service, account: &Arc<Account>, request: &ObserveFlow) -> Observation {
    let mut found = Observation::default();
    for subject in &request.subjects {
        add_bridges(service, account, subject, &mut found);
        add_subscribers(service, account, subject, &mut found).await;
    }
    if !request.queues.is_empty() {
        add_queue_consumers(service, account, &request.queues, &mut found).await;
    }
    let deadline = Instant::now() + BACKLOG_COUNT_BUDGET;
    for (_, node) in &mut found.connected {
        node.node = (node.kind != FlowKind::SharedSubscription).then(|| service.node_name.clone());
        if node.kind == FlowKind::Session && Instant::now() < deadline {
            node.lag = service
                .mqtt
                .count_unacked(&account.name, &node.name)
                .await
                .map(U64);
        }
    }
    found
}

fn add_bridges(service: &Service, account: &Account, subject: &str, found: &mut Observation) {
    let Some(bridges) = service.bridges.get() else {
        return;
    };
    let mut topic = Vec::new();
    if !address::to_topic(subject.as_bytes(), &mut topic) {
        return;
    }
    for bridge in bridges.outbound(&account.name, &lossy_text(&topic)) {
        let node = FlowNode {
            kind: FlowKind::Bridge,
            protocol: Some(Protocol::Mqtt),
            detail: Some(format!(
                "{}{}",
                bridge.address,
                if bridge.is_connected { "" } else { ", disconnected" }
            )),
            total: Some(U64(bridge.sent)),
            // Use the ID of the bridge's session, so that the session supplies the lag.
            ..flow_node(FlowKind::Session, &bridge.session, &bridge.name)
        };
        found.connected.push((
            Link::new(
                &node_id(FlowKind::Subject, subject),
                Some(&format!("as {}", bridge.remote_topic)),
            ),
            node,
        ));
    }
}

async fn add_subscribers(service: &Service, account: &Account, subject: &str, found: &mut Observation) {
    let id = account.id;
    let bytes = subject.as_bytes().to_vec();
    let by_worker = service.node.query_workers(move |worker| {
        worker
            .subscribers(id, &bytes)
            .iter()
            .take(MAX_LISTED + 1)
            .map(Subscriber::of)
            .collect::<Vec<_>>()
    });
    let mut subscribers: Vec<_> = by_worker.await.into_iter().flatten().collect();
    subscribers.sort_unstable();
    let subscribers = found.truncate_with_warning(subscribers, "subscribers", subject);
    let mut clients = HashMap::new();
    for (protocol, source) in &service.connection_sources {
        let protocol = *protocol;
        let conns = subscribers.iter().map(|subscriber| subscriber.conn).collect();
        clients.extend(
            source
                .collect(&service.node, Some(conns), move |client| {
                    Some((client.id, describe(client, protocol)))
                })
                .await,
        );
    }
    for Subscriber {
        conn,
        id,
        filter,
        group,
        delivered,
    } in subscribers
    {
        // The in-process NATS clients of the HTTP gateway and of fixtures belong to no frontend, so they are not in `clients`.
        let mut node = clients
            .get(&conn)
            .cloned()
            .unwrap_or_else(|| flow_node(FlowKind::Subscriber, "", "HTTP gateway or fixture"));
        let protocol = *node.protocol.get_or_insert(Protocol::Nats);
        if protocol != Protocol::Nats && skips_dollar_subject(&filter, subject) {
            continue;
        }
        if node.kind == FlowKind::Subscriber {
            (node.id, node.total) = (
                node_id(node.kind, &format!("{}/{conn}/{id}", service.process_id)),
                Some(U64(delivered)),
            );
        }
        let mut link = Link::new(&node_id(FlowKind::Subject, subject), Some(&filter));
        if let Some(group) = group {
            let shared = shared_subscription(&group, &filter, protocol);
            found
                .connected
                .push((std::mem::replace(&mut link, Link::new(&shared.id, None)), shared));
        }
        found.connected.push((link, node));
    }
}

async fn add_queue_consumers(
    service: &Service,
    account: &Account,
    queues: &BTreeSet<String>,
    found: &mut Observation,
) {
    let mut by_queue = BTreeMap::<String, Vec<FlowNode>>::new();
    for (protocol, source) in &service.connection_sources {
        if !matches!(protocol, Protocol::Amqp | Protocol::Stomp) {
            continue;
        }
        let protocol = *protocol;
        let account = account.id;
        let queues = queues.clone();
        let process = service.process_id;
        let consumers = source.collect(&service.node, None, move |client| {
            let mut subscriptions =
                (client.principal.account().id == account).then(|| (client.subscriptions)(usize::MAX))?;
            subscriptions
                .retain(|subscription| subscription.is_queue && queues.contains(&subscription.target));
            let mut node = (!subscriptions.is_empty()).then(|| describe(client, protocol))?;
            (node.id, node.lag) = (
                node_id(node.kind, &format!("{process}/{}", client.id)),
                Some(U64(client.profile.unacknowledged as u64)),
            );
            Some((subscriptions, node))
        });
        for (subscriptions, node) in consumers.await {
            subscriptions.into_iter().for_each(|subscription| {
                by_queue
                    .entry(subscription.target)
                    .or_default()
                    .push(node.clone())
            });
        }
    }
    for (queue, consumers) in by_queue {
        for node in found.truncate_with_warning(consumers, "consumers", &queue) {
            found
                .connected
                .push((Link::new(&node_id(FlowKind::Queue, &queue), None), node));
        }
    }
}

/// Builds a client's flow node. Only an MQTT session gets its final ID here.
fn describe(client: &Client<'_>, protocol: Protocol) -> FlowNode {
    let address = client.peer.to_string();
    let node = match (protocol, client.profile.name) {
        (Protocol::Mqtt, client_id) => flow_node(FlowKind::Session, client_id, client_id),
        (_, "") => flow_node(FlowKind::Subscriber, "", &address),
        (_, name) => flow_node(FlowKind::Subscriber, "", truncate_name(name)),
    };
    FlowNode {
        protocol: Some(protocol),
        detail: client.principal.user().map(|user| format!("user {user}")),
        total: Some(U64(client.traffic.out_msgs)),
        ..node
    }
}

/// A NATS queue group, or a shared MQTT subscription.
pub(super) fn shared_subscription(group: &str, filter: &str, protocol: Protocol) -> FlowNode {
    FlowNode {
        protocol: Some(protocol),
        ..flow_node(FlowKind::SharedSubscription, &format!("{group} {filter}"), group)
    }
}

/// Whether `filter` skips `subject` outside NATS, where a leading wildcard does not match a `$` subject.
pub(super) fn skips_dollar_subject(filter: &str, subject: &str) -> bool {
    subject.starts_with('$') && !filter.starts_with('$')
}
