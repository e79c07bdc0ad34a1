//! Messages for many queues that are in flight when their leader is lost.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use mainstem_tests::amqp::{Client, Event, address};
use mainstem_tests::jetstream::Api;
use mainstem_tests::stomp::start_cluster;
use mainstem_tests::watch;
use mainstem_tests::wire::Wire;
use serde_json::Value;

use super::raft_log_bytes_written;

#[tokio::test]
async fn a_resent_fan_out_keeps_its_order_and_is_not_copied_for_each_queue() -> Result<()> {
    let nodes = start_cluster()?;
    watch::until(&nodes[0], "/raftz", |raftz| raftz["$SYS"]["_meta_"]["size"] == 3).await?;
    let queues: Vec<String> = (0..60).map(|number| format!("q{number}")).collect();
    let mut client = Client::connect(address(&nodes[0])?).await?;
    for queue in &queues {
        client.declare(queue).await?;
        client.bind(queue, "all").await?;
    }
    let mut api = Api::open(&nodes[0]).await?;
    let mut groups = BTreeSet::new();
    let mut info = Value::Null;
    for queue in &queues {
        info = api
            .call_ok(&format!("STREAM.INFO.$QUEUE_{queue}"), &Value::Null)
            .await?;
        groups.insert(info["cluster"]["raft_group"].to_string());
    }
    let mut leader = None;
    for (number, node) in nodes.iter().enumerate() {
        if Wire::open(node.nats_address()?).await?.info().await?["server_name"] == info["cluster"]["leader"] {
            leader = Some(number);
        }
    }
    let leader = leader.context("the queue has no leader")?;
    let follower = &nodes[(leader + 1) % 3];
    let mut client = Client::connect(address(follower)?).await?;
    client.enable_confirms().await?;
    // There are more messages than proposals in flight, so some are buffered without having been sent.
    let bodies: Vec<String> = (10..34).map(|number| number.to_string().repeat(35_000)).collect();
    client
        .publish_to_exchange("amq.direct", "all", &bodies[0])
        .await?;
    client.next().await?;

    nodes[leader].pause()?;
    for body in &bodies[1..] {
        client.publish_to_exchange("amq.direct", "all", body).await?;
    }
    while !matches!(
        client.next().await?,
        Event::Confirm {
            tag: 24,
            is_stored: true,
            ..
        }
    ) {}
    for queue in queues.iter().step_by(7) {
        let mut client = Client::connect(address(follower)?).await?;
        ensure!(client.declare(queue).await? == 24, "{queue}");
        client.consume(queue, 24).await?;
        for body in &bodies {
            ensure!(client.next_delivery().await?.body == *body, "{queue}");
        }
    }
    let written = raft_log_bytes_written(follower)?;
    let once_per_group = f64::from(u32::try_from(groups.len() * bodies.concat().len())?);
    ensure!(
        written < 2.0 * once_per_group,
        "{written} bytes instead of {once_per_group}"
    );
    Ok(())
}
