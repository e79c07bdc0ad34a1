//! Tests the trace contexts that the admin API reports when browsing messages.

use anyhow::Result;
use mainstem_tests::otlp::traceparent;
use serde_json::{Value, json};

use super::start;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

#[test]
fn only_a_valid_first_traceparent_gives_a_trace_id() -> Result<()> {
    let (_server, admin) = start()?;
    admin.create_stream("a", json!({}))?;
    admin.create_topic("t", 1, json!({}))?;
    admin.post("queues", json!({"name": "q"}))?.ok()?;
    let valid = traceparent(TRACE, "00f067aa0ba902b7");
    let unsampled = valid.replace("-01", "-00");
    let trace = |sampled: bool| json!({"id": TRACE, "sampled": sampled, "url": null});
    let cases = [
        (vec![("Traceparent", &*valid)], trace(true)),
        (vec![("traceparent", &*unsampled)], trace(false)),
        (vec![("TRACEPARENT", "x"), ("traceparent", &*valid)], Value::Null),
        (vec![("parent", &*valid)], Value::Null),
    ];
    for (kind, name, source) in [
        ("subject", "a.1", "kind=stream&name=a"),
        ("topic", "t", "kind=topic&name=t"),
        ("queue", "q", "kind=queue&name=q"),
    ] {
        for (headers, expected) in &cases {
            let headers = Value::from_iter(
                headers
                    .iter()
                    .map(|(name, value)| json!({"name": name, "value": value})),
            );
            admin
                .publish(kind, name, "x", json!({"headers": headers}))?
                .ok()?;
            // The trace ID is reported in full even if `max_bytes` truncates the displayed header.
            let page = admin.get(&format!("messages?{source}&limit=1&max_bytes=8"))?;
            assert_eq!(&page["items"][0]["trace"], expected, "{kind} {headers}");
        }
    }
    Ok(())
}
