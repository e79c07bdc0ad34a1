//! Behaviour of RabbitMQ that applications rely on.

use anyhow::{Context, Result, ensure};
use mainstem_tests::amqp::{Client, address};
use mainstem_tests::clients;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::stomp::{start, start_balanced_cluster, start_cluster};
use serde_json::json;

use crate::amqp::operate::{run_json, run_ok};

fn run_pika_checks(server: &Server, vhost: &str, checks: &[&str]) -> Result<()> {
    let url = format!("amqp://guest:guest@{}/{vhost}", address(server)?);
    clients::Client::Python
        .run_checks("amqp_compatibility", &[&[&*url], checks].concat(), checks)
        .with_context(|| server.log())
}

#[test]
fn queues_behave_as_in_rabbitmq() -> Result<()> {
    let checks = [
        "declarations",
        "raised_prefetch",
        "length_limits",
        "dead_letters",
        "requeue_order",
        "delivery_limit",
        "ttl_zero",
        "stream_filters",
        "consumer_timeout",
        "single_active_consumer",
        "quorum_priorities",
        "retry_types",
        "retries_end_at_the_delivery_limit",
    ];
    run_pika_checks(&start("")?, "%2F", &checks)?;
    run_pika_checks(&start_balanced_cluster()?[1], "%2F", &checks)
}

#[test]
fn a_busy_consumer_gets_backpressure() -> Result<()> {
    run_pika_checks(
        &start("amqp: {write_deadline: 100ms}\nlimits: {max_pending: 8MiB}")?,
        "%2F",
        &["busy_consumer"],
    )
}

#[test]
fn returned_deliveries_are_not_overtaken() -> Result<()> {
    let checks = ["shared_prefetch_keeps_order"];
    run_pika_checks(&start("")?, "%2F", &checks)?;
    run_pika_checks(&start_balanced_cluster()?[1], "%2F", &checks)
}

#[tokio::test]
async fn unacknowledged_messages_come_first_after_a_kill() -> Result<()> {
    let mut server = start("")?;
    let mut client = Client::connect(address(&server)?).await?;
    client.declare("q").await?;
    client.enable_confirms().await?;
    for body in ["0", "1", "2", "3"] {
        ensure!(client.publish_confirmed("q", body).await?);
    }
    // The receipt for this ACK proves that the earlier delivery is on disk too.
    let mut holder = mainstem_tests::stomp::Client::connect(server.address("stomp")?)?;
    holder.subscribe(
        "0",
        "/amq/queue/q",
        "client-individual",
        &[("prefetch-count", "2")],
    )?;
    holder.message()?;
    let second = holder.message()?;
    holder.send_with_receipt("ACK", &[("id", second.header("ack"))], "")?;
    server.restart(Signal::KILL)?;
    let mut client = Client::connect(address(&server)?).await?;
    client.consume("q", 10).await?;
    for body in ["0", "2", "3"] {
        assert_eq!(client.next_delivery().await?.body, body);
    }
    Ok(())
}

#[tokio::test]
async fn cc_reaches_a_durable_subscription_once() -> Result<()> {
    let server = start("")?;
    let mut subscriber = mainstem_tests::stomp::Client::connect(server.address("stomp")?)?;
    subscriber.subscribe("0", "/topic/b", "auto", &[("durable", "true")])?;
    let mut client = Client::connect(address(&server)?).await?;
    client.enable_confirms().await?;
    // The headers {"CC": ["b"]}.
    let properties = b"\x20\0\0\0\0\x0e\x02CCA\0\0\0\x06S\0\0\0\x01b";
    for key in ["a", "b", "c"] {
        client.publish_with("amq.topic", key, properties, key).await?;
        client.next().await?;
        assert_eq!(subscriber.message()?.body, key);
    }
    Ok(())
}

#[tokio::test]
async fn a_rejecting_policy_drops_no_queued_message() -> Result<()> {
    let server = start("")?;
    let mut client = Client::connect(address(&server)?).await?;
    client.declare("q").await?;
    client.enable_confirms().await?;
    for body in ["0", "1", "2"] {
        ensure!(client.publish_confirmed("q", body).await?);
    }
    run_ok(
        &server,
        "policy set p q max-length=1 overflow=reject-publish",
        &[],
    )?;
    ensure!(!client.publish_confirmed("q", "3").await?);
    assert_eq!(run_json(&server, "queue info q")?["messages_ready"], 3);
    Ok(())
}

#[test]
fn an_import_creates_virtual_hosts_and_names_what_it_skips() -> Result<()> {
    let definitions = json!({
        "vhosts": [{ "name": "eu/shop", "limits": { "max-queues": 5 } }],
        "parameters": [{ "vhost": "eu/shop", "component": "shovel", "name": "mover" }],
        "policies": [
            { "vhost": "eu/shop", "name": "a", "pattern": "^(?!amq\\.)", "definition": { "alternate-exchange": "amq.fanout" } },
            { "vhost": "eu/shop", "name": "b", "pattern": "^strays", "definition": { "delivery-limit": 0 } },
        ],
        "exchanges": [{ "vhost": "eu/shop", "name": "shop" }],
        "queues": [{ "vhost": "eu/shop", "name": "strays", "arguments": { "x-ha-policy": "all" } }],
        "bindings": [{ "vhost": "eu/shop", "source": "amq.fanout", "destination": "strays" }],
    });
    for mut nodes in [vec![start("")?], start_cluster()?] {
        std::fs::write(nodes[0].dir().join("all.json"), definitions.to_string())?;
        let warnings = run_json(&nodes[0], "definitions import all.json")?["warnings"].to_string();
        ensure!(
            ["mover", "limits", "x-ha-policy"]
                .iter()
                .all(|what| warnings.contains(what)),
            "{warnings}"
        );
        assert_eq!(run_json(&nodes[0], "queue ls")?, json!([]));
        if let [standalone] = &mut nodes[..] {
            standalone.restart(Signal::KILL)?;
        }
        nodes
            .iter()
            .try_for_each(|node| run_pika_checks(node, "eu%2Fshop", &["imported"]))?;
        ensure!(run_pika_checks(&nodes[0], "%24SYS", &["declarations"]).is_err());
    }
    Ok(())
}
