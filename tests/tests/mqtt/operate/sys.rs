//! `$SYS` topics and metrics, as dashboards read them.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use futures_util::StreamExt as _;
use mainstem_tests::clients::mosquitto;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::mqtt::{Broker, Login, Publish, Version};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::WAIT_TIMEOUT;

const SHORT_INTERVAL: &str = "mqtt: { sys_interval: 100ms }";

#[tokio::test]
async fn sys_values_arrive_on_subscribe_and_then_periodically() -> Result<()> {
    // Values arrive on subscription, without waiting for the next interval.
    let broker = Broker::start_with("mqtt: { sys_interval: 1h }")?;
    let mut command = mosquitto("mosquitto_sub", broker.address()?)?;
    command.args(["-t", "$SYS/#", "-F", "%r %t %p", "-C", "40", "-W", "30"]);
    let output = command.stdin(Stdio::null()).timed_output()?;
    let text = String::from_utf8(output.stdout)?;
    let read = |line: &str| {
        let (topic, value) = line.strip_prefix("1 $SYS/broker/")?.split_once(' ')?;
        Some((topic.to_owned(), value.to_owned()))
    };
    let values: BTreeMap<_, _> = text.lines().filter_map(read).collect();
    ensure!(values.len() == 40, "{text}");
    ensure!(text.contains("$SYS/broker/version mainstem version "), "{text}");
    ensure!(text.contains("$SYS/broker/retained messages/count 0"), "{text}");
    assert_eq!(values["clients/connected"], "1");
    ensure!(values["uptime"].ends_with(" seconds"), "{text}");

    let broker = Broker::start_with(SHORT_INTERVAL)?;
    for version in Version::ALL {
        let mut client = Login::new(version, "c").connect(broker.address()?).await?;
        client.subscribe("$SYS/broker/clients/connected", 1).await?;
        let first = client.message().await?;
        ensure!(
            (first.payload_text(), first.retain, first.qos) == ("1", true, 0),
            "{first:?}"
        );
        let other = Login::v5("other").connect(broker.address()?).await?;
        let deadline = Deadline::start();
        loop {
            deadline.check()?;
            let next = client.message().await?;
            ensure!(!next.retain, "{next:?}");
            if next.payload_text() == "2" {
                break;
            }
        }
        other.disconnect().await?;
        client.disconnect().await?;
    }
    Ok(())
}

#[tokio::test]
async fn permissions_apply_to_sys_topics() -> Result<()> {
    let broker = Broker::start_with(
        r#"
mqtt: { sys_interval: 100ms }
auth:
  users:
    - name: a
      password: a
      permissions:
        subscribe: { allow: ["$SYS.>", "end"], deny: ["$SYS.broker.clients.>"] }
    - name: b
      password: b
      permissions:
        subscribe: { allow: ["$SYS.broker.uptime"] }
"#,
    )?;
    let login = |name: &str| Login::v5(name).user(name, name);
    let mut client = login("a").connect(broker.address()?).await?;
    client.subscribe("$SYS/broker/#", 0).await?;
    let mut uptimes = 0;
    let deadline = Deadline::start();
    while uptimes < 3 {
        deadline.check()?;
        let message = client.message().await?;
        ensure!(!message.topic.contains("/clients/"), "{message:?}");
        uptimes += u8::from(message.topic == "$SYS/broker/uptime");
    }
    let mut client = login("b").connect(broker.address()?).await?;
    ensure!(client.subscribe("$SYS/#", 0).await? >= 0x80, "it may not");
    client.subscribe("$SYS/broker/uptime", 0).await?;
    client.message().await?;
    Ok(())
}

/// A catch-all subscription (`>` in NATS, `#` in MQTT) does not receive `$SYS` topics.
#[tokio::test]
async fn catch_all_subscriptions_exclude_sys_topics() -> Result<()> {
    let broker = Broker::start_with(SHORT_INTERVAL)?;
    let nats = async_nats::connect(broker.server.nats_address()?.to_string()).await?;
    let mut all = nats.subscribe(">").await?;
    nats.flush().await?;
    let mut wildcard = Login::v5("wild").connect(broker.address()?).await?;
    wildcard.subscribe("#", 1).await?;
    let mut sys_subscriber = Login::v5("asks").connect(broker.address()?).await?;
    sys_subscriber.subscribe("$SYS/broker/uptime", 1).await?;
    for _ in 0..3 {
        sys_subscriber.message().await?;
    }
    sys_subscriber.publish(&Publish::new("end", "end").qos(1)).await?;
    loop {
        let next = tokio::time::timeout(WAIT_TIMEOUT, all.next()).await?;
        let subject = next.context("the connection is gone")?.subject;
        ensure!(!subject.starts_with("$SYS."), "{subject}");
        if subject.as_str() == "end" {
            break;
        }
    }
    assert_eq!(wildcard.message().await?.topic, "end");
    Ok(())
}

#[tokio::test]
async fn metrics_count_clients_and_messages() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").persistent().connect(broker.address()?).await?;
    let old = Login::new(Version::V3_1_1, "old")
        .connect(broker.address()?)
        .await?;
    client.subscribe("a", 1).await?;
    client.publish(&Publish::new("a", "x").qos(1).retained()).await?;
    client.message().await?;
    let mut stream = TcpStream::connect(broker.server.address("monitoring")?)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    write!(stream, "GET /metrics HTTP/1.0\r\n\r\n")?;
    let mut metrics = String::new();
    stream.read_to_string(&mut metrics)?;
    for line in [
        r#"mainstem_mqtt_clients{version="5.0"} 1"#,
        r#"mainstem_mqtt_clients{version="3.1.1"} 1"#,
        r#"mainstem_mqtt_sessions{state="connected"} 1"#,
        r#"mainstem_mqtt_sessions{state="away"} 0"#,
        "mainstem_mqtt_inflight_messages 1",
        "mainstem_mqtt_queued_messages 0",
        "mainstem_mqtt_retained_messages 1",
        r#"mainstem_mqtt_dropped_messages_total{reason="too_large"} 0"#,
        r#"mainstem_mqtt_dropped_messages_total{reason="expired"} 0"#,
    ] {
        ensure!(
            metrics.lines().any(|have| have == line),
            "no {line} in\n{metrics}"
        );
    }
    old.disconnect().await?;
    Ok(())
}
