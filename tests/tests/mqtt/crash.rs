//! Acknowledged MQTT state survives a broker crash.

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish, Version};

#[tokio::test]
async fn sessions_keep_their_unacked_and_queued_messages() -> Result<()> {
    let mut broker = Broker::start()?;
    let login = Login::v5("s").persistent();
    let mut session = login.connect(broker.address()?).await?;
    session.subscribe("a", 2).await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for number in 0..3 {
        publisher
            .publish(&Publish::new("a", number.to_string()).qos(1))
            .await?;
    }
    let acked = session.receive_and_ack().await?;
    let unacked = session.message().await?;
    ensure!(
        (acked.payload_text(), unacked.payload_text()) == ("0", "1"),
        "{acked:?} {unacked:?}"
    );
    session.round_trip().await?;
    session.disconnect().await?;
    broker.until_away("s").await?;
    publisher.publish(&Publish::new("a", "3").qos(2)).await?;
    broker.kill_and_restart()?;
    let mut session = login.connect(broker.address()?).await?;
    ensure!(session.session_present, "no session");
    let redelivered = session.receive_and_ack().await?;
    ensure!(
        (redelivered.payload_text(), redelivered.dup, redelivered.packet_id)
            == ("1", true, unacked.packet_id),
        "{redelivered:?}"
    );
    assert_eq!(session.receive_until("3").await?, ["2"]);
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    publisher.publish(&Publish::new("a", "live").qos(1)).await?;
    assert_eq!(session.receive_and_ack().await?.payload_text(), "live");
    Ok(())
}

#[tokio::test]
async fn retained_messages_and_their_deletions_survive() -> Result<()> {
    let mut broker = Broker::start()?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for (topic, payload) in [("a/1", "old"), ("a/2", "x"), ("a/1", "new"), ("a/2", "")] {
        publisher
            .publish(&Publish::new(topic, payload).qos(1).retained())
            .await?;
    }
    broker.kill_and_restart()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    client.subscribe("a/+", 1).await?;
    client.publish(&Publish::new("a/3", "end").qos(1)).await?;
    assert_eq!(client.receive_until("end").await?, ["new"]);
    Ok(())
}

#[tokio::test]
async fn qos_2_stays_exactly_once() -> Result<()> {
    let mut broker = Broker::start()?;
    let from = Login::v5("p").persistent();
    let to = Login::v5("s").persistent();
    let mut subscriber = to.connect(broker.address()?).await?;
    subscriber.subscribe("a", 2).await?;
    let mut publisher = from.connect(broker.address()?).await?;
    publisher.publish(&Publish::new("a", "first").qos(2)).await?;
    let first = subscriber.message().await?;
    subscriber.ack(5, first.packet_id).await?;
    subscriber.expect_ack(6, first.packet_id).await?;
    let mut second = Publish {
        packet_id: 77,
        ..Publish::new("a", "second").qos(2)
    };
    publisher.send(second.encode(Version::V5)).await?;
    publisher.expect_ack(5, 77).await?;

    broker.kill_and_restart()?;
    let mut publisher = from.connect(broker.address()?).await?;
    second.dup = true;
    publisher.send(second.encode(Version::V5)).await?;
    publisher.expect_ack(5, 77).await?;
    publisher.ack(6, 77).await?;
    publisher.expect_ack(7, 77).await?;
    publisher.publish(&Publish::new("a", "end").qos(2)).await?;
    let mut subscriber = to.connect(broker.address()?).await?;
    subscriber.expect_ack(6, first.packet_id).await?;
    subscriber.ack(7, first.packet_id).await?;
    assert_eq!(subscriber.receive_until("end").await?, ["second"]);
    Ok(())
}

/// Two clients with wills are connected when the broker crashes, and only one reconnects.
#[tokio::test]
async fn a_will_is_published_if_its_client_does_not_reconnect() -> Result<()> {
    let mut broker = Broker::start()?;
    let with_will = |name: &str| {
        Login::v5(name)
            .persistent()
            .will(Publish::new("will", name).qos(1))
    };
    let watcher = Login::v5("watcher").persistent();
    let mut observer = watcher.connect(broker.address()?).await?;
    observer.subscribe("will", 1).await?;
    let reconnecting = with_will("returns").connect(broker.address()?).await?;
    let absent = with_will("stays away").connect(broker.address()?).await?;
    broker.kill_and_restart()?;
    let mut observer = watcher.connect(broker.address()?).await?;
    let reconnected = with_will("returns").connect(broker.address()?).await?;
    // Clients have 30 s to reconnect, which equals the timeout of `take`, so allow a second attempt.
    let will = match observer.receive_and_ack().await {
        Ok(will) => will,
        Err(_) => observer.receive_and_ack().await?,
    };
    assert_eq!(will.payload_text(), "stays away");
    ensure!(observer.round_trip().await?.is_empty(), "another will");
    drop((reconnecting, absent, reconnected));
    assert_eq!(observer.receive_and_ack().await?.payload_text(), "returns");
    Ok(())
}
