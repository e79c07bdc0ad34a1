//! The `mainstem flow` command, which prints the routes that messages take as a tree.

use std::collections::{HashMap, HashSet};
use std::io::Write as _;

use anyhow::Result;
use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Api, table, warn};
use crate::amqp::args::{AccountArgs, typed_header};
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

#[derive(Deserialize)]
struct Graph {
    /// The nodes of the flow graph. The first node is the entry point.
    nodes: Vec<Node>,
    edges: Vec<Edge>,
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct Node {
    id: String,
    kind: String,
    name: String,
    protocol: Option<String>,
    detail: Option<String>,
    stored: Option<String>,
    lag: Option<String>,
    inactive: Option<String>,
}

#[derive(Deserialize)]
struct Edge {
    from: String,
    to: String,
    label: Option<String>,
}

#[derive(Deserialize)]
struct Sharing {
    items: Vec<SharingEntry>,
    omitted: usize,
}

#[derive(Deserialize)]
struct SharingEntry {
    kind: String,
    subject: String,
    targets: Vec<String>,
    accounts: Option<Vec<String>>,
    is_private: bool,
    inactive: Option<String>,
}

impl Sharing {
    fn print(&self) -> Result<()> {
        let row = |entry: &SharingEntry| {
            let privacy = if entry.is_private { "private " } else { "" };
            vec![
                entry.subject.clone(),
                format!("{privacy}{}", entry.kind.replace('_', " ")),
                entry.accounts.as_deref().unwrap_or_default().join(", "),
                entry.targets.join(", "),
                entry
                    .inactive
                    .as_ref()
                    .map_or_else(|| "active".to_owned(), |reason| format!("inactive: {reason}")),
            ]
        };
        if self.omitted > 0 {
            warn(&format!("{} more entries are not shown", self.omitted));
        }
        table(
            &["SUBJECT", "KIND", "ACCOUNTS", "TARGETS", "STATE"],
            self.items.iter().map(row),
        )
    }
}

impl Server {
    pub(crate) async fn flow(&self, args: Flow) -> Result<()> {
        let api = Api {
            server: self,
            account: args.target.account,
        };
        if args.kind.is_none() {
            return api.show("FLOW.LIST", &json!({}), Sharing::print).await.map(drop);
        }
        let headers = Value::from_iter(args.headers).to_string();
        let params = json!({"kind": args.kind, "name": args.name, "key": args.key, "headers": headers});
        let print = |graph: &Graph| Ok(output::stdout().write_all(graph.tree().as_bytes())?);
        let graph = api.show("FLOW.INFO", &params, print).await?;
        graph.warnings.iter().for_each(|warning| warn(warning));
        if args.kind.as_deref() == Some("topic") && args.key.is_none() && !graph.warnings.is_empty() {
            errln!("note: this is the flow of a record without a key; --key shows that of a record with one");
        }
        if graph.edges.is_empty() {
            errln!("the message goes no further");
        }
        Ok(())
    }
}

impl Graph {
    /// Draws the graph from its entry point. A node that is reached again is not expanded again, so a cycle ends.
    fn tree(&self) -> String {
        let indexes: HashMap<&str, usize> = self.nodes.iter().map(|node| &*node.id).zip(0..).collect();
        let mut children = vec![Vec::new(); self.nodes.len()];
        for edge in &self.edges {
            if let Some((&from, &to)) = indexes.get(&*edge.from).zip(indexes.get(&*edge.to)) {
                children[from].push((to, edge.label.as_deref()));
            }
        }
        let mut tree = String::new();
        let mut expanded = HashSet::new();
        // Each stack entry has a graph node, its edge's label, the prefix of its own line, and the prefix of
        // its children's lines.
        let mut pending = Vec::from_iter(
            self.nodes
                .first()
                .map(|_| (0, None, String::new(), String::new())),
        );
        while let Some((index, label, branch, indent)) = pending.pop() {
            let is_new = expanded.insert(index);
            tree += &format!(
                "{branch}{}\n",
                escape::text(&self.nodes[index].line(label, is_new))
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
}

impl Node {
    fn line(&self, label: Option<&str>, is_new: bool) -> String {
        let mut facts = Vec::new();
        facts.extend(
            label
                .filter(|label| !label.is_empty())
                .map(|label| format!("via {label}")),
        );
        if is_new {
            facts.extend(self.protocol.iter().chain(&self.detail).cloned());
            facts.extend(self.inactive.as_ref().map(|reason| format!("inactive: {reason}")));
            facts.extend(self.stored.as_ref().map(|count| format!("{count} stored")));
            facts.extend(self.lag.as_ref().map(|count| format!("lag {count}")));
        } else {
            facts.push("see above".to_owned());
        }
        let line = format!("{} {}", self.kind.replace('_', " "), self.name);
        if facts.is_empty() {
            line
        } else {
            format!("{line} ({})", facts.join(", "))
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_cycle_is_drawn_once_and_names_are_escaped() {
        let node = |id: &str| json!({"id": id, "kind": "exchange", "name": id});
        let edge = |from: &str, to: &str| json!({"from": from, "to": to});
        let graph = json!({
            "nodes": [node("a"), node("b"), {"id": "q", "kind": "queue", "name": "q\n", "lag": "2"}],
            "edges": [{"from": "a", "to": "q", "label": "#"}, edge("a", "b"), edge("b", "a")],
            "warnings": [],
        });
        assert_eq!(
            Graph::deserialize(graph).unwrap().tree(),
            "exchange a\n├─ exchange b\n│  └─ exchange a (see above)\n└─ queue q\\n (via #, lag 2)\n"
        );
    }
}
