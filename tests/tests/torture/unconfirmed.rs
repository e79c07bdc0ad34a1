//! AMQP publishers without confirms on both followers, while their queue's leader is frozen or killed. Every message must arrive
//! exactly once and in order, and no channel may close.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstem_tests::amqp::{Client, address};
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::random::Random;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::stomp::start_cluster;
use mainstem_tests::watch;
use serde_json::Value;

const QUEUE: &str = "jobs";
const BURST_INTERVAL: Duration = Duration::from_millis(20);
/// A burst is larger than a log entry, so that several proposals are in flight.
const BURST_MESSAGES: u64 = 10;
const MESSAGE_BYTES: usize = 8 << 10;

pub async fn run(rounds: usize, seed: u64) -> Result<()> {
    let mut random = Random::new(seed);
    for signal in [Signal::STOP, Signal::KILL].into_iter().cycle().take(rounds) {
        let nodes = start_cluster()?;
        let fault_after = Duration::from_millis(random.within(100..500));
        let result = lose_leader(&nodes, fault_after, signal).await;
        result.with_context(|| {
            format!(
                "{signal:?}\n{}",
                nodes.iter().map(Server::log).collect::<String>()
            )
        })?;
    }
    Ok(())
}

/// Waits until one of `nodes` leads the queue, and the others are current. Returns its index.
async fn await_leader(nodes: &[&Server]) -> Result<usize> {
    until("the queue has a leader", async || {
        let mut api = Api::open(nodes[0]).await?;
        let info = api.call_ok("STREAM.INFO.$QUEUE_jobs", &Value::Null);
        let info = tokio::time::timeout(Duration::from_secs(1), info).await??;
        let group = &info["cluster"];
        let current = (0..2_usize).filter(|n| group["replicas"][n]["current"] == true);
        ensure!(current.count() + 1 >= nodes.len(), "{group}");
        Ok(nodes.iter().position(|node| {
            watch::get_json(node, "/varz").is_ok_and(|varz| varz["server_name"] == group["leader"])
        }))
    })
    .await
}

async fn lose_leader(nodes: &[Server], fault_after: Duration, signal: Signal) -> Result<()> {
    let connect = async |node: &Server| Client::connect(address(node)?).await;
    connect(&nodes[0]).await?.declare(QUEUE).await?;
    let mut followers: Vec<&Server> = nodes.iter().collect();
    let leader = await_leader(&followers).await?;
    let leader = followers.remove(leader);
    let first = connect(followers[0]).await?;
    let second = connect(followers[1]).await?;
    let has_failed_over = AtomicBool::new(false);
    let fail_over = async {
        tokio::time::sleep(fault_after).await;
        leader.signal(signal)?;
        await_leader(&followers).await?;
        has_failed_over.store(true, Ordering::Relaxed);
        // A frozen leader still has the first attempts in its sockets.
        if signal == Signal::STOP {
            leader.signal(Signal::CONT)?;
        }
        anyhow::Ok(())
    };
    let (first_count, second_count, ()) = tokio::try_join!(
        publish(first, 0, &has_failed_over),
        publish(second, 1, &has_failed_over),
        fail_over
    )?;
    drain(connect(followers[0]).await?, [first_count, second_count]).await
}

/// Publishes numbered messages until the failover has ended, and returns their count.
async fn publish(mut client: Client, publisher: usize, has_failed_over: &AtomicBool) -> Result<u64> {
    let mut count = 0;
    while !has_failed_over.load(Ordering::Relaxed) {
        for _ in 0..BURST_MESSAGES {
            client
                .publish(QUEUE, &format!("{publisher}{count:MESSAGE_BYTES$}"))
                .await?;
            count += 1;
        }
        tokio::time::sleep(BURST_INTERVAL).await;
    }
    // The confirm of one more message shows that the channel has stayed open.
    client.enable_confirms().await?;
    ensure!(
        client
            .publish_confirmed(QUEUE, &format!("{publisher}{count}"))
            .await?
    );
    Ok(count + 1)
}

async fn drain(mut client: Client, sent: [u64; 2]) -> Result<()> {
    client.consume(QUEUE, 0).await?;
    let mut next = [0; 2];
    while next != sent {
        let delivery = client.next_delivery().await?;
        client.ack(delivery.tag, false).await?;
        let (publisher, number) = delivery.body.split_at(1);
        let expected = &mut next[publisher.parse::<usize>()?];
        let number: u64 = number.trim().parse()?;
        // Leadership returns to a resumed node, which can redeliver.
        if delivery.redelivered && number < *expected {
            continue;
        }
        ensure!(
            number == *expected,
            "publisher {publisher}: got message {number} instead of {expected}"
        );
        *expected += 1;
    }
    Ok(())
}
