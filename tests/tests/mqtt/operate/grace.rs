//! After a node crashes or stops, its clients have a grace period to reconnect before their wills are published.

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish};
use mainstem_tests::server::Signal;

#[tokio::test]
async fn reconnecting_within_the_grace_period_cancels_the_will() -> Result<()> {
    for signal in [Signal::TERM, Signal::KILL] {
        let mut broker = Broker::start_with("mqtt: { return_grace: 3s }")?;
        let with_will = |name: &str| Login::v5(name).will(Publish::new("will", name).qos(1));
        let watcher = Login::v5("watcher").persistent();
        let mut watching = watcher.connect(broker.address()?).await?;
        watching.subscribe("will", 1).await?;
        let clients = [
            with_will("back").connect(broker.address()?).await?,
            with_will("stays away").connect(broker.address()?).await?,
        ];
        broker.server.restart(signal)?;
        drop(clients);
        let back = with_will("back").connect(broker.address()?).await?;
        let mut watching = watcher.connect(broker.address()?).await?;
        ensure!(watching.session_present, "no session");
        assert_eq!(
            watching.receive_and_ack().await?.payload_text(),
            "stays away",
            "{signal:?}"
        );
        back.disconnect().await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_held_will_does_not_replace_a_newer_retained_value() -> Result<()> {
    for signal in [Signal::TERM, Signal::KILL] {
        let mut broker = Broker::start_with("mqtt: { return_grace: 3s }")?;
        let state = |topic: &str, payload: &str| Publish::new(topic, payload).qos(1).retained();
        let mut clients = Vec::new();
        for (name, topic) in [("a", "back"), ("b", "gone"), ("c", "gone")] {
            let mut client = Login::v5(name)
                .will(state(topic, "offline"))
                .connect(broker.address()?)
                .await?;
            client.publish(&state(topic, "online")).await?;
            clients.push(client);
        }
        broker.server.restart(signal)?;
        let mut renamed = Login::v5("renamed").connect(broker.address()?).await?;
        renamed.publish(&state("back", "online")).await?;
        renamed.subscribe("gone", 1).await?;
        for _ in 0..2 {
            renamed.receive_until("offline").await?;
        }
        broker.server.await_log("a newer value is retained")?;
        renamed.subscribe("back", 1).await?;
        assert_eq!(renamed.receive_and_ack().await?.payload_text(), "online");
    }
    Ok(())
}
