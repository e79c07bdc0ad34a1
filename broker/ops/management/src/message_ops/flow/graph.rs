//! Builds the flow graph, without duplicate nodes or edges.

use std::collections::{BTreeSet, HashMap, HashSet};

use serde::{Deserialize, Serialize};

use crate::model::messages::{Flow, FlowEdge, FlowKind, FlowNode};

const MAX_NODES: usize = 2000;

/// The edge that leads to a node. The entry point has the default value, without a parent.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Link {
    parent: Option<String>,
    label: Option<String>,
}

impl Link {
    pub(super) fn new(parent: &str, label: Option<&str>) -> Self {
        Self {
            parent: Some(parent.to_owned()),
            label: label.map(str::to_owned),
        }
    }
}

/// Creates a node whose ID is derived from `kind` and `key`. `key` must be unique among the nodes of that kind.
pub(super) fn flow_node(kind: FlowKind, key: &str, name: &str) -> FlowNode {
    FlowNode {
        id: node_id(kind, key),
        kind,
        name: name.to_owned(),
        ..FlowNode::default()
    }
}

pub(super) fn node_id(kind: FlowKind, key: &str) -> String {
    format!("{kind:?}:{key}")
}

#[derive(Default)]
pub(super) struct Graph {
    flow: Flow,
    indexes: HashMap<String, usize>,
    edges: HashSet<(usize, usize)>,
    warnings: BTreeSet<String>,
}

impl Graph {
    /// Adds a node and its edge. Returns the node's ID, or `None` if the graph is full or lacks the parent. Adding a node again
    /// only fills in missing counters.
    pub(super) fn add(&mut self, link: Link, node: FlowNode) -> Option<String> {
        let id = node.id.clone();
        let count = self.flow.nodes.len();
        let parent = match &link.parent {
            Some(parent) => Some(*self.indexes.get(parent)?),
            None => None,
        };
        if let Some(known) = self.node(&id) {
            (known.total, known.lag) = (known.total.or(node.total), known.lag.or(node.lag));
        } else if count < MAX_NODES {
            let depth = parent.map_or(0, |parent| self.flow.nodes[parent].depth + 1);
            self.flow.nodes.push(FlowNode { depth, ..node });
        } else {
            self.warn(format!(
                "only the first {MAX_NODES} destinations and consumers are shown"
            ));
            return None;
        }
        let index = *self.indexes.entry(id.clone()).or_insert(count);
        if let Some((parent, from)) = parent.zip(link.parent)
            && self.edges.insert((parent, index))
        {
            self.flow.edges.push(FlowEdge {
                from,
                to: id.clone(),
                label: link.label,
            });
        }
        Some(id)
    }

    pub(super) fn node(&mut self, id: &str) -> Option<&mut FlowNode> {
        self.flow.nodes.get_mut(*self.indexes.get(id)?)
    }

    pub(super) fn warn(&mut self, warning: String) {
        self.warnings.insert(warning);
    }

    pub(super) fn finish(mut self) -> Flow {
        self.flow
            .nodes
            .sort_by(|one, other| (one.depth, &one.id).cmp(&(other.depth, &other.id)));
        Flow {
            warnings: self.warnings.into_iter().collect(),
            ..self.flow
        }
    }
}
