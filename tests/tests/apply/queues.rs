//! Queues, exchanges, bindings, policies, topics and schemas.

use anyhow::Result;
use mainstem_tests::http::Client;
use mainstem_tests::kafka;
use serde_json::json;

use super::{Cli, start};

const PRUNE: &str = "--set s --prune";
const PRUNE_WITH_LOSS: &str = "--set s --prune --allow-data-loss";

const EVERYTHING: &str = r#"
exchanges:
  - {name: events, type: Topic, arguments: {alternate-exchange: rest, note: [1, {a: 2.0}]}}
  - {name: rest, type: fanout, durable: false, internal: true, auto_delete: true}
  - {name: later, type: x-delayed-message, arguments: {x-delayed-type: direct}}
queues:
  - {name: jobs, arguments: {x-queue-type: quorum, x-dead-letter-exchange: "", x-max-length: 9}}
  - {name: "a b/é", durable: false, auto_delete: true, arguments: {x-queue-type: classic}}
  - {name: 007, arguments: {x-queue-type: stream, x-max-age: 7D}}
bindings:
  - {exchange: events, queue: jobs, key: "a.#"}
  - {exchange: events, queue: jobs, key: "a.#"}
  - {exchange: events, to_exchange: later}
  - {exchange: amq.headers, queue: "a b/é", arguments: {x-match: any, n: 1, s: "1", v: null}}
policies:
  - {name: ttl, pattern: ^jobs$, apply_to: quorum_queues, priority: -2, definition: {message-ttl: 60000}}
topics:
  - {name: plain, replicas: 1, config: {max.message.bytes: -1}}
  - name: a.b
    partitions: 3
    config: {cleanup.policy: "compact, delete", preallocate: TRUE, retention.ms: -1, mainstem.from: "in.>", mainstem.to: out}
schemas:
  - subject: a-value
    schema: {type: record, name: A, fields: [{name: z, type: Z}]}
    references: [{name: Z, subject: z}]
  - {subject: z, schema: {type: enum, name: Z, symbols: [X]}, compatibility: backward_transitive}
  - {subject: z, schema: {type: enum, name: Z, symbols: [X, Y]}, metadata: {properties: {owner: me}}}
  - {subject: ":.other:p", type: protobuf, schema: "syntax = 'proto3'; message P { int32 a = 1; }"}
  - {subject: j, type: json, schema: {type: integer, maximum: 100000000000000000001}}
"#;

#[test]
fn every_setting_round_trips_and_is_pruned() -> Result<()> {
    let [server, empty] = [start("")?, start("")?];
    let cli = Cli::new(&server)?;
    cli.apply(EVERYTHING, PRUNE)?;
    let export = cli.check_round_trip(&Cli::new(&empty)?)?;
    let stored = Client::for_api(&server, "registry")?
        .get("/subjects/j/versions/1")?
        .ok()?;
    assert_eq!(
        stored["schema"],
        r#"{"type":"integer","maximum":100000000000000000001}"#
    );
    for loss in ["the queue's messages", "the topic's records", "delayed messages"] {
        cli.expect("{}", PRUNE, 1, loss)?;
    }
    cli.apply("{}", PRUNE_WITH_LOSS)?;
    assert_eq!(cli.export()?, "");
    cli.apply(EVERYTHING, PRUNE)?;
    assert_eq!(cli.export()?, export);
    Ok(())
}

#[test]
fn impossible_changes_fail_in_the_plan() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    cli.apply(EVERYTHING, "")?;
    for (yaml, code, text) in [
        ("queues: [{name: jobs}]", 1, "cannot change in place"),
        (
            "exchanges: [{name: later, type: direct}]",
            1,
            "cannot change in place",
        ),
        (
            "topics: [{name: plain, replicas: 3}]",
            1,
            "replicas cannot change",
        ),
        ("topics: [{name: a.b, partitions: 2}]", 1, "can only be increased"),
        (
            "topics: [{name: t, config: {mainstem.from: x, mainstem.to: x}}]",
            1,
            "routing cycle",
        ),
        ("bindings: [{exchange: none, queue: jobs}]", 1, "needs exchange"),
        ("bindings: [{exchange: amq.none, queue: jobs}]", 1, "is reserved"),
        (
            "bindings: [{exchange: amq.match, queue: jobs, arguments: {x-match: 1}}]",
            1,
            "x-match",
        ),
        ("schemas: [{subject: z, schema: {type: int}}]", 1, "incompatible"),
        (
            "schemas: [{subject: z, version: 3, schema: {type: int}}]",
            1,
            "incompatible",
        ),
        (
            "schemas: [{subject: z, version: 1, compatibility: none, schema: {type: int}}]",
            1,
            "cannot change",
        ),
        (
            "schemas: [{subject: n, schema: {type: int}}, {subject: n, schema: {type: string}}]",
            1,
            "incompatible",
        ),
        (
            "schemas: [{subject: n, schema: {type: what}}]",
            78,
            "schemas[0].schema",
        ),
        (
            "schemas: [{subject: n, file: missing.avsc}]",
            78,
            "schemas[0].file",
        ),
        (
            "queues: [{name: q, arguments: {x-max-length: many}}]",
            78,
            "arguments.x-max-length",
        ),
        (
            "policies: [{name: p, pattern: a, definition: {ttl: 1}}]",
            78,
            "definition.ttl",
        ),
    ] {
        cli.expect(yaml, "--dry-run", code, text)?;
    }
    Ok(())
}

