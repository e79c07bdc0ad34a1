//! Operator tools for queues: `mainstem queue`, `exchange`, `policy` and `definitions`, `/amqpz`, and metrics.

use std::process::{Command, Output, Stdio};

use anyhow::{Result, ensure};
use mainstem_tests::amqp::{Client, address};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Server;
use mainstem_tests::stomp::{self, start, start_cluster, start_cluster_with};
use mainstem_tests::{binaries, watch};
use serde_json::{Value, json};

fn run(server: &Server, line: &str, extra_args: &[&str]) -> Result<Output> {
    // Resolve symbolic links: under another name, the binary would act as `nats-server`.
    let output = Command::new(std::fs::canonicalize(binaries::broker()?)?)
        .args(line.split(' '))
        .args(extra_args)
        .args(["--server", &format!("nats://{}", server.nats_address()?)])
        .current_dir(server.dir())
        .stdin(Stdio::null())
        .timed_output()?;
    Ok(output)
}

/// Runs a CLI command that must succeed, and returns its stdout.
pub(super) fn run_ok(server: &Server, line: &str, extra_args: &[&str]) -> Result<String> {
    let output = run(server, line, extra_args)?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{line}: {stderr}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a CLI command with `--json` and parses its output.
pub(super) fn run_json(server: &Server, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&run_ok(server, line, &["--json"])?)?)
}

/// Runs a CLI command that must fail, and returns its stderr.
fn run_failing(server: &Server, line: &str) -> Result<String> {
    let output = run(server, line, &[])?;
    ensure!(!output.status.success(), "{line} succeeds");
    Ok(String::from_utf8(output.stderr)?)
}

#[tokio::test]
async fn the_cli_inspects_and_manages_queues() -> Result<()> {
    let server = start("")?;
    run_ok(&server, "queue declare jobs --arg x-max-length=10", &[])?;
    for body in ["a", "b", "c"] {
        run_ok(&server, "queue publish jobs", &[body])?;
    }
    let mut client = Client::connect(address(&server)?).await?;
    client.consume("jobs", 1).await?;
    let message = client.next_delivery().await?;
    assert_eq!((&*message.body, message.redelivered), ("a", false));
    let queue = &run_json(&server, "queue ls")?[0];
    let counts = ["messages_ready", "messages_unacknowledged", "consumers"].map(|name| queue[name].clone());
    assert_eq!(counts, [json!(2), json!(1), json!(1)], "{queue}");
    assert_eq!(queue["arguments"]["x-max-length"], 10, "{queue}");
    let in_use = run_failing(&server, "queue delete jobs --if-unused --force")?;
    ensure!(in_use.contains("in use"), "{in_use}");
    drop(client);
    // Without `--ack`, `queue get` leaves the messages in the queue, in order.
    watch::until_metric(&server, "mainstem_queue_unacknowledged_messages 0").await?;
    assert_eq!(
        run_ok(&server, "queue get jobs -n 2", &[])?,
        "a (redelivered)\nb\n"
    );
    watch::until_metric(&server, "mainstem_queue_ready_messages 3").await?;
    assert_eq!(run_ok(&server, "queue get jobs --ack", &[])?, "a (redelivered)\n");
    assert_eq!(
        run_json(&server, "queue purge jobs --force")?,
        json!({ "messages": 2 })
    );
    run_ok(&server, "queue delete jobs --force", &[])?;
    let gone = run_failing(&server, "queue info jobs")?;
    ensure!(gone.contains("queue jobs not found"), "{gone}");
    Ok(())
}

#[tokio::test]
async fn cli_errors_name_their_cause() -> Result<()> {
    let server = start("")?;
    for (line, what) in [
        ("queue delete nowhere --force", "no queue 'nowhere'"),
        ("queue purge nowhere --force", "no queue 'nowhere'"),
        ("queue publish nowhere x", "cannot publish to queue nowhere"),
        ("queue get nowhere", "queue nowhere not found"),
        ("queue declare q --arg x-new=1", "unknown arg 'x-new'"),
        ("queue purge nowhere", "needs --force"),
        (
            "exchange delete nowhere --force",
            "exchange \"nowhere\" not found",
        ),
        ("exchange bind amq.direct nowhere", "no queue 'nowhere'"),
        ("exchange declare e --type none", "unknown exchange type"),
        ("policy set p ( max-length=1", "invalid pattern \"(\""),
        ("policy rm p", "policy \"p\" not found"),
        ("definitions import nothing.json", "cannot read nothing.json"),
    ] {
        let stderr = run_failing(&server, line)?;
        ensure!(stderr.contains(what), "{line}: {stderr}");
    }
    Ok(())
}

