//! Invalid packets: each closes its connection with the reason code that the specification requires.

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Packet, Publish, Version, Wire, frame, text};

const MALFORMED: u8 = 0x81;
const PROTOCOL_ERROR: u8 = 0x82;
const INVALID_FILTER: u8 = 0x8F;
const INVALID_TOPIC: u8 = 0x90;
/// Accepted reason codes for cases where the specification names none, or where other brokers consistently use the other one.
const MALFORMED_OR_PROTOCOL_ERROR: &[u8] = &[MALFORMED, PROTOCOL_ERROR];

/// Encodes an MQTT 5 SUBSCRIBE (`kind` 8) or UNSUBSCRIBE (10) with packet ID 1 and no properties.
fn subscription_packet(kind: u8, rest: &[u8]) -> Vec<u8> {
    frame(kind << 4 | 2, &[&[0, 1, 0], rest].concat())
}

fn encode_subscribe(filter: impl AsRef<[u8]>, options: u8) -> Vec<u8> {
    subscription_packet(8, &[text(filter), vec![options]].concat())
}

/// Encodes an MQTT 5 PUBLISH with `flags`, and the raw bytes `rest` after the topic.
fn encode_publish(flags: u8, topic: impl AsRef<[u8]>, rest: &[u8]) -> Vec<u8> {
    frame(0x30 | flags, &[&text(topic), rest].concat())
}

