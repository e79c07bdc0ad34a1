//! `mainstem bridge`.

pub(crate) mod convert;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::{Server, print};

impl Server {
    pub(super) async fn list_bridges(&self) -> Result<()> {
        let responses = self.request_all_nodes("$SYS.REQ.SERVER.PING.BRIDGEZ").await;
        let responses = responses.context("/bridgez on the monitoring port shows bridges as well")?;
        let bridges = merge_bridges(&responses);
        if self.as_json {
            print::json(&json!(bridges))
        } else {
            print_bridges(&bridges)
        }
    }
}

/// Merges the nodes' responses into one entry per bridge, preferring the node that runs it.
fn merge_bridges(responses: &[Value]) -> Vec<Value> {
    let mut known: BTreeMap<String, Value> = BTreeMap::new();
    for response in responses {
        for bridge in response["data"]["bridges"].as_array().into_iter().flatten() {
            let mut bridge = bridge.clone();
            let runs_here = bridge["state"] != "elsewhere";
            bridge["node"] = if runs_here {
                response["server"]["name"].clone()
            } else {
                Value::Null
            };
            let name = print::text(&bridge["name"]);
            if runs_here || !known.contains_key(&name) {
                known.insert(name, bridge);
            }
        }
    }
    known.into_values().collect()
}

/// Returns the bridge's connection error or, if there is none, its stalled directions and refused filters.
fn problems(bridge: &Value) -> String {
    let stalled = ["in", "out"]
        .into_iter()
        .filter(|direction| bridge[direction]["stalled"] == true);
    let refused = bridge["refused_filters"].as_array().into_iter().flatten();
    let problems: Vec<_> = stalled
        .map(|direction| format!("{direction}: the receiver is full"))
        .chain(refused.map(|refusal| format!("filter {} refused", refusal["filter"])))
        .collect();
    if bridge["error"].is_null() && !problems.is_empty() {
        problems.join("; ")
    } else {
        print::text(&bridge["error"])
    }
}

fn print_bridges(bridges: &[Value]) -> Result<()> {
    let undeliverable = |counts: &Value| counts["undeliverable"].as_u64().unwrap_or_default();
    let row = |bridge: &Value| {
        vec![
            print::text(&bridge["name"]),
            print::text(&bridge["address"]),
            print::text(&bridge["state"]).replace('_', " "),
            print::text(&bridge["node"]),
            print::text(&bridge["waiting"]),
            print::text(&bridge["in"]["messages"]),
            print::text(&bridge["out"]["messages"]),
            (undeliverable(&bridge["in"]) + undeliverable(&bridge["out"])).to_string(),
            problems(bridge),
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
    print::table(
        &mut std::io::stdout().lock(),
        &titles,
        bridges.iter().map(row).collect(),
    )
}

#[cfg(test)]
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
        let bridges = merge_bridges(&responses);
        assert_eq!(bridges.len(), 1);
        assert_eq!(bridges[0]["node"], "n2");
        assert!(merge_bridges(&responses[..1])[0]["node"].is_null());
    }
}