#[test]
fn a_policy_that_tightens_an_existing_queue_needs_the_flag() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    let api = Client::for_api(&server, "management")?;
    api.json("PUT", "/api/queues/%2F/q", &json!({"durable": true}))?
        .ok()?;
    let policy = |definition| {
        format!("policies: [{{name: p, pattern: q, priority: 1, definition: {{{definition}}}}}]")
    };
    for definition in [
        "max-length: 5",
        "max-length-bytes: 5",
        "message-ttl: 5",
        "expires: 5",
    ] {
        cli.expect(&policy(definition), PRUNE, 1, "for queue \"q\"")?;
    }
    cli.apply(&policy("max-length: 5, overflow: reject-publish"), PRUNE)?;
    cli.expect(&policy("max-length: 5"), PRUNE, 1, "--allow-data-loss")?;
    cli.apply(&policy("max-length: 5"), PRUNE_WITH_LOSS)?;
    cli.apply(&policy("max-length: 6"), PRUNE)?;
    cli.apply(
        "policies: [{name: hidden, pattern: q, definition: {max-length: 1}}]",
        "",
    )?;
    cli.expect("{}", PRUNE, 1, "max-length drops messages earlier")?;
    cli.apply("{}", PRUNE_WITH_LOSS)?;
    assert_eq!(api.get("/api/queues/%2F/q")?.ok()?["policy"], "hidden");
    Ok(())
}

#[test]
fn a_topic_changes_in_place_through_any_node() -> Result<()> {
    let nodes = kafka::start_cluster()?;
    kafka::kcat(&nodes[0], &["-P", "-t", "t"], "kept\n")?;
    let [first, second] = [Cli::new(&nodes[1])?, Cli::new(&nodes[2])?];
    let topic = |config| format!("topics: [{{name: t, partitions: 4, replicas: 2, config: {{{config}}}}}]");
    for config in [
        "retention.ms: 9000000",
        "retention.bytes: 1",
        "cleanup.policy: compact",
    ] {
        first.expect(&topic(config), "", 1, "--allow-data-loss")?;
    }
    first.apply(&topic("retention.ms: 9000000"), "--allow-data-loss")?;
    second.apply(&topic("retention.ms: 9000001"), "")?;
    first.apply("topics: [{name: t}]", "")?;
    second.expect(&topic(""), "--check", 0, "")?;
    assert_eq!(
        kafka::kcat(&nodes[0], &["-C", "-t", "t", "-e"], "")?.trim(),
        "kept"
    );
    first.report(EVERYTHING, "")?;
    second.expect(EVERYTHING, "--check", 0, "").map(drop)
}

