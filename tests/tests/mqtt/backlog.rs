//! Stored messages wait on disk until their reader has room for them.

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish, Wire, id};
use mainstem_tests::operator::until;
use mainstem_tests::watch;

/// The connection is closed if a small part of the backlog waits in its output.
const CONFIG: &str = "limits: { max_pending: 3MiB }";
const COUNT: u8 = 30;

fn large(number: u8) -> Publish {
    Publish::new(&format!("large/{number}"), vec![number; 700_000]).qos(1)
}

async fn publish_all(broker: &Broker, message: impl Fn(u8) -> Publish) -> Result<()> {
    let mut publisher = Login::v5("publisher").connect(broker.address()?).await?;
    for number in 0..COUNT {
        publisher.publish(&message(number)).await?;
    }
    Ok(())
}

/// Receives all messages in order, without acknowledging them.
async fn receive_all(client: &mut Wire) -> Result<Vec<Publish>> {
    let mut messages = Vec::new();
    for number in 0..COUNT {
        let message = client.message().await?;
        ensure!(
            message.payload == large(number).payload,
            "{number}: {}",
            message.topic
        );
        messages.push(message);
    }
    Ok(messages)
}

#[tokio::test]
async fn a_session_gets_a_backlog_and_its_resends_that_exceed_max_pending() -> Result<()> {
    let broker = Broker::start_with(CONFIG)?;
    let login = Login::v5("device").persistent();
    let mut client = login.connect(broker.address()?).await?;
    client.subscribe("large/#", 1).await?;
    publish_all(&broker, large).await?;
    let first = receive_all(&mut client).await?;
    client.disconnect().await?;
    // A connection that ends before its resends do loses none.
    let mut client = login.connect(broker.address()?).await?;
    client.message().await?;
    drop(client);
    let mut client = login.connect(broker.address()?).await?;
    for (first, again) in first.iter().zip(receive_all(&mut client).await?) {
        assert!(again.dup && again.packet_id == first.packet_id);
        client.acknowledge(&again).await?;
    }
    assert!(client.round_trip().await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn a_stalled_member_leaves_large_messages_to_the_others() -> Result<()> {
    let broker = Broker::start_with(CONFIG)?;
    let mut stalled = Login::v5("stalled").connect(broker.address()?).await?;
    stalled.subscribe("$share/g/large/#", 1).await?;
    publish_all(&broker, large).await?;
    let mut other = Login::v5("other").connect(broker.address()?).await?;
    other.subscribe("$share/g/large/#", 1).await?;
    let taken = other.receive_and_ack().await?.payload[0];
    // The stalled member is still connected, and has the messages before that one.
    for number in 0..taken {
        assert_eq!(stalled.receive_and_ack().await?.payload[0], number);
    }
    assert!(taken > 0);
    Ok(())
}

#[tokio::test]
async fn large_retained_messages_are_read_as_they_are_sent() -> Result<()> {
    let broker = Broker::start_with(CONFIG)?;
    publish_all(&broker, |number| large(number).retained()).await?;
    let mut clients = Vec::new();
    for qos in [0, 1, 0] {
        let mut client = Login::v5("").connect(broker.address()?).await?;
        client.subscribe("large/#", qos).await?;
        clients.push(client);
    }
    // The earlier subscribers do not read while the later ones do.
    for mut client in clients.into_iter().rev() {
        let mut numbers = Vec::new();
        for _ in 0..COUNT {
            numbers.push(client.message().await?.payload[0]);
        }
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..COUNT));
        assert!(client.round_trip().await?.is_empty());
    }
    Ok(())
}

#[tokio::test]
async fn few_large_messages_are_queued_behind_a_full_window() -> Result<()> {
    let broker = Broker::start()?;
    let login = Login::v5("device").with(id::RECEIVE_MAXIMUM, 1_u32);
    let mut client = login.connect(broker.address()?).await?;
    client.subscribe("large/#", 1).await?;
    publish_all(&broker, large).await?;
    let mqttz = watch::until(&broker.server, "/mqttz?client_id=device", |mqttz| {
        mqttz["clients"][0]["queued"].as_u64() >= Some(2)
    })
    .await?;
    assert_eq!(mqttz["clients"][0]["queued"], 2);
    for number in 0..COUNT {
        assert_eq!(client.receive_and_ack().await?.payload[0], number);
    }
    Ok(())
}

#[tokio::test]
async fn small_messages_pass_stalled_readers_that_hold_the_output_budget() -> Result<()> {
    const USED: &str = "mainstem_memory_part_used_bytes{part=\"output\"} ";
    let broker = Broker::start_with(
        "limits: { output_budget: 16MiB, max_pending: 3MiB }\nmqtt: { write_deadline: 1h }",
    )?;
    let mut stalled = Vec::new();
    for number in 0..32 {
        let mut client = Login::v5(&format!("stalled{number}"))
            .connect(broker.address()?)
            .await?;
        client.subscribe("large/#", 1).await?;
        stalled.push(client);
    }
    publish_all(&broker, large).await?;
    until("the stalled readers hold over half of the budget", async || {
        let metrics = watch::get_text(&broker.server, "/metrics")?;
        let used = metrics
            .lines()
            .find_map(|line| line.strip_prefix(USED)?.parse::<u64>().ok());
        Ok(used.filter(|used| *used > 8 << 20))
    })
    .await?;
    let mut healthy = Login::v5("healthy").connect(broker.address()?).await?;
    healthy.subscribe("small", 1).await?;
    let mut publisher = Login::v5("publisher").connect(broker.address()?).await?;
    for number in 0..COUNT {
        publisher
            .publish(&Publish::new("small", vec![number]).qos(1))
            .await?;
        assert_eq!(healthy.receive_and_ack().await?.payload[0], number);
    }
    Ok(())
}
