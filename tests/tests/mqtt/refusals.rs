//! Messages that a destination refuses when the publisher cannot be notified: MQTT 3 publishes and wills.

use anyhow::Result;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Broker, Login, Publish, Version, Wire};
use serde_json::{Value, json};

const UNDELIVERABLE_STREAM: &str = "$MAINSTEM_undeliverable";

/// Starts a broker with the stream `S` on the topic `S/a`, and a persistent subscriber.
async fn start(mut config: Value) -> Result<(Broker, Api, Wire)> {
    let broker = Broker::start_with("mqtt: { return_grace: 3s }")?;
    let mut api = Api::open(&broker.server).await?;
    config["subjects"] = json!(["S.a"]);
    api.stream("S", config).await?;
    let mut watcher = Login::v5("watcher")
        .persistent()
        .connect(broker.address()?)
        .await?;
    watcher.subscribe("S/#", 1).await?;
    Ok((broker, api, watcher))
}

#[tokio::test]
async fn an_oversized_mqtt_3_message_is_quarantined() -> Result<()> {
    for config in [
        json!({"max_msg_size": 500}),
        json!({"max_bytes": 500, "discard": "new"}),
    ] {
        let (broker, mut api, mut watcher) = start(config).await?;
        let mut device = Login::new(Version::V3_1_1, "d")
            .persistent()
            .connect(broker.address()?)
            .await?;
        for qos in [1, 2] {
            device
                .publish(&Publish::new("S/a", "x".repeat(1_000)).qos(qos))
                .await?;
        }
        assert_eq!(api.state(UNDELIVERABLE_STREAM).await?["messages"], 2);
        device.publish(&Publish::new("S/a", "end").qos(1)).await?;
        assert_eq!(watcher.receive_until("end").await?.len(), 2);
        assert_eq!(api.state("S").await?["messages"], 1);
    }
    Ok(())
}

#[tokio::test]
async fn a_will_waits_for_stream_capacity_across_a_crash() -> Result<()> {
    for crashes in [false, true] {
        let (mut broker, mut api, mut watcher) = start(json!({"max_msgs": 1, "discard": "new"})).await?;
        api.publish_stored("S.a", "filler").await?;
        Login::v5("d")
            .will(Publish::new("S/a", "will").qos(1))
            .connect(broker.address()?)
            .await?;
        watcher.receive_until("will").await?;
        broker.server.await_log("failed to store a routed message")?;
        if crashes {
            broker.kill_and_restart()?;
            api = Api::open(&broker.server).await?;
        }
        api.call_ok("STREAM.PURGE.S", &json!({})).await?;
        api.until_state("S", |state| state["last_seq"] == 2).await?;
        assert_eq!(api.state("$MQTT_msgs").await?["last_seq"], 2);
    }
    Ok(())
}

#[tokio::test]
async fn an_oversized_or_superseded_will_is_quarantined() -> Result<()> {
    for config in [
        json!({"max_msg_size": 500}),
        json!({"max_msgs": 1, "discard": "new"}),
    ] {
        let (broker, mut api, _watcher) = start(config).await?;
        api.publish_stored("S.a", "filler").await?;
        let login = Login::v5("d").will(Publish::new("S/a", "x".repeat(1_000)).qos(1));
        login.connect(broker.address()?).await?;
        let _returned = login.connect(broker.address()?).await?;
        broker.server.await_log("undeliverable message set aside")?;
        assert_eq!(api.state(UNDELIVERABLE_STREAM).await?["messages"], 1);
    }
    Ok(())
}
