//! Audit log contents: which requests are recorded, and that message data never is.

use anyhow::Result;
use mainstem_tests::http::Client;
use mainstem_tests::kafka;
use serde_json::{Value, json};

use crate::management::access::USERS;
use crate::management::support::{Api, cli};

#[test]
fn requests_without_a_role_are_only_logged() -> Result<()> {
    let server = kafka::start(USERS)?;
    let console = Client::for_api(&server, "console")?.with_header("x-mainstem-console", "1");
    let login = json!({"user": "app", "password": "tulip"});
    assert_eq!(console.json("POST", "/api/v1/login", &login)?.status, 403);
    for (api, status) in [("console", 403), ("management", 401)] {
        let client = Client::for_api(&server, api)?.login("app", "tulip");
        let path = format!("/api/v1/via-{api}");
        assert_eq!(client.send("POST", &path, b"")?.status, status);
        server.await_log(&path)?;
    }
    let page = Api(console.login("sys", "tulip")).get("audit")?;
    assert_eq!(page["items"], json!([]));
    Ok(())
}

#[test]
fn commands_without_a_role_do_not_rotate_the_entries_of_others() -> Result<()> {
    let server = kafka::start(USERS)?;
    for user in ["admin", "app"] {
        let output = cli(
            &server,
            &["queue", "declare", user, "--user", user, "--password", "tulip"],
        )?;
        assert!(output.status.success(), "{output:?}");
    }
    let page = Api(Client::for_api(&server, "console")?.login("admin", "tulip")).get("audit?limit=1")?;
    assert_eq!(page["items"][0]["user"], "app");
    assert!(page["next"].is_string(), "{page}");
    for (file, user) in [("audit.jsonl", "admin"), ("clients.jsonl", "app")] {
        let lines = std::fs::read_to_string(server.dir().join("mainstem-data/audit").join(file))?;
        assert_eq!(serde_json::from_str::<Value>(&lines)?["user"], user);
    }
    Ok(())
}

#[test]
fn only_the_client_learns_why_its_message_is_invalid() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    api.create("topics", &json!({"name": "visits"}))?;
    let schema = json!({"type": "enum", "name": "Finding", "symbols": ["NONE"]}).to_string();
    let registered = Client::for_api(&server, "registry")?
        .json(
            "POST",
            "/subjects/visits-value/versions",
            &json!({"schema": schema}),
        )?
        .ok()?;
    for (port, path, body) in [
        (
            "console",
            "/api/v1/messages",
            json!({"kind": "topic", "name": "visits", "schema_id": registered["id"], "payload": "\"measles\""}),
        ),
        (
            "console",
            "/api/v1/messages",
            json!({"kind": "topic", "name": "visits", "payload": "", "qos": "measles"}),
        ),
        (
            "management",
            "/api/exchanges/%2F/amq.default/publish",
            json!({"routing_key": "q", "payload": "", "payload_encoding": "string", "properties": {"expiration": "measles?"}}),
        ),
    ] {
        let response = Client::for_api(&server, port)?.json("POST", path, &body)?;
        assert!(
            response.status >= 400 && response.text().contains("measles"),
            "{}",
            response.text()
        );
    }
    let failed = json!({"outcome": "failed"});
    let page = api.await_matching("audit?q=failed", &json!({"items": [failed, failed, failed]}))?;
    assert!(!page.to_string().contains("measles"), "{page}");
    server.await_log("exchange.publish")?;
    // The AMQP frontend logs the invalid property when it closes the channel, so ignore that line.
    let log = server.log().replace("invalid expiration 'measles?'", "");
    assert!(!log.contains("measles"), "{log}");
    Ok(())
}