#[test]
fn references_survive_gaps_and_an_incompatible_history() -> Result<()> {
    let [server, empty] = [start("")?, start("")?];
    let registry = Client::for_api(&server, "registry")?;
    let fixed = |size| json!({"type": "fixed", "name": "Z", "size": size}).to_string();
    registry
        .json("PUT", "/config/z", &json!({"compatibility": "NONE"}))?
        .ok()?;
    for size in 1..=3 {
        registry
            .json("POST", "/subjects/z/versions", &json!({"schema": fixed(size)}))?
            .ok()?;
    }
    registry.send("DELETE", "/subjects/z/versions/1", b"")?.ok()?;
    registry
        .json("PUT", "/config/z", &json!({"compatibility": "FULL"}))?
        .ok()?;
    let referrer =
        json!({"schema": r#"["null", "Z"]"#, "references": [{"name": "Z", "subject": "z", "version": 2}]});
    registry.json("POST", "/subjects/a/versions", &referrer)?.ok()?;
    let cli = Cli::new(&server)?;
    cli.check_round_trip(&Cli::new(&empty)?)?;

    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, format!("\u{feff}{}\r\n", fixed(4)))?;
    let next = json!({"schemas": [
        {"subject": "z", "compatibility": "none", "file": file.path()},
        {"subject": "a", "schema": ["null", "Z"], "references": [{"name": "Z", "subject": "z"}]},
    ]});
    assert_eq!(cli.apply(&next.to_string(), "")?["unchanged"], 1);
    assert_eq!(registry.get("/subjects/z/versions")?.ok()?, json!([2, 3, 4]));
    Ok(())
}

#[test]
fn permissions_hold_and_a_system_administrator_routes_in_another_account() -> Result<()> {
    let own = json!({"allow": ["own"]});
    let config = json!({"auth": {"accounts": [{"name": "A"}], "users": [
        {"name": "sys", "password": "sys", "account": "$SYS"},
        {"name": "a", "password": "a", "account": "A", "admin_role": "administrator"},
        {"name": "few", "password": "few", "account": "A", "admin_role": "administrator", "permissions": {"publish": own, "subscribe": own}},
    ]}});
    let server = start(&config.to_string())?;
    let [sys, few] = [Cli::new(&server)?.login("sys"), Cli::new(&server)?.login("few")];
    sys.apply(EVERYTHING, "--account A")?;
    let api = Client::for_api(&server, "console")?.login("a", "a");
    api.json(
        "POST",
        "/api/v1/messages",
        &json!({"kind": "subject", "name": "in.x", "payload": "1"}),
    )?
    .ok()?;
    mainstem_tests::protocols::retry(mainstem_tests::server::WAIT_TIMEOUT, || {
        anyhow::ensure!(api.get("/api/v1/topics")?.ok()?["items"][0]["messages"] == 1);
        Ok(())
    })?;
    for (yaml, text) in [
        ("queues: [{name: q}]", "access"),
        ("exchanges: [{name: e, type: direct}]", "access"),
        ("bindings: [{exchange: events, queue: jobs}]", "access"),
        ("policies: [{name: p, pattern: q, definition: {}}]", "access"),
        (
            "topics: [{name: own, config: {mainstem.from: secret}}]",
            "requires permission",
        ),
        ("schemas: [{subject: z, schema: {type: int}}]", "Not permitted"),
        (
            "schemas: [{subject: own, compatibility: none, schema: {type: int}}]",
            "Not permitted",
        ),
    ] {
        few.expect(yaml, "--dry-run", 1, text)?;
    }
    let export = few.export()?;
    assert!(
        !export.contains("topics:") && !export.contains("schemas:"),
        "{export}"
    );
    Ok(())
}

#[test]
fn a_fixture_creates_what_apply_does() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (topology, _) = EVERYTHING.split_once("policies:").unwrap_or_default();
    let yaml = format!(
        "{topology}streams: [{{name: S, subjects: s, discard: new, republish: {{src: s, dest: r}}}}]"
    );
    std::fs::write(directory.path().join("a.yaml"), &yaml)?;
    let server = start(&json!({"kafka": {"fixtures_dir": directory.path()}}).to_string())?;
    Cli::new(&server)?.expect(&yaml, "--check", 0, "").map(drop)
}

#[tokio::test]
async fn interrupted_writes_are_finished_by_the_next_run() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    let mut api = mainstem_tests::jetstream::Api::open(&server).await?;
    let none = serde_json::Value::Null;
    let topics = "topics: [{name: t, partitions: 2}, {name: reused}]";
    cli.apply(topics, PRUNE)?;
    // Both a creation and a deletion start with partition 0.
    api.call_ok("STREAM.DELETE.t:1", &none).await?;
    cli.expect(topics, "--check", 2, "interrupted")?;
    cli.apply(topics, PRUNE)?;
    api.call_ok("STREAM.DELETE.t", &none).await?;
    api.call_ok("STREAM.DELETE.reused", &none).await?;
    kafka::kcat(&server, &["-P", "-t", "reused"], "kept\n")?;
    api.call_ok("STREAM.INFO.t:1", &none).await?;
    cli.apply("{}", PRUNE)?;
    api.call_refused(10059, "STREAM.INFO.t:1", &none).await?;
    api.call_ok("STREAM.INFO.reused", &none).await.map(drop)
}
