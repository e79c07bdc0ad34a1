//! Tests the commands `mainstem consumer`, `group`, `connection`, `schema` and `flow`.

use anyhow::{Context, Result, ensure};
use mainstem_tests::http;
use mainstem_tests::kafka::{self, kcat};
use mainstem_tests::protocols::{Client, Mqtt, Protocol, retry};
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::wire::Wire;
use serde_json::{Value, json};

use crate::management::access::USERS;
use crate::management::commands::{run, run_failing, run_json, run_notes, run_ok};
use crate::management::support::{Api, endpoint, json_contains};

fn expect_json(server: &Server, line: &str, expected: &Value) -> Result<Value> {
    let found = run_json(server, line)?;
    ensure!(json_contains(&found, expected), "{line}: {found}");
    Ok(found)
}

fn expect_error(server: &Server, line: &str, cause: &str) -> Result<()> {
    let error = run_failing(server, line)?;
    ensure!(error.contains(cause), "{line}: {error}");
    Ok(())
}

#[test]
fn a_consumer_is_created_changed_paused_moved_and_deleted() -> Result<()> {
    let server = kafka::start("")?;
    for line in [
        "stream create S --subjects s.>",
        "queue declare q",
        "pub -r s.a 1",
        "pub -r s.b 2",
        "pub -r s.a 3",
    ] {
        run_ok(&server, line)?;
    }
    let paused = |paused| json!({"paused": paused});
    for (line, expected) in [
        (
            "create S c --filter s.a --max-deliver 3",
            json!({"num_pending": 2}),
        ),
        (
            "update S c --filter s.a,s.b --ack-wait 2m",
            json!({"config": {"max_deliver": 3, "ack_wait": 120_000_000_000_u64}}),
        ),
        ("ls", json!([{"stream_name": "S", "name": "c"}])),
        ("pause S c", paused(true)),
        ("info S c", paused(true)),
        ("resume S c", paused(false)),
        (
            "reset S c --to latest --dry-run",
            json!({"before": 1, "after": 4}),
        ),
        ("reset S c --to 3 -f", json!({"before": 1, "after": 3})),
        ("info S c", json!({"num_pending": 1})),
        (
            "reset S c --to 2000-01-01T00:00:00Z -f",
            json!({"before": 3, "after": 1}),
        ),
        ("reset S c --to 2200-01-01T00:00:00Z -f", json!({"after": 4})),
    ] {
        expect_json(&server, &format!("consumer {line}"), &expected)?;
    }
    for (line, cause) in [
        ("create S c", "already exists"),
        ("update S c", "nothing to change"),
        ("update S other --ack-wait 1s", "consumer not found"),
        ("info S.c x", "a name has no"),
        ("rm S c", "needs --force"),
        ("reset S c --to earliest", "needs --force"),
        ("rm $QUEUE_q queue -f", "--allow-internal"),
    ] {
        expect_error(&server, &format!("consumer {line}"), cause)?;
    }
    run_ok(&server, "consumer rm S c -f")?;
    assert_eq!(run_json(&server, "consumer ls S")?, json!([]));
    Ok(())
}

