//! Loop prevention for bridges.

use anyhow::Result;
use mainstem_tests::mqtt::{Broker, Login, Publish};
use mainstem_tests::server::Signal;
use mainstem_tests::watch;

use crate::bridges::peer::{Mosquitto, bridge_yaml, bridges, start_connected, subscriber, until_connected};

#[tokio::test]
async fn a_bidirectional_bridge_does_not_echo() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let other = Broker::start()?;
    for (address, version) in [
        (mosquitto.address(), "5"),
        (mosquitto.address(), "3.1.1"),
        (other.address()?, "5"),
        (other.address()?, "3.1.1"),
    ] {
        let keys = format!("version: {version}, client_id: \"{version}\",");
        let broker = start_connected(&bridge_yaml(address, &keys, "{filter: \"#\", qos: 2}")).await?;
        let sides = [broker.address()?, address];
        let mut subscribers = [
            subscriber(sides[0], "a/#").await?,
            subscriber(sides[1], "a/#").await?,
        ];
        for (number, side) in sides.into_iter().enumerate() {
            let mut publisher = Login::v5("p").connect(side).await?;
            for qos in 0..=2 {
                let payload = format!("{number}{qos}");
                publisher.publish(&Publish::new("a/b", payload).qos(qos)).await?;
            }
            // This end marker crosses the bridge after the messages, so any echo of them would show up.
            publisher.publish(&Publish::new("a/b", "end").qos(2)).await?;
            for subscriber in &mut subscribers {
                let mut got = subscriber.receive_until("end").await?;
                // Sort, because QoS 0 messages can overtake stored ones.
                got.sort();
                assert_eq!(got, [0, 1, 2].map(|qos| format!("{number}{qos}")), "{version}");
            }
        }
        for subscriber in &mut subscribers {
            assert!(subscriber.round_trip().await?.is_empty(), "{version}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn two_opposite_bridges_do_not_loop() -> Result<()> {
    let topics = "{filter: \"#\", direction: out}";
    let one = Broker::start()?;
    let other = start_connected(&bridge_yaml(one.address()?, "", topics)).await?;
    let file = one.server.dir().join("mainstem.yaml");
    std::fs::write(file, bridge_yaml(other.address()?, "", topics))?;
    one.server.signal(Signal::HUP)?;
    one.server.await_log("bridge b is connected")?;
    until_connected(&one).await?;
    let mut publisher = Login::v5("p").connect(one.address()?).await?;
    let mut watcher = subscriber(other.address()?, "a").await?;
    for payload in ["1", "2", "end"] {
        publisher.publish(&Publish::new("a", payload).qos(1)).await?;
    }
    assert_eq!(watcher.receive_until("end").await?, ["1", "2"]);
    // Each message returns to its origin once, and is not forwarded again.
    watch::until(&other.server, "/bridgez", |bridgez| {
        bridges(bridgez)[0]["out"]["messages"] == 3 && bridges(bridgez)[0]["waiting"] == 0
    })
    .await?;
    watch::until(&one.server, "/bridgez", |bridgez| {
        bridges(bridgez)[0]["waiting"] == 0
    })
    .await?;
    let bridgez = watch::get_json(&one.server, "/bridgez")?;
    assert_eq!(bridges(&bridgez)[0]["out"]["messages"], 3);
    assert!(watcher.round_trip().await?.is_empty());
    Ok(())
}
