//! Queue settings that operators control: the default type, retry policies, the consumer timeout, and ignored arguments.

use anyhow::{Result, ensure};
use mainstem_tests::amqp::{Client, address};
use mainstem_tests::http;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use mainstem_tests::stomp::{self, start, start_cluster};
use serde_json::json;

use crate::amqp::operate::{run_json, run_ok};
use crate::management::access::USERS;

#[tokio::test]
async fn the_default_type_applies_only_to_new_durable_queues() -> Result<()> {
    let nodes = start_cluster()?;
    let api = http::Client::for_api(&nodes[0], "management")?;
    let put = |path: &str, body| api.json("PUT", &format!("/api/{path}"), &body)?.ok();
    let mut client = Client::connect(address(&nodes[1])?).await?;
    client.declare("old").await?;
    ensure!(put("vhosts/%2F", json!({"default_queue_type": "fast"})).is_err());
    for kind in ["stream", "quorum"] {
        put("vhosts/%2F", json!({"default_queue_type": kind}))?;
        for name in ["old", kind, kind] {
            client.declare(name).await?;
        }
        let expiring = put(
            "queues/%2F/expiring",
            json!({"durable": true, "arguments": {"x-message-ttl": 5}}),
        );
        assert_eq!(expiring.is_ok(), kind == "quorum");
    }
    put("vhosts/%2F", json!({}))?;
    client
        .declare_with("typed", &[("x-queue-type", "classic")])
        .await?;
    put("queues/%2F/transient", json!({"durable": false}))?;
    put(
        "queues/%2F/temporary",
        json!({"durable": true, "auto_delete": true}),
    )?;
    for name in ["old", "typed", "transient", "temporary"] {
        assert_eq!(
            api.get(&format!("/api/queues/%2F/{name}"))?.ok()?["type"],
            "classic",
            "{name}"
        );
    }
    for kind in ["stream", "quorum"] {
        assert_eq!(api.get(&format!("/api/queues/%2F/{kind}"))?.ok()?["type"], kind);
    }

    let mut copy = start("")?;
    std::fs::write(
        copy.dir().join("all.json"),
        run_json(&nodes[2], "definitions export")?.to_string(),
    )?;
    assert_eq!(
        run_json(&copy, "definitions import all.json")?["warnings"],
        json!([])
    );
    copy.restart(Signal::KILL)?;
    Client::connect(address(&copy)?).await?.declare("new").await?;
    assert_eq!(
        run_json(&copy, "queue info new")?["arguments"]["x-queue-type"],
        "quorum"
    );
    assert_eq!(
        run_json(&copy, "queue info old")?["arguments"]["x-queue-type"],
        "classic"
    );
    Ok(())
}

#[test]
fn only_an_unrestricted_administrator_sets_the_default_type() -> Result<()> {
    let server = start(USERS)?;
    for (user, vhost, is_allowed) in [
        ("operator", "%2F", false),
        ("limited", "%2F", false),
        ("tenant", "%24G", false),
        ("admin", "%2F", true),
        ("sys", "new", true),
    ] {
        let api = http::Client::for_api(&server, "management")?.login(user, "tulip");
        let path = format!("/api/vhosts/{vhost}");
        let outcome = api
            .json("PUT", &path, &json!({"default_queue_type": "quorum"}))?
            .ok();
        assert_eq!(outcome.is_ok(), is_allowed, "{user}: {outcome:?}");
        if is_allowed {
            assert_eq!(api.get(&path)?.ok()?["default_queue_type"], "quorum");
        }
    }
    Ok(())
}

