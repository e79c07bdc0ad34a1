//! REST proxy API v3.

use anyhow::{Context, Result};
use mainstem_tests::http::Client;
use mainstem_tests::kafka;
use serde_json::{Value, json};

use super::{cluster_path, create_subscribed_instance, create_topic, field_values, path_of, poll, produce};

pub fn check_v3_resources([a, b, c]: &[Client; 3]) -> Result<()> {
    let follow = |link: &Value| c.get(&path_of(&link["related"])?)?.ok();
    let cluster = cluster_path(a)?;
    let topic = create_topic(a, "v3", 1)?;
    assert!(
        field_values(&b.get(&format!("{cluster}/topics"))?.ok()?["data"], "topic_name")
            .contains(&json!("v3"))
    );
    let grown = b.json("PATCH", &topic, &json!({"partitions_count": 2}))?.ok()?;
    let partitions = follow(&grown["partitions"])?;
    assert_eq!(field_values(&partitions["data"], "partition_id"), [0, 1]);
    assert_eq!(
        follow(&follow(&partitions["data"][0]["leader"])?["broker"])?["host"],
        "127.0.0.1"
    );

    let config = format!("{topic}/configs/retention.ms");
    a.json("PUT", &config, &json!({"value": "3600000"}))?.ok()?;
    assert_eq!(b.get(&config)?.ok()?["value"], "3600000");
    assert_eq!(
        a.json("PUT", &config, &json!({"value": "soon"}))?.json()?["error_code"],
        40002
    );
    c.send("DELETE", &config, b"")?.ok()?;
    assert_eq!(a.get(&config)?.ok()?["is_default"], true);

    produce(a, "v3/partitions/1", &[json!(1)])?;
    let instance = create_subscribed_instance(a, "lagging", "v3", json!({"name": "reader"}))?;
    assert_eq!(poll(b, &instance)?, [1]);
    c.send("POST", &format!("{instance}/offsets"), b"")?.ok()?;
    produce(a, "v3/partitions/1", &[json!(2), json!(3)])?;
    assert!(
        field_values(
            &a.get(&format!("{cluster}/consumer-groups"))?.ok()?["data"],
            "consumer_group_id"
        )
        .contains(&json!("lagging"))
    );
    let summary = follow(&b.get(&format!("{cluster}/consumer-groups/lagging"))?.ok()?["lag_summary"])?;
    assert_eq!(
        (&summary["total_lag"], &summary["max_lag_client_id"]),
        (&json!(2), &json!("reader"))
    );
    let assignments = follow(&follow(&summary["max_lag_consumer"])?["assignments"])?;
    assert_eq!(follow(&assignments["data"][1]["lag"])?["log_end_offset"], 3);

    a.send("DELETE", &topic, b"")?.ok()?;
    for path in [
        topic,
        format!("{cluster}/consumer-groups/none"),
        "/v3/clusters/none".into(),
    ] {
        assert_eq!(b.get(&path)?.status, 404, "{path}");
    }
    Ok(())
}

#[test]
fn streamed_records_are_answered_as_they_arrive() -> Result<()> {
    let server = kafka::start("")?;
    let client = Client::for_api(&server, "rest")?;
    let path = format!("{}/records", create_topic(&client, "t", 1)?);
    let mut stream = client
        .with_header("transfer-encoding", "chunked")
        .open("POST", &path, b"")?;
    stream
        .write_chunk(r#"{"timestamp":"2020-01-01T00:00:00Z","value":{"type":"STRING","data":"}"}} {"key""#)?;
    assert_eq!(stream.read_head()?.status, 200);
    for (text, pointer, expected) in [
        (" ", "/timestamp", json!("2020-01-01T00:00:00Z")),
        (r#":{"type":"BINARY","data":"?"}}"#, "/error_code", json!(400)),
        (
            r#"{"value":{"type":"AVRO","schema":"\"int\"","data":1}}"#,
            "/value/subject",
            json!("t-value"),
        ),
        (r#"{"value":{"data":2}}"#, "/value/type", json!("AVRO")),
        (
            r#"{"key":{"subject":"t-value","schema_version":1,"data":3}}"#,
            "/offset",
            json!(3),
        ),
        ("[", "/error_code", json!(400)),
    ] {
        stream.write_chunk(text)?;
        let receipt: Value = serde_json::from_slice(&stream.read_chunk()?.context("no receipt")?)?;
        assert_eq!(receipt.pointer(pointer), Some(&expected), "{text}: {receipt}");
    }
    assert_eq!(stream.read_chunk()?, None);

    let response = client.send("POST", &path, "{}".repeat(2500).as_bytes())?.text();
    let receipts: Value = response
        .lines()
        .map(serde_json::from_str::<Value>)
        .collect::<Result<_, _>>()?;
    assert_eq!(field_values(&receipts, "offset"), Vec::from_iter(4..2504));

    let response = client.json(
        "POST",
        &format!("{path}:batch"),
        &json!({"entries": [{"id": "a", "partition_id": 9}, {"id": "b"}]}),
    )?;
    assert_eq!(response.status, 207);
    assert_eq!(field_values(&response.ok()?["failures"], "id"), ["a"]);
    assert_eq!(field_values(&response.ok()?["successes"], "offset"), [2504]);
    Ok(())
}
