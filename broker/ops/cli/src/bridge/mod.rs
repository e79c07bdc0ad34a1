//! `mainstem bridge`.

pub(crate) mod convert;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::{Server, print};

impl Server {
    pub(super) async fn list_bridges(&self) -> Result<()> {
        let answers = self.ask_all("$SYS.REQ.SERVER.PING.BRIDGEZ").await;
        let answers = answers.context("/bridgez on the monitoring port shows bridges as well")?;
        let bridges = gather(&answers);
        match self.as_json {
            true => print::json(&json!(bridges)),
            false => show(&bridges),
        }
    }
}

/// Merges the nodes' responses into one entry per bridge, preferring the node that runs it.
fn gather(answers: &[Value]) -> Vec<Value> {
    let mut known: BTreeMap<String, Value> = BTreeMap::new();
    for answer in answers {
        for bridge in answer["data"]["bridges"].as_array().into_iter().flatten() {
            let mut bridge = bridge.clone();
            let runs = bridge["state"] != "elsewhere";
            bridge["node"] = match runs {
                true => answer["server"]["name"].clone(),
                false => Value::Null,
            };
            let name = print::text(&bridge["name"]);
            if runs || !known.contains_key(&name) {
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
        .filter(|way| bridge[way]["stalled"] == true);
    let refused = bridge["refused_filters"].as_array().into_iter().flatten();
    let problems: Vec<_> = stalled
        .map(|way| format!("{way}: the receiver is full"))
        .chain(refused.map(|refusal| format!("filter {} refused", refusal["filter"])))
        .collect();
    match bridge["error"].is_null() && !problems.is_empty() {
        true => problems.join("; "),
        false => print::text(&bridge["error"]),
    }
}

fn show(bridges: &[Value]) -> Result<()> {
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
    fn the_node_that_runs_a_bridge_counts() {
        let answer = |node, state| {
            let bridge = json!({"name": "b", "state": state});
            json!({"server": {"name": node}, "data": {"bridges": [bridge]}})
        };
        let answers = [
            answer("n1", "elsewhere"),
            answer("n2", "connected"),
            answer("n3", "elsewhere"),
        ];
        let bridges = gather(&answers);
        assert_eq!(bridges.len(), 1);
        assert_eq!(bridges[0]["node"], "n2");
        assert!(gather(&answers[..1])[0]["node"].is_null());
    }
}