fn invalid_packets() -> Vec<(&'static str, Vec<u8>, &'static [u8])> {
    let login = Login::v5("again").encode();
    vec![
        ("a second CONNECT", login, &[PROTOCOL_ERROR]),
        ("packet type 0", vec![0, 0], MALFORMED_OR_PROTOCOL_ERROR),
        ("a CONNACK", vec![0x20, 3, 0, 0, 0], MALFORMED_OR_PROTOCOL_ERROR),
        ("a PINGRESP", vec![0xD0, 0], MALFORMED_OR_PROTOCOL_ERROR),
        ("AUTH without a method", vec![0xF0, 2, 0x18, 0], &[PROTOCOL_ERROR]),
        (
            "a length of five bytes",
            vec![0x30, 0xFF, 0xFF, 0xFF, 0xFF, 1],
            &[MALFORMED],
        ),
        ("PINGREQ with flags", vec![0xC1, 0], &[MALFORMED]),
        ("DISCONNECT with flags", vec![0xE1, 0], &[MALFORMED]),
        ("PUBREL without its flag", vec![0x60, 2, 0, 1], &[MALFORMED]),
        (
            "SUBSCRIBE without its flag",
            frame(0x80, &[0, 1, 0, 0, 1, b'a', 0]),
            &[MALFORMED],
        ),
        (
            "SUBSCRIBE without a filter",
            subscription_packet(8, &[]),
            MALFORMED_OR_PROTOCOL_ERROR,
        ),
        (
            "SUBSCRIBE with packet id 0",
            frame(0x82, &[0, 0, 0, 0, 1, b'a', 0]),
            MALFORMED_OR_PROTOCOL_ERROR,
        ),
        (
            "a filter without options",
            subscription_packet(8, &text("a")),
            &[MALFORMED],
        ),
        (
            "a filter that ends too early",
            subscription_packet(8, &[0, 9, b'a', 0]),
            &[MALFORMED],
        ),
        (
            "a filter of no UTF-8",
            encode_subscribe([0xC3, 0x28], 0),
            &[MALFORMED],
        ),
        ("a filter with U+0000", encode_subscribe("a\0b", 0), &[MALFORMED]),
        (
            "a filter with a surrogate",
            encode_subscribe([0xED, 0xA0, 0x80], 0),
            &[MALFORMED],
        ),
        (
            "QoS 3 in options",
            encode_subscribe("a", 3),
            MALFORMED_OR_PROTOCOL_ERROR,
        ),
        (
            "retain handling 3",
            encode_subscribe("a", 3 << 4),
            MALFORMED_OR_PROTOCOL_ERROR,
        ),
        ("reserved options", encode_subscribe("a", 0x40), &[MALFORMED]),
        (
            "no local on a shared subscription",
            encode_subscribe("$share/g/a", 4),
            &[PROTOCOL_ERROR],
        ),
        (
            "UNSUBSCRIBE without a filter",
            subscription_packet(10, &[]),
            MALFORMED_OR_PROTOCOL_ERROR,
        ),
        ("QoS 3", encode_publish(6, "a", &[0, 1, 0]), &[MALFORMED]),
        (
            "DUP at QoS 0",
            encode_publish(8, "a", &[0]),
            MALFORMED_OR_PROTOCOL_ERROR,
        ),
        (
            "PUBLISH with packet id 0",
            encode_publish(2, "a", &[0, 0, 0]),
            MALFORMED_OR_PROTOCOL_ERROR,
        ),
        (
            "a topic of no UTF-8",
            encode_publish(0, [b'a', 0xFF], &[0]),
            &[MALFORMED],
        ),
        ("a topic with U+0000", encode_publish(0, "\0", &[0]), &[MALFORMED]),
        (
            "no topic and no alias",
            encode_publish(0, "", &[0]),
            MALFORMED_OR_PROTOCOL_ERROR,
        ),
        (
            "properties that end too early",
            encode_publish(0, "a", &[9, 1]),
            &[MALFORMED],
        ),
        (
            "a property that does not exist",
            encode_publish(0, "a", &[2, 0x7F, 0]),
            MALFORMED_OR_PROTOCOL_ERROR,
        ),
        (
            "a property of another packet",
            encode_publish(0, "a", &[3, 0x21, 0, 1]),
            MALFORMED_OR_PROTOCOL_ERROR,
        ),
        (
            "a property twice",
            encode_publish(0, "a", &[4, 1, 0, 1, 0]),
            &[PROTOCOL_ERROR],
        ),
        (
            "a payload format of 2",
            encode_publish(0, "a", &[2, 1, 2]),
            &[PROTOCOL_ERROR],
        ),
        (
            "a subscription id in PUBLISH",
            encode_publish(0, "a", &[2, 0x0B, 1]),
            &[PROTOCOL_ERROR],
        ),
        (
            "a wildcard in a topic",
            encode_publish(0, "a/#", &[0]),
            &[MALFORMED, PROTOCOL_ERROR, INVALID_TOPIC],
        ),
        (
            "a wildcard in a response topic",
            encode_publish(0, "a", &[4, 8, 0, 1, b'+']),
            &[MALFORMED, PROTOCOL_ERROR, INVALID_TOPIC],
        ),
        // DISCONNECT must not set a session expiry if CONNECT had none.
        (
            "a late session expiry",
            frame(0xE0, &[0, 5, 0x11, 0, 0, 0, 9]),
            &[PROTOCOL_ERROR],
        ),
    ]
}