#[tokio::test]
async fn retry_delays_and_priorities_survive_a_kill() -> Result<()> {
    let mut server = start("")?;
    run_ok(
        &server,
        "queue declare q -a x-queue-type=quorum -a x-delayed-retry-type=disabled",
        &[],
    )?;
    let policy = "policy set p q delayed-retry-type=returned";
    ensure!(run_ok(&server, policy, &[]).is_err());
    run_ok(&server, policy, &["delayed-retry-min=3600000"])?;
    let mut client = stomp::Client::connect(server.address("stomp")?)?;
    client.subscribe("0", "/amq/queue/q", "client-individual", &[])?;
    // The receipt for the ACK proves that the earlier delay is on disk too.
    for command in ["NACK", "ACK"] {
        run_ok(&server, "queue publish q", &[command])?;
        let message = client.message()?;
        assert_eq!(message.body, command);
        client.send_with_receipt(command, &[("id", message.header("ack"))], "")?;
    }
    client.send_with_receipt("UNSUBSCRIBE", &[("id", "0")], "")?;
    for priority in ["1", "2"] {
        client.send_with_receipt(
            "SEND",
            &[("destination", "/amq/queue/q"), ("priority", priority)],
            priority,
        )?;
    }
    server.restart(Signal::KILL)?;
    let mut client = Client::connect(address(&server)?).await?;
    client.consume("q", 10).await?;
    for body in ["2", "1"] {
        assert_eq!(client.next_delivery().await?.body, body);
    }
    // A purge removes the delayed message, and keeps the two that the client holds.
    assert_eq!(run_json(&server, "queue purge q --force")?["messages"], 1);
    assert_eq!(run_json(&server, "queue info q")?["messages_unacknowledged"], 2);
    Ok(())
}

#[tokio::test]
async fn the_broker_wide_consumer_timeout_is_a_default() -> Result<()> {
    let server = start("amqp: {consumer_timeout: 100ms}")?;
    run_ok(
        &server,
        "queue declare patient -a x-consumer-timeout=3600000",
        &[],
    )?;
    let mut client = Client::connect(address(&server)?).await?;
    client.consume("patient", 1).await?;
    let api = http::Client::for_api(&server, "management")?;
    retry(WAIT_TIMEOUT, || {
        ensure!(api.get("/api/consumers")?.ok()?[0]["consumer_timeout"] == 3_600_000);
        Ok(())
    })?;
    let mut client = Client::connect(address(&server)?).await?;
    client.declare("q").await?;
    client.publish("q", "held").await?;
    client.consume("q", 1).await?;
    client.next_delivery().await?;
    let error = format!("{:#}", client.next().await.unwrap_err());
    ensure!(error.contains("Timeout value used: 100 ms"), "{error}");
    ensure!(error.contains("amqp.consumer_timeout"), "{error}");
    Ok(())
}

#[tokio::test]
async fn ignored_arguments_are_logged_once_and_shown() -> Result<()> {
    let server = start("")?;
    let mut client = Client::connect(address(&server)?).await?;
    let arguments = [
        ("x-delayed-retry-type", "all"),
        ("x-plugin", "on"),
        ("x-queue-mode", "lazy"),
    ];
    for name in ["a", "a", "b"] {
        client.declare_with(name, &arguments).await?;
    }
    assert_eq!(
        run_json(&server, "queue info b")?["ignored_arguments"],
        json!(arguments.map(|(name, _)| name))
    );

    let api = http::Client::for_api(&server, "management")?;
    let queue = json!({"name": "imported", "arguments": {"x-last": 7, "x-max-length": 1, "note": "a"}});
    api.json("PUT", "/api/queues/%2F/put", &queue)?.ok()?;
    api.json("POST", "/api/definitions", &json!({"queues": [queue]}))?
        .ok()?;
    for name in ["put", "imported"] {
        let shown = api.get(&format!("/api/queues/%2F/{name}"))?.ok()?;
        assert_eq!(shown["ignored_arguments"], json!(["x-last"]));
        assert_eq!(shown["arguments"]["x-last"], 7);
    }
    server.await_log("x-last")?;
    for (name, _) in arguments {
        assert_eq!(server.log().matches(name).count(), 1, "{name}");
    }
    Ok(())
}
