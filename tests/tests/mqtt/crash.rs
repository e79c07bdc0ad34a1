//! Acknowledged MQTT state survives a broker crash.

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish, Version};

#[tokio::test]
async fn sessions_keep_what_they_wait_for() -> Result<()> {
    let mut broker = Broker::start()?;
    let login = Login::v5("s").keeping();
    let mut session = login.connect(broker.address()?).await?;
    session.subscribe("a", 2).await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for number in 0..3 {
        publisher
            .publish(&Publish::new("a", number.to_string()).qos(1))
            .await?;
    }
    let done = session.take().await?;
    let open = session.message().await?;
    ensure!((done.said(), open.said()) == ("0", "1"), "{done:?} {open:?}");
    session.round_trip().await?;
    session.disconnect().await?;
    broker.until_away("s").await?;
    publisher.publish(&Publish::new("a", "3").qos(2)).await?;
    broker.crash()?;
    let mut session = login.connect(broker.address()?).await?;
    ensure!(session.session_present, "no session");
    let again = session.take().await?;
    ensure!(
        (again.said(), again.dup, again.packet_id) == ("1", true, open.packet_id),
        "{again:?}"
    );
    assert_eq!(session.take_until("3").await?, ["2"]);
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    publisher.publish(&Publish::new("a", "live").qos(1)).await?;
    assert_eq!(session.take().await?.said(), "live");
    Ok(())
}

#[tokio::test]
async fn retained_messages_stay_and_deleted_ones_stay_away() -> Result<()> {
    let mut broker = Broker::start()?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for (topic, payload) in [("a/1", "old"), ("a/2", "x"), ("a/1", "new"), ("a/2", "")] {
        publisher
            .publish(&Publish::new(topic, payload).qos(1).retained())
            .await?;
    }
    broker.crash()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    client.subscribe("a/+", 1).await?;
    client.publish(&Publish::new("a/3", "end").qos(1)).await?;
    assert_eq!(client.take_until("end").await?, ["new"]);
    Ok(())
}

#[tokio::test]
async fn qos_2_stays_exactly_once() -> Result<()> {
    let mut broker = Broker::start()?;
    let (from, to) = (Login::v5("p").keeping(), Login::v5("s").keeping());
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

    broker.crash()?;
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
    assert_eq!(subscriber.take_until("end").await?, ["second"]);
    Ok(())
}

/// Two clients with wills are connected when the broker crashes, and only one reconnects.
#[tokio::test]
async fn who_does_not_return_has_a_will() -> Result<()> {
    let mut broker = Broker::start()?;
    let with_will = |name: &str| Login::v5(name).keeping().will(Publish::new("will", name).qos(1));
    let watcher = Login::v5("watcher").keeping();
    let mut sees = watcher.connect(broker.address()?).await?;
    sees.subscribe("will", 1).await?;
    let returns = with_will("returns").connect(broker.address()?).await?;
    let stays_away = with_will("stays away").connect(broker.address()?).await?;
    broker.crash()?;
    let mut sees = watcher.connect(broker.address()?).await?;
    let returned = with_will("returns").connect(broker.address()?).await?;
    // Clients have 30 s to reconnect, which equals the timeout of `take`, so allow a second attempt.
    let will = match sees.take().await {
        Ok(will) => will,
        Err(_) => sees.take().await?,
    };
    assert_eq!(will.said(), "stays away");
    ensure!(sees.round_trip().await?.is_empty(), "another will");
    drop((returns, stays_away, returned));
    assert_eq!(sees.take().await?.said(), "returns");
    Ok(())
}