#[test]
fn schemas_are_versioned_and_checked_within_a_small_max_payload() -> Result<()> {
    let server = kafka::start("nats: {max_payload: 1KiB}")?;
    let file = |name: &str, fields: Value| -> Result<String> {
        let path = server.dir().join(name);
        std::fs::write(
            &path,
            json!({"type": "record", "name": "R", "fields": fields}).to_string(),
        )?;
        Ok(path.display().to_string())
    };
    let first = file("1.avsc", json!([]))?;
    let second = file("2.avsc", json!([{"name": "a", "type": "int"}]))?;
    let large = json!([{"name": "a", "type": "int", "doc": "é".repeat(2000)}]);
    let large_file = file("3.avsc", large)?;
    for (verb, note) in [
        ("check", "has no versions"),
        ("create", "registered s version 1"),
        ("create", "unchanged: the schema is already s version 1"),
        ("update", "unchanged: the schema is already s version 1"),
    ] {
        let notes = run_notes(&server, &format!("schema {verb} s {first}"))?;
        assert!(notes.contains(note), "{verb}: {notes}");
    }
    for (line, cause) in [
        (format!("create s {second}"), "already exists"),
        (format!("update other {second}"), "not found"),
        (format!("check s {second}"), "not BACKWARD compatible"),
        (format!("update s {second}"), "cannot read data of version 1"),
        (format!("update s {large_file}"), "at most 1024"),
        ("create empty".to_owned(), "the schema is empty"),
        ("rm s".to_owned(), "needs --force"),
    ] {
        expect_error(&server, &format!("schema {line}"), cause)?;
    }
    run_ok(&server, "schema update s --compatibility none")?;
    expect_json(
        &server,
        &format!("schema update s {second}"),
        &json!({"version": 2}),
    )?;

    let schema = std::fs::read_to_string(large_file)?;
    let registry = http::Client::for_api(&server, "registry")?;
    registry
        .json("POST", "/subjects/s/versions", &json!({"schema": schema}))?
        .ok()?;
    assert!(run_ok(&server, "schema info s")?.contains(&"é".repeat(2000)));
    run_ok(&server, "schema rm s --version 1 -f")?;
    let expected = json!([{"subject": "s", "versions": [2, 3], "compatibility": "NONE"}]);
    expect_json(&server, "schema ls", &expected).map(drop)
}

