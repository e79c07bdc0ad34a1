//! The resend of a refused QoS 1 publish reaches only the destinations that lack it.

use std::net::SocketAddr;

use anyhow::Result;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Broker, Login, Publish, Version, Wire};
use serde_json::json;

use crate::mqtt::cluster::{MQTT_LISTEN_CONFIG, addresses};

const PUBACK: u8 = 4;

/// Fills the stream `S`, which captures the topic `S/full`. Returns a subscriber whose persistent session also stores messages
/// on that topic.
async fn fill_stream_and_subscribe(api: &mut Api, address: SocketAddr) -> Result<Wire> {
    let mut watcher = Login::v5("watcher").persistent().connect(address).await?;
    api.stream(
        "S",
        json!({"subjects": ["S.full"], "max_msgs": 1, "discard": "new"}),
    )
    .await?;
    // The subscription comes first. It starts at the end of this node's replica, which may lag an acknowledged message.
    watcher.subscribe("S/#", 1).await?;
    api.publish_stored("S.full", "filler").await?;
    assert!(watcher.receive_until("filler").await?.is_empty());
    Ok(watcher)
}

async fn purge_stream(api: &mut Api) -> Result<()> {
    api.call_ok("STREAM.PURGE.S", &json!({})).await.map(drop)
}

/// Publishes to the full stream with packet ID 1, followed by a message that no destination refuses.
async fn publish_pair(login: &Login, address: SocketAddr, payload: &str, dup: bool) -> Result<Wire> {
    let mut wire = login.connect(address).await?;
    let packets = [(1, "S/full", payload), (2, "S/other", "behind")].map(|(packet_id, topic, payload)| {
        Publish {
            packet_id,
            dup,
            ..Publish::new(topic, payload).qos(1)
        }
        .encode(Version::V3_1_1)
    });
    wire.send(packets.concat()).await?;
    Ok(wire)
}

async fn expect_both_pubacks(mut wire: Wire) -> Result<Wire> {
    wire.expect_ack(PUBACK, 1).await?;
    wire.expect_ack(PUBACK, 2).await?;
    Ok(wire)
}

async fn received_payloads(watcher: &mut Wire, mut device: Wire) -> Result<Vec<String>> {
    device.publish(&Publish::new("S/other", "end").qos(1)).await?;
    watcher.receive_until("end").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resends_on_any_node_are_stored_once() -> Result<()> {
    let cluster = Cluster::start_with(3, MQTT_LISTEN_CONFIG).await?;
    let nodes = addresses(&cluster)?;
    let mut api = Api::open(cluster.node(0)).await?;
    let mut watcher = fill_stream_and_subscribe(&mut api, nodes[0]).await?;
    let clean = Login::new(Version::V3_1_1, "clean");
    for login in [Login::new(Version::V3_1_1, "persistent").persistent(), clean] {
        publish_pair(&login, nodes[0], "reading", false)
            .await?
            .await_close()
            .await?;
        publish_pair(&login, nodes[1], "reading", true)
            .await?
            .await_close()
            .await?;
        purge_stream(&mut api).await?;
        let device = expect_both_pubacks(publish_pair(&login, nodes[2], "reading", true).await?).await?;
        assert_eq!(
            received_payloads(&mut watcher, device).await?,
            ["reading", "behind"]
        );
        assert_eq!(api.state("S").await?["messages"], 1);

        // The packet IDs are free again, so these are new messages whose first transmission was lost.
        purge_stream(&mut api).await?;
        let device = expect_both_pubacks(publish_pair(&login, nodes[0], "reading", true).await?).await?;
        assert_eq!(
            received_payloads(&mut watcher, device).await?,
            ["reading", "behind"]
        );
    }
    Ok(())
}

#[tokio::test]
async fn anything_but_the_same_resend_is_stored_again() -> Result<()> {
    let broker = Broker::start()?;
    let address = broker.address()?;
    let mut api = Api::open(&broker.server).await?;
    let mut watcher = fill_stream_and_subscribe(&mut api, address).await?;
    for (client_id, payload, dup, expected) in [
        ("d", "reading", true, &[][..]),
        ("d", "changed", true, &["changed"]),
        ("d", "reading", false, &["reading", "behind"]),
        ("other", "reading", true, &["reading", "behind"]),
    ] {
        publish_pair(&Login::new(Version::V3_1_1, "d"), address, "reading", false)
            .await?
            .await_close()
            .await?;
        purge_stream(&mut api).await?;
        let login = Login::new(Version::V3_1_1, client_id).persistent();
        let device = expect_both_pubacks(publish_pair(&login, address, payload, dup).await?).await?;
        assert!(!device.session_present);
        let got = received_payloads(&mut watcher, device).await?;
        assert_eq!(
            got,
            [&["reading", "behind"], expected].concat(),
            "{client_id} {payload} {dup}"
        );
    }
    Ok(())
}
