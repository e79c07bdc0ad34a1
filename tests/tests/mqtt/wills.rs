//! Will messages.

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish, Version, Wire, id};
use mainstem_tests::server::Signal;

/// Starts a broker and a client that is subscribed to all wills.
async fn start_with_watcher() -> Result<(Broker, Wire)> {
    let broker = Broker::start()?;
    let mut watcher = Login::v5("watcher").connect(broker.address()?).await?;
    watcher.subscribe("will/#", 1).await?;
    Ok((broker, watcher))
}

/// Returns a login that uses `name` as its client ID and in its will's topic and payload.
fn with_will(version: Version, name: &str) -> Login {
    let will = Publish::new(&format!("will/{name}"), name).qos(1);
    Login::new(version, name).will(will)
}

fn with_delayed_will(name: &str, seconds: u32) -> Login {
    let will = Publish::new(&format!("will/{name}"), name).qos(1);
    Login::v5(name)
        .persistent()
        .will(will.with(id::WILL_DELAY, seconds))
}

#[tokio::test]
async fn connection_loss_publishes_the_will_but_disconnect_does_not() -> Result<()> {
    let (broker, mut watcher) = start_with_watcher().await?;
    for version in Version::ALL {
        let leaves = with_will(version, "leaves").connect(broker.address()?).await?;
        leaves.disconnect().await?;
        drop(with_will(version, "is lost").connect(broker.address()?).await?);
        assert_eq!(
            watcher.receive_and_ack().await?.payload_text(),
            "is lost",
            "{version:?}"
        );
    }
    Ok(())
}

/// The broker's write to the client fails before it has read the client's DISCONNECT.
#[tokio::test]
async fn an_unread_disconnect_cancels_the_will() -> Result<()> {
    let broker = Broker::start_with("limits: { workers: 1 }")?;
    let mut watcher = Login::v5("watcher").connect(broker.address()?).await?;
    watcher.subscribe("will/#", 1).await?;
    let mut leaves = with_will(Version::V5, "leaves")
        .connect(broker.address()?)
        .await?;
    leaves.subscribe("a", 0).await?;
    // Closing a socket with unread data resets the connection.
    watcher.publish(&Publish::new("a", "unread")).await?;
    watcher.round_trip().await?;
    broker.server.pause()?;
    watcher.send(Publish::new("a", "").encode(Version::V5)).await?;
    leaves.send([0xE0, 0]).await?;
    drop(leaves);
    broker.server.signal(Signal::CONT)?;
    drop(
        with_will(Version::V5, "is lost")
            .connect(broker.address()?)
            .await?,
    );
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "is lost");
    Ok(())
}

#[tokio::test]
async fn disconnect_can_request_the_will() -> Result<()> {
    let (broker, mut watcher) = start_with_watcher().await?;
    let client = with_will(Version::V5, "asks").connect(broker.address()?).await?;
    client.disconnect_with(&[4]).await?;
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "asks");
    Ok(())
}

#[tokio::test]
async fn a_protocol_error_publishes_the_will() -> Result<()> {
    let (broker, mut watcher) = start_with_watcher().await?;
    let mut client = with_will(Version::V5, "rude").connect(broker.address()?).await?;
    // A malformed SUBSCRIBE: the reserved flag is unset and the body is empty.
    client.send([0x80, 0]).await?;
    client.await_close().await?;
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "rude");
    Ok(())
}

#[tokio::test]
async fn a_takeover_sends_the_will() -> Result<()> {
    let (broker, mut watcher) = start_with_watcher().await?;
    let first = with_will(Version::V5, "twice").connect(broker.address()?).await?;
    Login::v5("twice").connect(broker.address()?).await?;
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "twice");
    drop(first);
    Ok(())
}

#[tokio::test]
async fn a_will_keeps_its_properties_and_can_be_retained() -> Result<()> {
    let (broker, mut watcher) = start_with_watcher().await?;
    let will = Publish::new("will/x", [0, 255])
        .qos(1)
        .retained()
        .with(id::CONTENT_TYPE, "kind")
        .with(id::USER_PROPERTY, ("name", "value"));
    let login = Login::v5("x").will(will.clone());
    drop(login.connect(broker.address()?).await?);
    let mut late = Login::v5("late").connect(broker.address()?).await?;
    let live = watcher.receive_and_ack().await?;
    late.subscribe("will/x", 1).await?;
    for (got, retain) in [(live, false), (late.receive_and_ack().await?, true)] {
        let wanted = Publish {
            retain,
            packet_id: got.packet_id,
            ..will.clone()
        };
        assert_eq!(got, wanted);
    }
    Ok(())
}

/// Another client's will, with a longer delay, serves as the timer.
#[tokio::test]
async fn reconnecting_within_the_delay_cancels_the_will() -> Result<()> {
    let (broker, mut watcher) = start_with_watcher().await?;
    let returns = with_delayed_will("returns", 1);
    drop(returns.connect(broker.address()?).await?);
    let returned = returns.connect(broker.address()?).await?;
    ensure!(returned.session_present, "no session");
    drop(
        with_delayed_will("stays away", 3)
            .connect(broker.address()?)
            .await?,
    );
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "stays away");
    Ok(())
}

#[tokio::test]
async fn no_local_applies_to_the_will() -> Result<()> {
    const NO_LOCAL: u8 = 4;
    let broker = Broker::start()?;
    let login = Login::v5("c").persistent().will(Publish::new("a", "will").qos(1));
    login
        .connect(broker.address()?)
        .await?
        .subscribe("a", 1 | NO_LOCAL)
        .await?;
    let mut returned = login.connect(broker.address()?).await?;
    let mut other = Login::v5("o").connect(broker.address()?).await?;
    other.publish(&Publish::new("a", "other").qos(1)).await?;
    assert_eq!(returned.receive_and_ack().await?.payload_text(), "other");
    Ok(())
}
