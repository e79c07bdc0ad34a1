//! Bad requests and bad records.

use anyhow::Result;
use mainstem_tests::http::Client;
use mainstem_tests::kafka;
use serde_json::{Value, json};

use super::{create_subscribed_instance, create_topic, field_values, poll, with_embedded_format};

#[test]
fn bad_requests_get_confluents_codes_and_store_nothing() -> Result<()> {
    let server = kafka::start("kafka: {auto_create: false}\nrest: {max_body: 1MiB}")?;
    let client = Client::for_api(&server, "rest")?;
    create_topic(&client, "t", 1)?;
    let instance = create_subscribed_instance(&client, "g", "t", json!({"name": "i"}))?;
    let deep = format!(
        r#"{{"records":[{{"value":{}{}}}]}}"#,
        "[".repeat(50_000),
        "]".repeat(50_000)
    );
    let many = json!({"records": vec![json!({}); 100_001]}).to_string();
    for (format, path, body, code) in [
        ("json", "/topics/t", "{", 400),
        ("json", "/topics/t", &deep, 400),
        ("json", "/topics/t", r#"{"records":1}"#, 400),
        ("json", "/topics/t", &many, 422),
        ("json", "/topics/t", "", 42206),
        ("json", "/topics/t", r#"{"records":[]}"#, 422),
        ("json", "/topics/t", r#"{"records":[{"valu":1}]}"#, 422),
        ("xml", "/topics/t", "{}", 415),
        (
            "binary",
            "/topics/t",
            r#"{"records":[{"value":"AA=="},{"value":"?"}]}"#,
            400,
        ),
        ("avro", "/topics/t", r#"{"records":[{"key":1}]}"#, 42201),
        ("avro", "/topics/t", r#"{"records":[{"value":1}]}"#, 42202),
        (
            "avro",
            "/topics/t",
            r#"{"value_schema":"{","records":[{}]}"#,
            42205,
        ),
        (
            "avro",
            "/topics/t",
            r#"{"value_schema_id":9,"records":[{}]}"#,
            42207,
        ),
        (
            "avro",
            "/topics/t",
            r#"{"value_schema":"\"int\"","records":[{"value":"x"}]}"#,
            400,
        ),
        ("json", "/topics/none", r#"{"records":[{}]}"#, 40401),
        ("json", "/topics/t/partitions/-1", r#"{"records":[{}]}"#, 40402),
        ("json", "/nowhere", "", 404),
        ("json", "/brokers", "", 405),
        ("json", "/consumers/g", r#"{"name":"i"}"#, 40902),
        ("json", "/consumers/g", r#"{"format":"xml"}"#, 42204),
        ("json", "/consumers/g/instances/j/offsets", "", 40403),
        (
            "json",
            "~/subscription",
            r#"{"topic_pattern":"(.{999}){999}"}"#,
            422,
        ),
        (
            "json",
            "~/assignments",
            r#"{"partitions":[{"topic":"t","partition":0}]}"#,
            40903,
        ),
        (
            "json",
            "~/positions/end",
            r#"{"partitions":[{"topic":"t","partition":1}]}"#,
            40903,
        ),
    ] {
        let response = with_embedded_format(&client, format).send(
            "POST",
            &path.replace('~', &instance),
            body.as_bytes(),
        )?;
        assert_eq!(
            response.json()?["error_code"],
            code,
            "{path} {body:.80}: {}",
            response.text()
        );
        assert!(code.to_string().starts_with(&response.status.to_string()));
    }
    let records = format!("{instance}/records");
    let avro = client.with_header("accept", "application/vnd.kafka.avro.v2+json");
    assert_eq!(avro.get(&records)?.json()?["error_code"], 40601);
    assert_eq!(client.open("HEAD", &records, b"")?.read_head()?.status, 405);
    assert_eq!(client.get("/topics/none")?.json()?["error_code"], 40403);
    assert_eq!(
        client
            .with_header("content-length", "9000000000")
            .send("POST", "/topics/t", b"")?
            .json()?["error_code"],
        413
    );
    assert_eq!(
        client.get("/topics/t/partitions/0/offsets/")?.ok()?["end_offset"],
        0
    );
    Ok(())
}

#[test]
fn a_bad_record_does_not_fail_other_records() -> Result<()> {
    let server = kafka::start("")?;
    let client = Client::for_api(&server, "rest")?;
    let topic = create_topic(&client, "t", 1)?;
    let settings = json!({"data": [{"name": "cleanup.policy", "value": "compact"}, {"name": "max.message.bytes", "value": 2000}]});
    client
        .json("POST", &format!("{topic}/configs:alter"), &settings)?
        .ok()?;
    let records = json!({"records": [
        {"key": "YQ==", "value": "MQ=="},
        {"value": "MQ=="},
        {"key": "Yg==", "value": "ew=="},
        {"key": "Yw==", "value": "A".repeat(4000)},
        {"key": "Yw==", "value": "MQ==", "partition": 7},
        {"key": "ZA==", "value": "Mg=="},
    ]});
    let response = client.json("POST", "/topics/t", &records)?.ok()?;
    assert_eq!(
        Value::from(field_values(&response["offsets"], "offset")),
        json!([0, null, 1, null, null, 2])
    );
    let instance = create_subscribed_instance(&client, "g", "t", json!({}))?;
    assert_eq!(poll(&client, &instance)?, [1]);
    let response = client.get(&format!("{instance}/records"))?;
    assert!(
        response.status == 422 && response.text().contains("t-0 at offset 1"),
        "{}",
        response.text()
    );
    assert_eq!(poll(&client, &instance)?, [2]);
    Ok(())
}
