//! The flow view: everything that a message would reach. Nothing is published.
//!
//! [`trace`] follows this node's routing tables to the durable destinations. Then each node [reports](observe) the consumers and
//! counters that only it knows.

mod clients;
mod graph;
mod observe;
mod sharing;
mod trace;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures_util::future::join_all;
use mainstem_auth::Actor;
use mainstem_core::reserved;
use mainstem_streams::command::StreamId;
use mainstem_topics::records::backlog::{Backlog, Position};

use self::graph::{Graph, Link, flow_node};
pub(crate) use self::observe::ObserveFlow;
use self::observe::{GroupOffsets, Observation, StreamCounters};
use self::trace::Trace;
use super::model::{Flow, FlowKind, FlowNode, FlowQuery};
use crate::model::{Protocol, U64};
use crate::{Result, Service};

impl Service {
    /// Builds the flow graph for a message. The graph stops at subjects, queues and topics that the actor may not read.
    pub async fn flow(&self, actor: &Actor, query: &FlowQuery) -> Result<Flow> {
        let store = self.store()?;
        let mut cluster = self.cluster_query()?;
        let Trace {
            mut graph,
            request,
            partitions,
            copies,
            ..
        } = Trace::run(self, &store, actor, query).await?;
        let statuses: Vec<_> = copies
            .iter()
            .map(|copy| {
                store
                    .sources
                    .status(&request.account, copy.stream.name(), &copy.source)
            })
            .collect();
        let time_ms = store.streams.wall_ns() / 1_000_000;
        let (observations, statuses) = tokio::join!(cluster.call_all(&request), join_all(statuses));

        if observations
            .iter()
            .all(|observation| observation.is_not_coordinator)
            && store
                .streams
                .find(&request.account, reserved::KAFKA_OFFSETS)
                .is_ok()
        {
            graph.warn("consumer groups are missing, because their coordinator is unavailable".to_owned());
        }
        let mut all = Observation::default();
        observations
            .into_iter()
            .for_each(|observation| all.extend(observation));
        all.groups
            .retain(|found| actor.principal().may_use_group(&found.group));
        let mut positions = BTreeSet::new();
        for group in &all.groups {
            positions.extend(group_positions(&partitions, group).flatten());
        }
        let backlogs = cluster.backlogs(&store, positions).await;
        add_observations(&mut graph, &partitions, all, &backlogs);
        for (copy, status) in copies.iter().zip(statuses) {
            let Some(node) = request
                .streams
                .get(&copy.stream.id().0)
                .and_then(|site| graph.node(&site.node))
            else {
                continue;
            };
            if status.inactive_ns.is_some() {
                node.lag.get_or_insert_default().0 += status.lag;
            }
            if !status.description.is_empty() {
                graph.warn(format!(
                    "{:?} is not copying {:?}: {}",
                    copy.stream.name(),
                    copy.source.name,
                    status.description
                ));
            }
        }
        for node in cluster.missing {
            graph.warn(format!(
                "node {node:?} did not answer, so its clients and counters are missing"
            ));
        }
        Ok(Flow {
            time_ms,
            ..graph.finish()
        })
    }
}

/// A group's position in each of its partitions; `None` for a partition that the trace did not find.
fn group_positions(
    partitions: &HashMap<String, Vec<u64>>,
    group: &GroupOffsets,
) -> impl Iterator<Item = Option<Position>> {
    let streams = partitions.get(&group.parent);
    let offsets = group.offsets.iter();
    offsets.map(move |&(partition, offset)| Some((StreamId(*streams?.get(partition)?), offset)))
}

/// Merges the nodes' observations into the graph. `partitions` maps each durable destination to its stream IDs.
fn add_observations(
    graph: &mut Graph,
    partitions: &HashMap<String, Vec<u64>>,
    all: Observation,
    backlogs: &BTreeMap<Position, Backlog>,
) {
    for (id, streams) in partitions {
        // Report totals only if every partition was measured: a partial sum would show up as a jump in the rate.
        let measures: Option<Vec<&StreamCounters>> =
            streams.iter().map(|stream| all.measures.get(stream)).collect();
        let (Some(node), Some(measures)) = (graph.node(id), measures) else {
            continue;
        };
        node.total = Some(U64(measures.iter().map(|measure| measure.total).sum()));
        node.stored = Some(U64(measures.iter().map(|measure| measure.stored).sum()));
        if let [only] = measures[..] {
            (node.node, node.lag) = (Some(only.leader.clone()), only.lag.map(U64));
        }
    }
    for (id, total) in all.exchanges {
        if let Some(node) = graph.node(&id) {
            node.total.get_or_insert_default().0 += total;
        }
    }
    for found in all.groups {
        let lag: Option<u64> = group_positions(partitions, &found)
            .map(|position| Some(backlogs.get(&position?)?.records))
            .sum();
        let GroupOffsets {
            parent,
            group,
            detail,
            offsets,
            share,
        } = found;
        let mut node = FlowNode {
            protocol: Some(Protocol::Kafka),
            detail: Some(detail),
            total: offsets
                .iter()
                .map(|(_, offset)| *offset)
                .reduce(u64::saturating_add)
                .map(U64),
            lag: if offsets.is_empty() { None } else { lag.map(U64) },
            ..flow_node(FlowKind::Group, &format!("{parent}/{group}"), &group)
        };
        if let Some(share) = share {
            node.total = Some(U64(share.finished));
            node.lag = Some(U64(share.lag));
        }
        graph.add(Link::new(&parent, None), node);
    }
    for (link, node) in all.connected.into_iter().chain(all.stored) {
        graph.add(link, node);
    }
    all.warnings.into_iter().for_each(|warning| graph.warn(warning));
}
