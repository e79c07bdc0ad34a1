//! `mainstem bridge`.

pub(crate) mod convert;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::monitoring::Report;
use super::response::WithJson;
use super::{Server, print};
use crate::output;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Bridgez {
    bridges: Vec<WithJson<Bridge>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Bridge {
    name: String,
    address: String,
    state: String,
    error: Option<String>,
    /// `None` if the node cannot count the unacknowledged messages at present.
    waiting: Option<u64>,
    #[serde(rename = "in")]
    inward: Flow,
    #[serde(rename = "out")]
    outward: Flow,
    refused_filters: Vec<RefusedFilter>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Flow {
    messages: u64,
    undeliverable: u64,
    stalled: bool,
}

#[derive(Deserialize)]
struct RefusedFilter {
    filter: String,
}

/// A bridge, and the node that runs it.
#[derive(Serialize)]
struct Placed {
    #[serde(flatten)]
    bridge: WithJson<Bridge>,
    node: Option<String>,
}

impl Server {
    pub(super) async fn list_bridges(&self) -> Result<()> {
        let responses = self.request_all_nodes("$SYS.REQ.SERVER.PING.BRIDGEZ").await;
        let responses = responses.context("/bridgez on the monitoring port shows bridges as well")?;
        let bridges = merge_bridges(responses);
        if self.as_json {
            print::json(&json!(bridges))
        } else {
            print_bridges(&bridges)
        }
    }
}

/// Merges the nodes' responses into one entry per bridge, preferring the node that runs it.
fn merge_bridges(responses: Vec<Report<Bridgez>>) -> Vec<Placed> {
    let mut known = BTreeMap::new();
    for Report { server, data, .. } in responses {
        for bridge in data.bridges {
            let node = (bridge.state != "elsewhere").then(|| server.name.clone());
            if node.is_some() || !known.contains_key(&bridge.name) {
                known.insert(bridge.name.clone(), Placed { bridge, node });
            }
        }
    }
    known.into_values().collect()
}

/// Returns the bridge's connection error or, if there is none, its stalled directions and refused filters.
fn problems(bridge: &Bridge) -> Option<String> {
    let stalled = [("in", &bridge.inward), ("out", &bridge.outward)]
        .into_iter()
        .filter(|(_, flow)| flow.stalled)
        .map(|(direction, _)| format!("{direction}: the receiver is full"));
    let refused = bridge.refused_filters.iter();
    let refused = refused.map(|refusal| format!("filter {} refused", json!(refusal.filter)));
    let problems: Vec<_> = stalled.chain(refused).collect();
    let problems = (!problems.is_empty()).then(|| problems.join("; "));
    bridge.error.clone().or(problems)
}

fn print_bridges(bridges: &[Placed]) -> Result<()> {
    let or_dash = |cell: Option<String>| cell.unwrap_or_else(|| "-".to_owned());
    let row = |Placed { bridge, node }: &Placed| {
        vec![
            bridge.name.clone(),
            bridge.address.clone(),
            bridge.state.replace('_', " "),
            or_dash(node.clone()),
            or_dash(bridge.waiting.map(|count| count.to_string())),
            bridge.inward.messages.to_string(),
            bridge.outward.messages.to_string(),
            (bridge.inward.undeliverable + bridge.outward.undeliverable).to_string(),
            or_dash(problems(bridge)),
        ]
    };
    let titles = [
        "NAME",
        "PEER",
        "STATE",
        "NODE",
        "WAITING",
        "IN",
        "OUT",
        "UNDELIVERABLE",
        "ERROR",
    ];
    print::table(&mut output::stdout(), &titles, bridges.iter().map(row).collect())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn status_comes_from_the_node_that_runs_the_bridge() {
        let response = |node, state| {
            let bridge = json!({"name": "b", "state": state});
            json!({"server": {"name": node}, "data": {"bridges": [bridge]}})
        };
        let responses = [
            response("n1", "elsewhere"),
            response("n2", "connected"),
            response("n3", "elsewhere"),
        ];
        let merge = |count: usize| {
            json!(merge_bridges(
                Vec::deserialize(json!(responses[..count])).unwrap()
            ))
        };
        assert_eq!(
            merge(3),
            json!([{"name": "b", "state": "connected", "node": "n2"}])
        );
        assert_eq!(
            merge(1),
            json!([{"name": "b", "state": "elsewhere", "node": null}])
        );
    }
}
