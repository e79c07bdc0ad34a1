//! AMQP 0-9-1 tests with stock clients: on a single node, across a kill and restart, and on a cluster that loses a node.
#![allow(clippy::unwrap_used, reason = "a test that can not go on may panic")]

use anyhow::{Context, Result};
use mainstem_tests::clients::{self, check_amqp, check_celery, load_amqp};
use mainstem_tests::protocols::Nats;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::stomp::{Client, address, start, start_balanced_cluster, start_cluster};
use mainstem_tests::{amqp, watch};

use crate::management::support::endpoint;

mod bench;
mod compatibility;
mod delays;
mod deleted_queues;
mod fan_out_failover;
mod frames;
mod imported_users;
mod logins;
mod operate;
mod permissions;
mod protocols;
mod queue_settings;
mod retry_limit;
mod stomp_exchanges;
mod storage_limits;
mod unconfirmed;

fn amqp_url(server: &Server) -> Result<String> {
    Ok(format!("amqp://guest:guest@{}/%2F", server.address("amqp")?))
}

#[test]
fn pika_protocol_checks_pass() -> Result<()> {
    let server = start("")?;
    check_amqp(&amqp_url(&server)?, "all").with_context(|| format!("the broker wrote:\n{}", server.log()))
}

#[test]
fn pika_queue_checks_pass() -> Result<()> {
    let server = start("")?;
    check_amqp(&amqp_url(&server)?, "queues").with_context(|| format!("the broker wrote:\n{}", server.log()))
}

#[test]
fn amqplib_amqp091_go_and_lapin_work_on_one_node_and_on_three() -> Result<()> {
    for nodes in [vec![start("")?], start_balanced_cluster()?] {
        let all = [clients::Client::Node, clients::Client::Go, clients::Client::Rust];
        for (client, node) in all.into_iter().zip(nodes.iter().cycle()) {
            client.run_checks("amqp", &[amqp_url(node)?], &["work"])?;
        }
    }
    Ok(())
}

#[test]
fn celery_runs_tasks() -> Result<()> {
    let server = start("")?;
    check_celery(&amqp_url(&server)?).with_context(|| format!("the broker wrote:\n{}", server.log()))
}

#[test]
fn confirmed_messages_and_declarations_survive_a_kill() -> Result<()> {
    let mut server = start("")?;
    check_amqp(&amqp_url(&server)?, "store")?;
    server.restart(Signal::KILL)?;
    check_amqp(&amqp_url(&server)?, "verify").with_context(|| format!("the broker wrote:\n{}", server.log()))
}

#[test]
fn a_delay_queue_whose_creation_was_interrupted_is_completed() -> Result<()> {
    let mut server = start("kafka: {port: 0}")?;
    let deliver = |server: &Server| {
        check_amqp(&amqp_url(server)?, "store")?;
        check_amqp(&amqp_url(server)?, "verify")
    };
    deliver(&server)?;
    // A crash can leave the queue's stream without its consumer.
    let deletion = "CONSUMER.DELETE.$QUEUE_amq%2Edelay%2E896.queue";
    Nats::connect(&endpoint(&server, "")?)?.call(deletion, &serde_json::json!({}))?;
    server.restart(Signal::TERM)?;
    deliver(&server)
}

#[test]
fn gets_on_every_node_are_answered_when_their_queue_is_deleted() -> Result<()> {
    let nodes = start_cluster()?;
    let urls = nodes.iter().map(amqp_url).collect::<Result<Vec<_>>>()?;
    clients::Client::Python.run_checks("amqp_deleted_queue", &urls, &["gets"])
}

#[test]
fn each_node_of_three_serves_pika() -> Result<()> {
    let nodes = start_balanced_cluster()?;
    check_amqp(&amqp_url(&nodes[0])?, "store")?;
    check_amqp(&amqp_url(&nodes[1])?, "verify")?;
    for part in ["all", "queues"] {
        check_amqp(&amqp_url(&nodes[2])?, part)
            .with_context(|| format!("the broker wrote:\n{}", nodes[2].log()))?;
    }
    Ok(())
}

/// Kills each node in turn, so that some runs kill the queue's leader.
#[test]
fn confirmed_messages_survive_a_node_failure() -> Result<()> {
    for (victim, max_priority) in [(0, 0), (1, 0), (2, 0), (0, 3), (1, 3), (2, 3)] {
        let nodes = start_cluster()?;
        let urls = nodes.iter().map(amqp_url).collect::<Result<Vec<_>>>()?;
        load_amqp(&urls, (400, max_priority), || {
            nodes[victim].signal(Signal::KILL).unwrap()
        })
        .with_context(|| format!("without node {victim}, priorities up to {max_priority}"))?;
    }
    Ok(())
}

/// Returns the bytes written to the Raft log since startup.
fn raft_log_bytes_written(server: &Server) -> Result<f64> {
    let metrics = watch::get_text(server, "/metrics")?;
    let written = metrics
        .lines()
        .find_map(|line| line.strip_prefix("mainstem_log_batch_bytes_sum "));
    Ok(written.context("what the log has taken")?.parse()?)
}

#[tokio::test]
async fn a_message_for_many_queues_is_written_once() -> Result<()> {
    let mut server = start("")?;
    let body = "x".repeat(3000);
    let queues: Vec<String> = (0..50).map(|number| format!("q{number}")).collect();
    let mut client = amqp::Client::connect(amqp::address(&server)?).await?;
    for queue in &queues {
        client.declare(queue).await?;
        client.bind(queue, "all").await?;
    }
    client.enable_confirms().await?;
    for _ in 0..40 {
        client.publish_to_exchange("amq.direct", "all", &body).await?;
        assert!(matches!(
            client.next().await?,
            amqp::Event::Confirm { is_stored: true, .. }
        ));
    }
    let written = raft_log_bytes_written(&server)?;
    assert!(written < 250_000.0, "{written} bytes, of 6,000,000 in all queues");
    server.restart(Signal::KILL)?;
    for queue in &queues {
        let mut client = amqp::Client::connect(amqp::address(&server)?).await?;
        client.consume(queue, 40).await?;
        for _ in 0..40 {
            assert_eq!(client.next_delivery().await?.body, body);
        }
    }
    Ok(())
}