#[tokio::test]
async fn the_cli_manages_exchanges_and_bindings() -> Result<()> {
    let server = start("")?;
    run_ok(&server, "queue declare new", &[])?;
    run_ok(&server, "exchange declare shop --type topic", &[])?;
    run_ok(&server, "exchange bind shop new --key orders.*", &[])?;
    let shop = run_json(&server, "exchange info shop")?;
    assert_eq!(shop["type"], "topic");
    let binding = &shop["bindings"][0];
    assert_eq!(
        (&binding["destination"], &binding["routing_key"]),
        (&json!("new"), &json!("orders.*"))
    );
    run_ok(&server, "exchange unbind shop new --key orders.*", &[])?;
    assert_eq!(run_json(&server, "exchange info shop")?["bindings"], json!([]));
    run_ok(&server, "exchange delete shop --force", &[])?;
    let names = run_json(&server, "exchange ls")?;
    ensure!(
        names
            .as_array()
            .is_some_and(|all| all.iter().all(|one| one["name"] != "shop")),
        "{names}"
    );
    Ok(())
}

const DEFINITIONS: &str = r#"{
    "rabbit_version": "4.2.5",
    "users": [{ "name": "shop", "password_hash": "s3cret", "tags": [] }],
    "vhosts": [{ "name": "/" }],
    "permissions": [{ "user": "shop", "vhost": "/", "configure": "", "write": ".*", "read": ".*" }],
    "policies": [{
        "vhost": "/", "name": "short", "pattern": "^new", "apply-to": "queues", "priority": 1,
        "definition": { "max-length": 2, "overflow": "reject-publish" }
    }],
    "queues": [
        { "name": "new", "vhost": "/", "durable": true, "auto_delete": false, "arguments": { "x-queue-type": "quorum" } },
        { "name": "wrong", "vhost": "/", "durable": true, "auto_delete": false, "arguments": { "x-expires": 0 } }
    ],
    "exchanges": [
        { "name": "shop", "vhost": "/", "type": "topic", "durable": true, "auto_delete": false, "internal": false, "arguments": {} }
    ],
    "bindings": [
        { "source": "shop", "vhost": "/", "destination": "new", "destination_type": "queue", "routing_key": "orders.#", "arguments": {} }
    ]
}"#;

#[tokio::test]
async fn rabbitmq_definitions_are_imported_and_exported() -> Result<()> {
    let server = start("")?;
    std::fs::write(server.dir().join("rabbit.json"), DEFINITIONS)?;
    let output = run(&server, "definitions import rabbit.json", &[])?;
    let stdout = String::from_utf8(output.stdout)?;
    let stderr = String::from_utf8(output.stderr)?;
    ensure!(!output.status.success(), "one queue can not be made");
    ensure!(
        stderr.contains("queue wrong: ") && stderr.contains("invalid arg 'x-expires'"),
        "{stderr}"
    );
    ensure!(
        stderr.contains("1 queues, 1 exchanges, 1 bindings and 1 policies"),
        "{stderr}"
    );
    ensure!(
        stdout.contains("- name: \"shop\"") && !stdout.contains("s3cret"),
        "{stdout}"
    );
    // The imported policy limits the queue, although the queue's own arguments set no limit.
    let mut client = Client::connect(address(&server)?).await?;
    client.enable_confirms().await?;
    let stored = [
        client.publish_confirmed("new", "a").await?,
        client.publish_confirmed("new", "b").await?,
        client.publish_confirmed("new", "c").await?,
    ];
    assert_eq!(stored, [true, true, false]);
    assert_eq!(run_json(&server, "queue info new")?["policy"], "short");
    run_ok(&server, "policy rm short", &[])?;
    ensure!(client.publish_confirmed("new", "c").await?, "the policy is gone");

    run_ok(&server, "definitions export ours.json", &[])?;
    let ours = std::fs::read_to_string(server.dir().join("ours.json"))?;
    let other = start("")?;
    std::fs::write(other.dir().join("ours.json"), &ours)?;
    run_ok(&other, "definitions import ours.json", &[])?;
    assert_eq!(run_ok(&other, "definitions export", &[])?, ours);
    let ours: Value = serde_json::from_str(&ours)?;
    let theirs: Value = serde_json::from_str(DEFINITIONS)?;
    for kind in ["exchanges", "bindings"] {
        assert_eq!(ours[kind], theirs[kind]);
    }
    assert_eq!(ours["queues"][0], theirs["queues"][0]);
    Ok(())
}

