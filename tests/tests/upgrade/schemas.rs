//! Schemas that an older build stored stay usable under the rules that they were stored with.

use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::http::Client;
use mainstem_tests::kafka::{start, start_cluster_binary};
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use serde_json::{Value, json};

/// Types, texts and query strings.
const OLD_SCHEMAS: [(&str, &str, &str); 5] = [
    ("JSON", r#"{"type":"string","format":"date"}"#, ""),
    ("JSON", r#"{"type":"string","pattern":"^(ab"}"#, ""),
    ("JSON", r#"{"maximum":25000000000000000001}"#, ""),
    ("JSON", r#"{"minimum":25000000000000000001}"#, "?normalize=true"),
    (
        "AVRO",
        r#"{"type":"record","name":"R","fields":[{"name":"a","type":"int","default":null}]}"#,
        "",
    ),
];

fn register(node: &Server, topic: &str, (kind, text, query): (&str, &str, &str)) -> Result<Value> {
    let path = format!("/subjects/{topic}-value/versions{query}");
    let body = json!({"schemaType": kind, "schema": text});
    let api = Client::for_api(node, "registry")?;
    retry(WAIT_TIMEOUT, || {
        Ok(api.json("POST", &path, &body)?.ok()?["id"].take())
    })
}

fn register_old(node: &Server) -> Result<Vec<Value>> {
    let schemas = OLD_SCHEMAS.into_iter().enumerate();
    schemas
        .map(|(at, schema)| register(node, &format!("old{at}"), schema))
        .collect()
}

fn takes_any_text(node: &Server, topic: &str, id: &Value) -> Result<bool> {
    let body = json!({"value_schema_id": id, "records": [{"value": "next week"}]});
    let api = Client::for_api(node, "rest")?
        .with_header("content-type", "application/vnd.kafka.jsonschema.v2+json");
    retry(WAIT_TIMEOUT, || {
        let response = api.send("POST", &format!("/topics/{topic}"), body.to_string().as_bytes())?;
        ensure!([200, 400].contains(&response.status), "{}", response.text());
        Ok(response.status == 200)
    })
}

#[test]
#[ignore = "needs a binary of format 5: make upgrade FROM=fc8c57df"]
fn formats_are_checked_only_for_schemas_registered_after_the_upgrade() -> Result<()> {
    let new = binaries::broker()?.canonicalize()?;
    let mut nodes = start_cluster_binary(&binaries::previous()?.canonicalize()?)?;
    let ids = register_old(&nodes[0])?;
    let mut during = Value::Null;
    for upgraded in 0..nodes.len() {
        if upgraded == 2 {
            during = register(&nodes[0], "during", ("JSON", r#"{"format":"time"}"#, ""))?;
        }
        nodes[upgraded].set_program(&new);
        nodes[upgraded].restart(Signal::TERM)?;
        ensure!(register_old(&nodes[upgraded])? == ids);
    }
    retry(WAIT_TIMEOUT, || {
        ensure!(
            nodes
                .iter()
                .any(|node| node.log().contains("format version 7 is now in use"))
        );
        Ok(())
    })?;
    let after = register(&nodes[0], "after", ("JSON", r#"{"format":"date-time"}"#, ""))?;
    ensure!(register(&nodes[0], "again", OLD_SCHEMAS[0])? == ids[0]);
    for node in &nodes {
        ensure!(takes_any_text(node, "old0", &ids[0])? && takes_any_text(node, "again", &ids[0])?);
        ensure!(takes_any_text(node, "during", &during)?);
        ensure!(!takes_any_text(node, "after", &after)?);
    }
    Ok(())
}

#[test]
#[ignore = "needs a binary of format 5: make upgrade FROM=fc8c57df"]
fn migration_from_an_older_build_accepts_a_config_without_a_level() -> Result<()> {
    let old = start_cluster_binary(&binaries::previous()?.canonicalize()?)?;
    let new = start("")?;
    register(&old[0], "a", OLD_SCHEMAS[0])?;
    Client::for_api(&old[0], "registry")?
        .json("PUT", "/config/a-value", &json!({"normalize": true}))?
        .ok()?;
    let output = Command::new(binaries::broker()?)
        .args(["migrate", "registry", "--timeout", "30s"])
        .arg(format!("http://{}", old[0].address("registry")?))
        .arg(format!("--to=http://{}", new.address("registry")?))
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}
