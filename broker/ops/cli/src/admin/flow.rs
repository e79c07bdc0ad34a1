//! The `mainstem flow` command, which prints the routes that messages take as a tree.

use std::collections::{HashMap, HashSet};
use std::io::Write as _;

use anyhow::Result;
use clap::Args;
use mainstem_admin_api::messages::{AddressKind, Flow as Graph, FlowNode, FlowQuery, Sharing, SharingEntry};
use mainstem_admin_api::verbs::admin::ListSharing;
use serde_json::Value;

use super::{Api, table, warn};
use crate::amqp::args::{AccountArgs, typed_header};
use crate::response::{name_of, named};
use crate::{Server, errln, escape, output};

#[derive(Debug, Args)]
pub struct Flow {
    /// What the message is published to; `mqtt` is an MQTT topic, and `topic` a Kafka topic. Without it, lists the
    /// account's mappings, exports and imports
    #[arg(value_parser = ["subject", "mqtt", "topic", "queue", "exchange"], requires = "name")]
    kind: Option<String>,
    /// Its name, without wildcards
    name: Option<String>,
    /// A Kafka record's key, or an exchange's routing key
    #[arg(long, short, value_name = "key")]
    key: Option<String>,
    /// A header, for a headers exchange; may be repeated
    #[arg(long = "header", short = 'H', value_name = "name=value", value_parser = typed_header)]
    headers: Vec<(String, Value)>,
    #[command(flatten)]
    pub target: AccountArgs,
}

fn print_sharing(sharing: &Sharing) -> Result<()> {
    let row = |entry: &SharingEntry| {
        let privacy = if entry.is_private { "private " } else { "" };
        vec![
            entry.subject.clone(),
            format!("{privacy}{}", name_of(&entry.kind).replace('_', " ")),
            entry.accounts.as_deref().unwrap_or_default().join(", "),
            entry.targets.join(", "),
            entry
                .inactive
                .as_ref()
                .map_or_else(|| "active".to_owned(), |reason| format!("inactive: {reason}")),
        ]
    };
    if sharing.omitted > 0 {
        warn(&format!("{} more entries are not shown", sharing.omitted));
    }
    table(
        &["SUBJECT", "KIND", "ACCOUNTS", "TARGETS", "STATE"],
        sharing.items.iter().map(row),
    )
}

impl Server {
    pub(crate) async fn flow(&self, args: Flow) -> Result<()> {
        let api = Api {
            server: self,
            account: args.target.account,
        };
        let (Some(kind), Some(name)) = (args.kind, args.name) else {
            return api.show(&ListSharing {}, print_sharing).await.map(drop);
        };
        let verb = FlowQuery {
            kind: named(&kind)?,
            name,
            key: args.key,
            headers: Some(Value::from_iter(args.headers).to_string()),
        };
        let print = |graph: &Graph| Ok(output::stdout().write_all(tree(graph).as_bytes())?);
        let graph = api.show(&verb, print).await?;
        graph.warnings.iter().for_each(|warning| warn(warning));
        if verb.kind == AddressKind::Topic && verb.key.is_none() && !graph.warnings.is_empty() {
            errln!("note: this is the flow of a record without a key; --key shows that of a record with one");
        }
        if graph.edges.is_empty() {
            errln!("the message goes no further");
        }
        Ok(())
    }
}

/// Draws the graph from its entry point. A node that is reached again is not expanded again, so a cycle ends.
fn tree(graph: &Graph) -> String {
    let indexes: HashMap<&str, usize> = graph.nodes.iter().map(|node| &*node.id).zip(0..).collect();
    let mut children = vec![Vec::new(); graph.nodes.len()];
    for edge in &graph.edges {
        if let Some((&from, &to)) = indexes.get(&*edge.from).zip(indexes.get(&*edge.to)) {
            children[from].push((to, edge.label.as_deref()));
        }
    }
    let mut tree = String::new();
    let mut expanded = HashSet::new();
    // Each stack entry has a graph node, its edge's label, the prefix of its own line, and the prefix of
    // its children's lines.
    let mut pending = Vec::from_iter(
        graph
            .nodes
            .first()
            .map(|_| (0, None, String::new(), String::new())),
    );
    while let Some((index, label, branch, indent)) = pending.pop() {
        let is_new = expanded.insert(index);
        tree += &format!(
            "{branch}{}\n",
            escape::text(&line(&graph.nodes[index], label, is_new))
        );
        let mut below = std::mem::take(&mut children[index]);
        below.sort_unstable();
        for (from_last, (child, label)) in below.into_iter().rev().enumerate() {
            let (branch, line) = if from_last == 0 {
                ("└─ ", "   ")
            } else {
                ("├─ ", "│  ")
            };
            pending.push((
                child,
                label,
                format!("{indent}{branch}"),
                format!("{indent}{line}"),
            ));
        }
    }
    tree
}

fn line(node: &FlowNode, label: Option<&str>, is_new: bool) -> String {
    let mut facts = Vec::new();
    facts.extend(
        label
            .filter(|label| !label.is_empty())
            .map(|label| format!("via {label}")),
    );
    if is_new {
        facts.extend(node.protocol.iter().map(name_of).chain(node.detail.clone()));
        facts.extend(node.inactive.as_ref().map(|reason| format!("inactive: {reason}")));
        facts.extend(node.stored.as_ref().map(|count| format!("{count} stored")));
        facts.extend(node.lag.as_ref().map(|count| format!("lag {count}")));
    } else {
        facts.push("see above".to_owned());
    }
    let line = format!("{} {}", name_of(&node.kind).replace('_', " "), node.name);
    if facts.is_empty() {
        line
    } else {
        format!("{line} ({})", facts.join(", "))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cycle_is_drawn_once_and_names_are_escaped() {
        let node = |id: &str| json!({"id": id, "depth": 0, "kind": "exchange", "name": id});
        let edge = |from: &str, to: &str| json!({"from": from, "to": to});
        let graph = json!({
            "nodes": [node("a"), node("b"), {"id": "q", "depth": 1, "kind": "queue", "name": "q\n", "lag": "2"}],
            "edges": [{"from": "a", "to": "q", "label": "#"}, edge("a", "b"), edge("b", "a")],
            "warnings": [],
            "time_ms": 0,
        });
        assert_eq!(
            tree(&serde_json::from_value(graph).unwrap()),
            "exchange a\n├─ exchange b\n│  └─ exchange a (see above)\n└─ queue q\\n (via #, lag 2)\n"
        );
    }
}
