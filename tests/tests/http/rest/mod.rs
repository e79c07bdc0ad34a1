//! The Kafka REST proxy.

mod consumers;
mod errors;
mod json_schema;
mod v3;

use anyhow::{Context, Result, ensure};
use mainstem_tests::http::Client;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{clients, kafka, watch};
use serde_json::{Value, json};

/// Waits for the nodes to be ready and returns three clients, on different nodes if there are several.
fn connect(nodes: &[Server]) -> Result<[Client; 3]> {
    let client = |index: usize| {
        let node = &nodes[index % nodes.len()];
        retry(WAIT_TIMEOUT, || {
            watch::get_text(node, "/readyz").and_then(|_| watch::get_text(node, "/healthz"))
        })?;
        Client::for_api(node, "rest")
    };
    Ok([client(0)?, client(1)?, client(2)?])
}

fn with_embedded_format(client: &Client, format: &str) -> Client {
    client.with_header("content-type", &format!("application/vnd.kafka.{format}.v2+json"))
}

fn path_of(url: &Value) -> Result<String> {
    Ok(format!(
        "/{}",
        url.as_str()
            .and_then(|url| url.splitn(4, '/').nth(3))
            .context("no URL")?
    ))
}

fn cluster_path(client: &Client) -> Result<String> {
    path_of(&client.get("/v3/clusters")?.ok()?["data"][0]["metadata"]["self"])
}

fn field_values(rows: &Value, name: &str) -> Vec<Value> {
    rows.as_array()
        .into_iter()
        .flatten()
        .map(|row| row[name].clone())
        .collect()
}

/// Creates a topic and returns its v3 API path.
pub fn create_topic(client: &Client, name: &str, partitions: u32) -> Result<String> {
    let created = client.json(
        "POST",
        &format!("{}/topics", cluster_path(client)?),
        &json!({"topic_name": name, "partitions_count": partitions}),
    )?;
    path_of(&created.ok()?["metadata"]["self"])
}

pub fn produce(client: &Client, topic: &str, values: &[Value]) -> Result<()> {
    let records: Value = values.iter().map(|value| json!({"value": value})).collect();
    let response = with_embedded_format(client, "json")
        .json("POST", &format!("/topics/{topic}"), &json!({"records": records}))?
        .ok()?;
    ensure!(
        field_values(&response["offsets"], "offset")
            .iter()
            .all(Value::is_u64),
        "{response}"
    );
    Ok(())
}

/// Creates a consumer instance and returns its path. Unless `settings` override it, the instance reads JSON from the earliest
/// offset.
fn create_instance(client: &Client, group: &str, mut settings: Value) -> Result<String> {
    for (name, value) in [("format", "json"), ("auto.offset.reset", "earliest")] {
        settings
            .as_object_mut()
            .context("no object")?
            .entry(name)
            .or_insert(value.into());
    }
    path_of(
        &client
            .json("POST", &format!("/consumers/{group}"), &settings)?
            .ok()?["base_uri"],
    )
}

pub fn create_subscribed_instance(
    client: &Client,
    group: &str,
    topic: &str,
    settings: Value,
) -> Result<String> {
    let instance = create_instance(client, group, settings)?;
    client
        .json(
            "POST",
            &format!("{instance}/subscription"),
            &json!({"topics": [topic]}),
        )?
        .ok()?;
    Ok(instance)
}

/// Polls once and returns the record values.
fn poll(client: &Client, instance: &str) -> Result<Vec<Value>> {
    Ok(field_values(
        &client.get(&format!("{instance}/records?timeout=30000"))?.ok()?,
        "value",
    ))
}

#[test]
fn each_request_may_go_to_another_node() -> Result<()> {
    kafka::on_standalone_and_cluster(|nodes| {
        let clients = connect(nodes)?;
        check_embedded_formats(&clients)?;
        consumers::check_offsets_and_seeks(&clients)?;
        v3::check_v3_resources(&clients)
    })
}

fn check_embedded_formats([a, b, c]: &[Client; 3]) -> Result<()> {
    let avro = r#"{"type":"record","name":"R","fields":[{"name":"u","type":["null","bytes"]}]}"#;
    for (format, schema, values) in [
        ("binary", None, json!(["AP8=", "", null])),
        ("json", None, json!([0, false, {}, "", [1.5, {"a": null}], null])),
        (
            "avro",
            Some(avro),
            json!([{"u": {"bytes": "\u{0}\u{ff}"}}, {"u": null}, null]),
        ),
        (
            "jsonschema",
            Some(r#"{"type":"object","required":["n"]}"#),
            json!([{"n": 1}]),
        ),
        (
            "protobuf",
            Some(r#"syntax = "proto3"; message M { string s = 1; }"#),
            json!([{"s": "é"}]),
        ),
    ] {
        let values = values.as_array().context("no array")?;
        let path = format!("/topics/{format}");
        let records: Value = values
            .iter()
            .map(|value| json!({"key": value, "value": value}))
            .collect();
        let first = with_embedded_format(a, format)
            .json(
                "POST",
                &path,
                &json!({"records": records, "key_schema": schema, "value_schema": schema}),
            )?
            .ok()?;
        let by_id = json!({"records": records, "key_schema_id": first["key_schema_id"], "value_schema_id": first["value_schema_id"]});
        with_embedded_format(b, format)
            .json("POST", &format!("{path}/partitions/0"), &by_id)?
            .ok()?;
        let instance = create_subscribed_instance(b, format, format, json!({"format": format}))?;
        let records = c.get(&format!("{instance}/records?timeout=30000"))?.ok()?;
        for part in ["key", "value"] {
            assert_eq!(
                field_values(&records, part),
                [&values[..], values].concat(),
                "{format}: {first}"
            );
        }
        a.send("DELETE", &instance, b"")?.ok()?;
    }
    Ok(())
}

#[test]
fn native_clients_share_groups_and_records() -> Result<()> {
    let server = kafka::start("")?;
    let addresses = [
        server.address("kafka")?,
        server.address("rest")?,
        server.address("registry")?,
    ];
    clients::Client::Python.run_checks(
        "rest_proxy",
        &addresses.map(|address| address.to_string()),
        &["groups", "records"],
    )
}
