//! Importing RabbitMQ's definitions, through its management API and with the CLI.

use anyhow::Result;
use mainstem_tests::http::Client;
use mainstem_tests::kafka;
use mainstem_tests::server::Server;
use serde_json::{Value, json};

use crate::management::support::{cli, json_contains};

/// Creates a queue and an exchange named `old`, and returns definitions that redeclare them with different settings, along with
/// new entities.
fn prepare_conflicting_definitions(server: &Server) -> Result<Value> {
    let api = Client::for_api(server, "management")?;
    api.json("PUT", "/api/queues/%2F/old", &json!({"durable": true}))?
        .ok()?;
    api.json("PUT", "/api/exchanges/%2F/old", &json!({"type": "fanout"}))?
        .ok()?;
    Ok(json!({
        "queues": [
            {"name": "old", "vhost": "/", "arguments": {"x-max-length": 5}},
            {"name": "new", "vhost": "/"},
            {"name": "transient", "vhost": "/", "durable": false},
        ],
        "exchanges": [{"name": "old", "vhost": "/", "type": "topic"}, {"name": "new", "vhost": "/", "type": "topic"}],
        "bindings": [{"source": "old", "vhost": "/", "destination": "new", "destination_type": "queue"}],
    }))
}

fn check_imported(server: &Server) -> Result<()> {
    let found = Client::for_api(server, "management")?
        .get("/api/definitions")?
        .ok()?;
    let expected = json!({
        "queues": [{"name": "new", "durable": true}, {"name": "old"}, {"name": "transient", "durable": false}],
        "exchanges": [{"name": "new", "durable": true}, {"name": "old", "type": "fanout"}],
        "bindings": [{"source": "old", "destination": "new"}],
    });
    assert!(json_contains(&found, &expected), "{found}");
    assert_eq!(
        found["queues"][1]["arguments"],
        json!({"x-queue-type": "classic"})
    );
    Ok(())
}

#[test]
fn the_api_defaults_to_durable_and_skips_existing_entities() -> Result<()> {
    let server = kafka::start("")?;
    let api = Client::for_api(&server, "management")?;
    let response = api
        .json(
            "POST",
            "/api/definitions",
            &prepare_conflicting_definitions(&server)?,
        )?
        .ok()?;
    assert_eq!(
        response["warning"],
        "kept with their existing settings: exchanges[0], queues[0]"
    );
    check_imported(&server)?;

    let invalid =
        json!({"queues": [{"name": "bad", "arguments": {"x-max-length": "many"}}, {"name": "later"}]});
    let response = api.json("POST", "/api/definitions", &invalid)?;
    assert!(
        response.status == 400 && response.text().contains("queues[0]: "),
        "{}",
        response.text()
    );
    api.get("/api/queues/%2F/later")?.ok().map(drop)
}

#[test]
fn the_cli_defaults_to_durable_and_skips_existing_entities() -> Result<()> {
    let server = kafka::start("")?;
    std::fs::write(
        server.dir().join("rabbit.json"),
        prepare_conflicting_definitions(&server)?.to_string(),
    )?;
    let output = cli(&server, &["definitions", "import", "rabbit.json"])?;
    let errors = String::from_utf8(output.stderr)?;
    assert!(
        errors.contains("queue old: ") && errors.contains("exchange old: "),
        "{errors}"
    );
    check_imported(&server)
}
