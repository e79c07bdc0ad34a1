//! Which set a resource belongs to: takeovers, releases, and resources that were created again by hand.

use anyhow::Result;
use mainstem_tests::http::Client;
use mainstem_tests::protocols::Kafka;
use mainstem_tests::server::Server;
use serde_json::{Value, json};

use super::{Cli, start};
use crate::management::support::endpoint;

const TOPIC: &str = "topics: [{name: payments}]";
const PRUNE: &str = "--set old --prune --allow-data-loss";
const USERS: &str = "
management: {port: 0}
auth:
  users:
    - {name: admin, password: admin, admin_role: administrator}
    - {name: other, password: other, admin_role: administrator}
    - {name: limited, password: limited, admin_role: administrator, permissions: {publish: {allow: [payments.>]}}}
";
/// A resource of each kind that is identified only by its name and settings, and a queue for the binding.
const NAMED: &str = r#"
roles: [{name: r}]
users: [{name: u}]
quotas: [{scope: default_user, messages_per_second: 5000}]
policies: [{name: p, pattern: ^none, definition: {max-length: 5}}]
bindings: [{exchange: amq.topic, queue: q, key: k}]
groups: [{name: g, config: {share.delivery.count.limit: 3}}]
schemas: [{subject: s, schema: '"string"'}]
"#;
const BINDINGS: &str = "/api/bindings/%2F/e/amq.topic/q/q";
const QUEUE: &str = "queues: [{name: q}]";

fn set_delivery_limit(server: &Server, limit: Option<&str>) -> Result<()> {
    Kafka::connect(&endpoint(server, "admin")?)?.configure_group("g", "share.delivery.count.limit", limit)
}

#[test]
fn a_resource_of_another_set_is_changed_only_after_a_takeover() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    cli.apply(TOPIC, PRUNE)?;
    let grown = "topics: [{name: payments, partitions: 9}]";
    for yaml in [TOPIC, grown] {
        for flags in ["", "--dry-run", "--take-over-from third"] {
            let printed = cli.expect(
                yaml,
                &format!("--set new {flags}"),
                1,
                "belongs to the set \"old\"",
            )?;
            assert!(printed.contains("--take-over-from"), "{printed}");
        }
    }
    cli.expect(TOPIC, "--set new --check", 0, "1 unchanged")?;
    cli.expect(grown, "--set new --check", 2, "partitions")?;

    cli.expect(TOPIC, "--set new --take-over-from old", 0, "set: old -> new")?;
    cli.expect(grown, PRUNE, 1, "belongs to the set \"new\"")?;
    cli.expect("{}", PRUNE, 0, "0 to delete")?;
    cli.expect(
        "{}",
        "--set new --prune --allow-data-loss",
        0,
        "- delete topic payments",
    )
    .map(drop)
}

#[test]
fn a_change_fails_if_another_set_created_its_resource_after_the_plan() -> Result<()> {
    let server = start("")?;
    let api = Client::for_api(&server, "console")?;
    let settings = json!({"name": "payments"});
    let request = json!({"set": "new", "resources": [{"kind": "topic", "settings": settings}]});
    let mut change = api.json("POST", "/api/v1/apply/plan", &request)?.ok()?["changes"][0].take();
    change["settings"] = settings;
    Cli::new(&server)?.apply(TOPIC, PRUNE)?;
    let response = api.json(
        "POST",
        "/api/v1/apply/change",
        &json!({"set": "new", "change": change}),
    )?;
    assert_eq!(response.status, 409);
    Ok(())
}

#[test]
fn a_takeover_needs_unrestricted_permissions() -> Result<()> {
    let server = start(USERS)?;
    let cli = Cli::new(&server)?;
    cli.clone().login("admin").apply(QUEUE, PRUNE)?;
    cli.login("limited")
        .expect(QUEUE, "--set new --take-over-from old", 1, "unrestricted")
        .map(drop)
}

#[test]
fn a_released_resource_stays_and_belongs_to_no_set() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    cli.apply(&format!("{TOPIC}\n{QUEUE}"), PRUNE)?;
    cli.expect(QUEUE, "--set old --release", 0, "0 to delete, 1 to release")?;
    cli.expect("{}", PRUNE, 0, "1 to delete")?;
    cli.expect(TOPIC, "--set new", 0, "1 unchanged").map(drop)
}

#[test]
fn resources_that_were_created_again_by_hand_are_not_pruned() -> Result<()> {
    let server = start(USERS)?;
    let cli = Cli::new(&server)?.login("admin");
    cli.apply(QUEUE, "--set queues")?;
    cli.apply(NAMED, PRUNE)?;
    let api = Client::for_api(&server, "console")?.login("admin", "admin");
    let call = |method, path: &str, body: &Value| api.json(method, &format!("/api/v1/{path}"), body)?.ok();
    for (path, body) in [
        ("roles/r", json!({})),
        ("users/u", json!({})),
        ("quotas/default_user", json!({"messages_per_second": 5000})),
        (
            "policy?name=p",
            json!({"pattern": "^none", "definition": {"max-length": 5}}),
        ),
    ] {
        call("DELETE", path, &Value::Null)?;
        call("PUT", path, &body)?;
    }
    let rabbitmq = Client::for_api(&server, "management")?.login("admin", "admin");
    rabbitmq.send("DELETE", &format!("{BINDINGS}/k"), b"")?.ok()?;
    rabbitmq
        .json("POST", BINDINGS, &json!({"routing_key": "k"}))?
        .ok()?;
    let registry = Client::for_api(&server, "registry")?.login("admin", "admin");
    for path in ["/subjects/s", "/subjects/s?permanent=true"] {
        registry.send("DELETE", path, b"")?.ok()?;
    }
    registry
        .json("POST", "/subjects/s/versions", &json!({"schema": "\"string\""}))?
        .ok()?;
    for limit in [None, Some("3")] {
        set_delivery_limit(&server, limit)?;
    }

    let printed = cli.expect("{}", PRUNE, 0, "")?;
    assert!(!printed.contains("- delete"), "{printed}");
    cli.expect(NAMED, "--check", 0, "7 unchanged").map(drop)
}

#[test]
fn resources_that_were_only_edited_by_hand_are_still_pruned() -> Result<()> {
    let server = start(USERS)?;
    let cli = Cli::new(&server)?.login("admin");
    cli.apply(QUEUE, "--set queues")?;
    cli.apply(NAMED, PRUNE)?;
    let api = Client::for_api(&server, "console")?.login("other", "other");
    for (path, body) in [
        ("roles/r", json!({"full_access": true})),
        ("users/u", json!({"password": "a long password"})),
        ("quotas/default_user", json!({"messages_per_second": 6000})),
        (
            "policy?name=p",
            json!({"pattern": "^other", "definition": {"max-length": 6}}),
        ),
    ] {
        api.json("PUT", &format!("/api/v1/{path}"), &body)?.ok()?;
    }
    // Another user becomes an owner of the binding.
    let rabbitmq = Client::for_api(&server, "management")?.login("other", "other");
    rabbitmq
        .json("POST", BINDINGS, &json!({"routing_key": "k"}))?
        .ok()?;
    let registry = Client::for_api(&server, "registry")?.login("other", "other");
    registry
        .json("POST", "/subjects/s/versions", &json!({"schema": "\"bytes\""}))?
        .ok()?;
    registry.send("DELETE", "/subjects/s/versions/1", b"")?.ok()?;
    set_delivery_limit(&server, Some("4"))?;

    let printed = cli.expect("{}", PRUNE, 0, "7 to delete")?;
    assert!(!printed.contains("forget"), "{printed}");
    Ok(())
}
