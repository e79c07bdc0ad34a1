//! Limits on request heads and on parsed bodies.

use anyhow::Result;
use mainstem_tests::http::Client;
use mainstem_tests::kafka;
use serde_json::json;

use crate::http::availability::HTTP_PORTS;
use crate::http::rest::create_topic;

#[test]
fn the_header_limit_is_exact_on_every_port() -> Result<()> {
    let server = kafka::start("")?;
    for (port, path) in HTTP_PORTS {
        let limit = if port == "monitoring" { 16 << 10 } else { 64 << 10 };
        let client = Client::for_api(&server, port)?;
        let max_padding = limit - client.with_header("padding", "").encode("GET", path, b"").len();
        let padded = |bytes| client.with_header("padding", &"x".repeat(bytes));
        // Send the largest allowed head first, so that the connection's buffer has already grown.
        let mut connection = padded(max_padding).open("GET", path, b"")?;
        assert_eq!(connection.read_response()?.status, 200, "{port}");
        connection.write(&padded(max_padding + 1).encode("GET", path, b""))?;
        assert_eq!(connection.read_response()?.status, 431, "{port}");
    }
    Ok(())
}

#[test]
fn json_that_parses_to_more_than_the_budget_is_refused() -> Result<()> {
    let server = kafka::start("limits: {request_budget: 4MiB}")?;
    let gateway = Client::for_api(&server, "http")?;
    let rest = Client::for_api(&server, "rest")?;
    create_topic(&rest, "t", 1)?;
    let produce = |format: &str, count: usize| {
        let records = json!([{"value": vec![json!({"a": 0}); count]}]);
        rest.with_header("content-type", &format!("application/vnd.kafka.{format}.v2+json"))
            .json(
                "POST",
                "/topics/t",
                &json!({"value_schema": (format != "json").then_some("{}"), "records": records}),
            )
    };
    let arguments = json!({"arguments": {"a": vec![json!({"a": 0}); 10_000]}});
    for response in [
        produce("jsonschema", 10_000)?,
        gateway.json("PUT", "/v1/amqp/queues/q", &arguments)?,
    ] {
        assert_eq!(response.status, 413, "{}", response.text());
        assert!(response.text().contains("limits.request_budget"));
    }
    produce("jsonschema", 1_000)?.ok()?;
    // Without a schema, the value is stored without being parsed.
    produce("json", 10_000)?.ok().map(drop)
}
