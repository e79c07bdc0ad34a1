//! Schemas keep their IDs, and are enforced by every node, during a rolling upgrade.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::http::Client;
use mainstem_tests::kafka::start_cluster_binary;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use serde_json::{Value, json};

use crate::upgrade::exercise_during_upgrade;

/// Registers a JSON Schema for dates that is unique to `topic`, and returns its ID.
fn register(node: &Server, topic: &str) -> Result<Value> {
    let path = format!("/subjects/{topic}-value/versions");
    let schema = json!({"title": topic, "type": "string", "format": "date"});
    let body = json!({"schemaType": "JSON", "schema": schema.to_string()});
    let api = Client::for_api(node, "registry")?;
    retry(WAIT_TIMEOUT, || {
        Ok(api.json("POST", &path, &body)?.ok()?["id"].take())
    })
}

fn accepts(node: &Server, topic: &str, id: &Value, value: &str) -> Result<bool> {
    let body = json!({"value_schema_id": id, "records": [{"value": value}]});
    let api = Client::for_api(node, "rest")?
        .with_header("content-type", "application/vnd.kafka.jsonschema.v2+json");
    retry(WAIT_TIMEOUT, || {
        let response = api.send("POST", &format!("/topics/{topic}"), body.to_string().as_bytes())?;
        ensure!([200, 400].contains(&response.status), "{}", response.text());
        Ok(response.status == 200)
    })
}

#[test]
#[ignore = "needs an older binary: make upgrade"]
fn schemas_survive_a_rolling_upgrade() -> Result<()> {
    let mut nodes = start_cluster_binary(&binaries::previous()?.canonicalize()?)?;
    let mut ids = BTreeMap::new();
    exercise_during_upgrade(&mut nodes, |nodes| {
        let topic = format!("t{}", ids.len());
        let id = register(&nodes[0], &topic)?;
        ids.insert(topic, id);
        for node in nodes {
            for (topic, id) in &ids {
                ensure!(register(node, topic)? == *id, "{topic} has another ID");
                ensure!(accepts(node, topic, id, "2020-01-31")?);
                ensure!(!accepts(node, topic, id, "next week")?);
            }
        }
        Ok(())
    })
}