#[tokio::test]
async fn each_invalid_packet_disconnects_with_its_reason_code() -> Result<()> {
    let broker = Broker::start()?;
    let mut failures = Vec::new();
    for (description, bytes, allowed) in invalid_packets() {
        let mut client = Login::v5("c").connect(broker.address()?).await?;
        client.send(bytes).await?;
        match client.await_close().await {
            Ok(Some(reason)) if allowed.contains(&reason) => {}
            other => failures.push(format!("{description}: {other:02X?}, not {allowed:02X?}")),
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Login::v5("c").connect(broker.address()?).await?;
    Ok(())
}

/// The broker may either refuse the filter in the SUBACK or disconnect.
#[tokio::test]
async fn invalid_topic_filters_are_refused() -> Result<()> {
    let broker = Broker::start()?;
    for filter in [
        "",
        "a/#/b",
        "a#",
        "+a",
        "a/b+/c",
        "##",
        "$share/g",
        "$share//a",
        "$share/g+/a",
        "$share/g/",
    ] {
        let mut client = Login::v5("c").connect(broker.address()?).await?;
        client.send(encode_subscribe(filter, 0)).await?;
        let reason = match client.packet().await? {
            Packet::SubscriptionAck { codes, .. } => codes[0],
            Packet::Disconnect { code, .. } => code,
            other => anyhow::bail!("{filter:?}: {other:?}"),
        };
        let allowed = [MALFORMED, PROTOCOL_ERROR, INVALID_FILTER];
        ensure!(allowed.contains(&reason), "{filter:?}: {reason:#x}");
    }
    Ok(())
}

/// Versions before MQTT 5 have no DISCONNECT from the server, and so no reason code.
#[tokio::test]
async fn older_versions_are_closed_without_a_disconnect_packet() -> Result<()> {
    let broker = Broker::start()?;
    for bytes in [
        Login::new(Version::V3_1_1, "again").encode(),
        vec![0x36, 5, 0, 1, b'a', 0, 1],
        vec![0x80, 6, 0, 1, 0, 1, b'a', 0],
        vec![0x82, 6, 0, 1, 0, 1, b'a', 3],
        vec![0x82, 2, 0, 1],
        vec![0x30, 3, 0, 1, b'+'],
        vec![0xF0, 0],
    ] {
        let mut client = Login::new(Version::V3_1_1, "c")
            .connect(broker.address()?)
            .await?;
        client.send(&bytes).await?;
        let packet = client.next().await?;
        ensure!(packet.is_none(), "{bytes:02x?}: {packet:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_connection_without_a_valid_connect_is_closed() -> Result<()> {
    let broker = Broker::start()?;
    let mut reserved_flag = Login::v5("c").encode();
    reserved_flag[9] |= 1;
    let mut truncated = Login::v5("c").encode();
    truncated[1] -= 1;
    truncated.pop();
    let http = b"GET / HTTP/1.1\r\n\r\n".to_vec();
    for bytes in [vec![0xC0, 0], http, reserved_flag, truncated] {
        let mut wire = Wire::open(broker.address()?, Version::V5).await?;
        wire.send(&bytes).await?;
        // The broker may send a failing CONNACK or a DISCONNECT before it closes.
        while let Some(packet) = wire.next().await? {
            let is_refusal = matches!(
                packet,
                Packet::Connack { code: 0x80.., .. } | Packet::Disconnect { .. }
            );
            ensure!(is_refusal, "{bytes:02x?}: {packet:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn packets_may_come_in_pieces_or_many_at_once() -> Result<()> {
    let broker = Broker::start()?;
    let message = Publish::new("a", "x".repeat(200)).encode(Version::V5);
    let all = [
        Login::v5("c").encode(),
        encode_subscribe("a", 0),
        message,
        vec![0xC0, 0],
    ]
    .concat();
    for size in [1, 7, all.len()] {
        let mut wire = Wire::open(broker.address()?, Version::V5).await?;
        for piece in all.chunks(size) {
            wire.send(piece).await?;
        }
        let mut kinds = Vec::new();
        for _ in 0..4 {
            kinds.push(match wire.packet().await? {
                Packet::Connack { code: 0, .. } => "CONNACK",
                Packet::SubscriptionAck { .. } => "SUBACK",
                Packet::Publish(_) => "PUBLISH",
                Packet::Pong => "PINGRESP",
                other => anyhow::bail!("{other:?}"),
            });
        }
        assert_eq!(kinds, ["CONNACK", "SUBACK", "PUBLISH", "PINGRESP"]);
    }
    Ok(())
}

#[tokio::test]
async fn an_incomplete_publish_is_not_delivered() -> Result<()> {
    let broker = Broker::start()?;
    let mut watcher = Login::v5("watcher").connect(broker.address()?).await?;
    watcher.subscribe("#", 1).await?;
    let login = Login::v5("c").will(Publish::new("will", "gone").qos(1));
    let mut client = login.connect(broker.address()?).await?;
    let message = Publish::new("a", "never whole").encode(Version::V5);
    client.send(&message[..message.len() - 1]).await?;
    drop(client);
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "gone");
    Ok(())
}