#[tokio::test]
async fn a_policy_dead_letters_rejected_publishes() -> Result<()> {
    let server = start("")?;
    run_ok(&server, "queue declare dead", &[])?;
    run_ok(&server, "queue declare full", &[])?;
    let dead_letter_args = "dead-letter-exchange= dead-letter-routing-key=dead";
    let line = format!("policy set p ^full max-length=1 overflow=reject-publish-dlx {dead_letter_args}");
    run_ok(&server, &line, &[])?;
    let mut client = Client::connect(address(&server)?).await?;
    client.enable_confirms().await?;
    let stored = [
        client.publish_confirmed("full", "a").await?,
        client.publish_confirmed("full", "b").await?,
    ];
    assert_eq!(stored, [true, false]);
    assert_eq!(run_ok(&server, "queue get dead --ack", &[])?, "b\n");
    Ok(())
}

#[tokio::test]
async fn a_policy_applies_on_all_nodes() -> Result<()> {
    let nodes = start_cluster()?;
    for (node, queue) in nodes.iter().zip(["q0", "q1", "q2"]) {
        run_ok(node, "queue declare", &[queue])?;
    }
    run_ok(
        &nodes[0],
        "policy set short ^q max-length=1 overflow=reject-publish",
        &[],
    )?;
    run_ok(&nodes[1], "queue declare q3", &[])?;
    for (number, queue) in ["q0", "q1", "q2", "q3"].into_iter().enumerate() {
        let mut client = Client::connect(address(&nodes[(number + 1) % 3])?).await?;
        client.enable_confirms().await?;
        let stored = [
            client.publish_confirmed(queue, "a").await?,
            client.publish_confirmed(queue, "b").await?,
        ];
        assert_eq!(stored, [true, false], "{queue}");
    }
    let queues = run_json(&nodes[2], "queue ls")?;
    let ready = queues
        .as_array()
        .into_iter()
        .flatten()
        .map(|queue| queue["messages_ready"].as_u64());
    assert_eq!(ready.collect::<Vec<_>>(), [Some(1); 4], "{queues}");
    Ok(())
}

#[test]
fn a_queue_too_large_to_replicate_does_not_fall_back_to_one_replica() -> Result<()> {
    let nodes = start_cluster_with(&binaries::broker()?, "streams: { max_store: 10MB }")?;
    let declare = "queue declare q --arg x-queue-type=stream --arg x-max-length-bytes=";
    let stderr = run_failing(&nodes[0], &format!("{declare}15000000"))?;
    ensure!(stderr.contains("insufficient storage"), "{stderr}");
    run_ok(&nodes[0], &format!("{declare}5000000"), &[])?;
    let info = run_json(&nodes[0], "stream info $QUEUE_q")?;
    assert_eq!(info["config"]["num_replicas"], 3, "{info}");
    Ok(())
}

#[tokio::test]
async fn connections_are_listed() -> Result<()> {
    let server = start("")?;
    let mut reader = Client::connect(address(&server)?).await?;
    reader.declare("jobs").await?;
    reader.consume("jobs", 5).await?;
    let _idle = Client::connect(address(&server)?).await?;
    let amqpz = watch::get_json(&server, "/amqpz?consumers=1&limit=1")?;
    assert_eq!(amqpz["connected"], 2, "{amqpz}");
    let first = &amqpz["connections"][0];
    assert_eq!(
        (&first["channels"], &first["consumers"]),
        (&json!(1), &json!(1)),
        "{amqpz}"
    );
    assert_eq!(first["consumer_list"][0]["queue"], "jobs");
    let rest = watch::get_json(&server, &format!("/amqpz?after={}", amqpz["next"]))?;
    assert_eq!(rest["connections"].as_array().map(Vec::len), Some(1), "{rest}");
    assert_eq!(rest["connections"][0]["consumers"], 0);
    Ok(())
}

#[test]
fn stomp_consumers_on_all_nodes_get_an_error_when_their_queue_is_deleted() -> Result<()> {
    for nodes in [vec![start("")?], start_cluster()?] {
        let mut readers = Vec::new();
        for node in &nodes {
            // With prefetch 1 a reader's window can be full; with prefetch 2 it is still waiting for messages.
            for prefetch in ["1", "2"] {
                let mut reader = stomp::Client::connect(stomp::address(node)?)?;
                reader.subscribe("0", "/queue/q", "client", &[("prefetch-count", prefetch)])?;
                if prefetch == "1" {
                    reader.put("/queue/q", "one")?;
                }
                readers.push(reader);
            }
        }
        run_ok(&nodes[0], "queue delete q --force", &[])?;
        for mut reader in readers {
            let error_frame = loop {
                match reader.frame()? {
                    frame if frame.command == "MESSAGE" => {}
                    frame => break frame,
                }
            };
            assert_eq!(error_frame.command, "ERROR");
            assert!(
                error_frame.header("message").contains("was deleted"),
                "{error_frame:?}"
            );
        }
    }
    Ok(())
}