#[test]
fn groups_connections_and_flows_are_served_by_any_node() -> Result<()> {
    let mut nodes = kafka::start_cluster()?;
    let api = Api::new(&nodes[0])?;
    retry(WAIT_TIMEOUT, || {
        let topic =
            json!({"name": "t", "partitions": 1, "replicas": 3, "settings": {"mainstem.from": "s.>"}});
        api.create("topics", &topic)
            .or_else(|_| api.get("topic?name=t").map(drop))
    })?;
    kcat(&nodes[0], &["-t", "t", "-P"], "a\nb\nc\n")?;
    retry(WAIT_TIMEOUT, || {
        run_ok(&nodes[1], "group reset g --topic t --to 1 -f")
    })?;
    let moved = json!([{"topic": "t", "partition": 0, "before": "1", "after": "3"}]);
    expect_json(&nodes[2], "group reset g --to latest --dry-run", &moved)?;
    expect_json(
        &nodes[0],
        "group ls --sort -lag",
        &json!([{"name": "g", "lag": 2}]),
    )?;

    // The subscriber to `$JS.API.ADMIN.>` on n2 causes the CLI's admin requests to be routed to that node too.
    let mut device = Mqtt::session(&endpoint(&nodes[2], "app")?, "device\u{202e}")?;
    device.subscribe("s.>")?;
    let mut watcher = endpoint(&nodes[2], "app")?.connect(Protocol::Nats)?;
    watcher.subscribe("$JS.API.ADMIN.>")?;
    retry(WAIT_TIMEOUT, || {
        let tree = run_ok(&nodes[0], "flow mqtt s/a")?;
        let lines = ["subject s.a", "─ topic t (", "  └─ group g (", r"device\u{202e}"];
        ensure!(lines.iter().all(|line| tree.contains(line)), "{tree}");
        Ok(())
    })?;
    let listed = expect_json(
        &nodes[0],
        "connection ls --protocol mqtt",
        &json!([{"node": "n2"}]),
    )?;
    assert_eq!(run_notes(&nodes[0], "connection ls --node n1")?, "");
    let unknown = r#"there is no node "n9"; the nodes are: n0, n1, n2"#;
    assert!(run_notes(&nodes[0], "connection ls --node n9")?.contains(unknown));
    assert_eq!(api.get("connections?node=n9")?["warnings"], json!([unknown]));
    let id = listed[0]["id"].as_str().context("no ID")?;
    let shown = run_ok(&nodes[1], &format!("connection info {id}"))?;
    assert!(
        shown.contains(r"device\u{202e}") && shown.contains("s/#"),
        "{shown}"
    );
    run_ok(&nodes[1], &format!("connection rm {id} -f"))?;
    api.await_matching("connections?protocol=mqtt", &json!({"total": 0}))?;
    run_ok(&nodes[1], "group rm g -f")?;
    expect_error(&nodes[0], "group info g", "not found")?;
    for action in ["connection.close", "group.delete"] {
        let once = json!({"items": [{"node": "n1", "via": "nats", "outcome": "ok"}]});
        api.await_matching(&format!("audit?q={action}"), &once)?;
    }

    nodes[2].signal(Signal::KILL)?;
    nodes[2].await_exit()?;
    let output = run(&nodes[0], "connection ls")?;
    let warning = String::from_utf8(output.stderr)?;
    assert!(
        output.status.success() && warning.contains(r#"node "n2" did not answer"#),
        "{warning}"
    );
    Ok(())
}

#[tokio::test]
async fn the_rules_of_the_admin_api_apply_and_only_the_requester_gets_the_response() -> Result<()> {
    let outsider = "    - {name: outsider, password: tulip, admin_role: administrator, allowed_connection_types: [STANDARD]}\n\
                    \x20   - {name: narrow, password: tulip, admin_role: administrator, permissions: {publish: {deny: [t]}, subscribe: {deny: [t]}}}\n";
    let server = kafka::start(&format!(
        "{}{outsider}",
        USERS.replace(", max_connections: 0", "")
    ))?;
    let mut bystander = Wire::login(server.nats_address()?, r#""user":"app","pass":"tulip""#).await?;
    bystander.send("SUB _INBOX.> 1\r\n").await?;
    let line = |user: &str, line: &str| format!("{line} --user {user} --password tulip");
    run_ok(&server, &line("admin", "topic create t"))?;
    bystander.round_trip().await?;

    run_ok(
        &server,
        &line("operator", "group reset g --topic t --to earliest -f"),
    )?;
    for (user, command, cause) in [
        ("app", "connection ls", "has no admin_role"),
        ("app", "group rm g -f", "has no admin_role"),
        ("outsider", "schema ls", "allowed_connection_types"),
        (
            "viewer",
            "group reset g --to latest -f",
            "requires the operator role",
        ),
        ("operator", "group rm g -f", "requires the administrator role"),
        ("viewer", "stream rm t -f", "Permissions Violation"),
        ("operator", "topic rm t -f", "Permissions Violation"),
        ("narrow", "group reset g --topic t --to latest -f", "denied"),
        ("narrow", "connection rm 0-1 -f", "all topics"),
        ("tenant", "group info g", "not found"),
        ("tenant", "group rm g -f --account $G", "no access to account"),
        ("sys", "group ls --account nope", "does not exist"),
    ] {
        expect_error(&server, &line(user, command), cause)?;
    }
    expect_json(&server, &line("narrow", "group ls"), &json!([{"topics": []}]))?;
    expect_json(
        &server,
        &line("tenant", "connection ls"),
        &json!([{"user": "tenant"}]),
    )?;
    expect_json(
        &server,
        &line("sys", "group ls --account $G"),
        &json!([{"topics": ["t"]}]),
    )?;
    assert!(bystander.round_trip().await?.is_empty());

    let entry = |user| json!({"user": user, "outcome": "refused", "address": "127.0.0.1"});
    let console = Api::new(&server)?.0.login("sys", "tulip");
    let expected = json!({"items": [entry("tenant"), entry("operator")]});
    Api(console)
        .await_matching("audit?q=group.delete", &expected)
        .map(drop)
}

#[test]
fn a_list_is_read_to_its_last_page() -> Result<()> {
    let server = kafka::start("")?;
    let registry = http::Client::for_api(&server, "registry")?;
    let register = |number: usize| {
        let path = format!("/subjects/s{number:04}/versions");
        registry.json("POST", &path, &json!({"schema": "\"int\""}))?.ok()
    };
    (0..1001).try_for_each(|number| register(number).map(drop))?;
    let table = run_ok(&server, "schema ls")?;
    assert!(table.lines().count() == 1002 && table.contains("s1000"));
    assert_eq!(run_ok(&server, "schema ls -n 2")?.lines().count(), 3);
    Ok(())
}
