//! Tests the Kafka REST API's `jsonschema` record format.

use anyhow::Result;
use mainstem_tests::kafka;
use serde_json::json;

use super::{connect, create_subscribed_instance, with_embedded_format};

#[test]
fn records_are_validated_and_kept_exactly() -> Result<()> {
    let server = kafka::start("")?;
    let [client, ..] = connect(std::slice::from_ref(&server))?;
    let produce = |schema: &str, value: &str| {
        let body = format!(
            r#"{{"value_schema": {}, "records": [{{"value": {value}}}]}}"#,
            json!(schema)
        );
        with_embedded_format(&client, "jsonschema").send("POST", "/topics/lots", body.as_bytes())
    };
    let schema = r#"{"properties": {
        "n": {"maximum": 25000000000000000001},
        "lot": {"pattern": "^(?!000)\\d{3}$"},
        "due": {"format": "date"}
    }}"#;
    for (value, reason) in [
        (
            r#"{"n": 25000000000000000002}"#,
            "maximum is 25000000000000000001",
        ),
        (r#"{"lot": "000"}"#, "expected a match"),
        (r#"{"due": "next week"}"#, "expected the format date"),
    ] {
        let refusal = produce(schema, value)?.text();
        assert!(refusal.contains(reason), "{refusal}");
    }
    let refusal = produce(r#"{"pattern": "^(ab"}"#, "1")?.text();
    assert!(refusal.contains("unclosed group"), "{refusal}");

    let value = r#"{"n": 25000000000000000001, "lot": "042", "due": "2031-04-05", "rate": 0.10}"#;
    produce(schema, value)?.ok()?;
    let instance = create_subscribed_instance(&client, "g", "lots", json!({"format": "jsonschema"}))?;
    let records = client.get(&format!("{instance}/records?timeout=30000"))?.text();
    assert!(records.contains(&value.replace(' ', "")), "{records}");
    Ok(())
}
