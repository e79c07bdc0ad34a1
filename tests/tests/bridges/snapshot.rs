//! The second connection, which reads the peer's retained values.

use std::collections::HashSet;

use anyhow::Result;
use mainstem_tests::mqtt::{Login, Publish};

use crate::peer::{Mosquitto, Pair, bridge, send, start_connected, subscriber, until_status};
use crate::proxy::Proxy;

const VERSIONS: [&str; 2] = ["version: 5,", "version: 3.1.1,"];
const TOPICS: &str = "{filter: \"in/#\", direction: in, qos: 2}";
const CONNECT: u8 = 1;

#[tokio::test]
async fn more_values_than_the_peer_queues_arrive_once() -> Result<()> {
    const COUNT: usize = 300;
    for keys in VERSIONS {
        let mosquitto =
            Mosquitto::start_with("allow_anonymous true\nset_tcp_nodelay true\nmax_queued_messages 50")?;
        let (there, proxy) = (mosquitto.address(), Proxy::start(mosquitto.address())?);
        let value = |number: usize, payload| Publish::new(&format!("in/{number}"), payload).retained();
        send(there, (0..COUNT).map(|number| value(number, "m").qos(1))).await?;
        let broker = start_connected(&bridge(proxy.address, keys, TOPICS)).await?;
        let (mut reader, mut topics) = (subscriber(broker.address()?, "in/#").await?, HashSet::new());
        while topics.len() < COUNT {
            topics.insert(reader.take().await?.topic);
        }
        proxy.cut().await;
        // Deletions are reconciled last.
        send(there, [value(0, "")]).await?;
        proxy.restore();
        reader.take_until("").await?;
        until_status(&broker, "/in/messages", COUNT + 1).await?;
    }
    Ok(())
}

/// Checks that an outage loses no message, change or deletion. Returns how often an unchanged value was delivered again.
async fn repeats_after_outage(pair: &Pair) -> Result<usize> {
    let ([here, there], login) = (pair.sides()?, |name| Login::v5(name).user(name, "secret"));
    let mut reader = subscriber(here, "in/#").await?;
    let mut writer = login("writer").connect(there).await?;
    let value = |name: &str, payload| Publish::new(&format!("in/site/{name}"), payload).retained();
    for name in ["same", "changed", "deleted"] {
        writer.publish(&value(name, name).qos(2)).await?;
        reader.take().await?;
    }
    pair.proxy.cut().await;
    for message in [
        value("changed", "new"),
        value("deleted", ""),
        Publish::new("in/site/plain", "queued").qos(2),
    ] {
        writer.publish(&message).await?;
    }
    pair.proxy.restore();
    let mut got = reader.take_until("").await?;
    let repeats = got.extract_if(.., |payload| payload == "same").count();
    assert_eq!(got, ["queued", "new"]);
    Ok(repeats)
}

#[tokio::test]
async fn a_takeover_keeps_the_session_and_is_no_failed_attempt() -> Result<()> {
    for version in VERSIONS {
        let keys = format!("{version} user: site, max_attempts: 2,");
        let pair = Pair::with_peer("use_username_as_clientid true", &keys, TOPICS).await?;
        repeats_after_outage(&pair).await?;
        pair.broker.server.await_log("the snapshot connection failed")?;
        let log = pair.mosquitto.server.log();
        let is_clean_start = |line: &str| line.contains(" as site (") && line.contains(", c1,");
        assert!(
            log.contains(" as site (") && !log.lines().any(is_clean_start),
            "{log}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn values_converge_if_the_second_client_id_cannot_read_them() -> Result<()> {
    let rules = tempfile::NamedTempFile::new()?;
    std::fs::write(rules.path(), "pattern read in/%c/#\nuser writer\ntopic #\n")?;
    for version in VERSIONS {
        let lines = format!("acl_file {}", rules.path().display());
        let pair = Pair::with_peer(&lines, &format!("{version} client_id: site,"), TOPICS).await?;
        assert_eq!(repeats_after_outage(&pair).await?, 1);
        pair.broker
            .server
            .await_log("check that client ID \"site.snapshot\" can read")?;
    }
    Ok(())
}

#[tokio::test]
async fn values_converge_if_the_second_connection_is_refused_or_off() -> Result<()> {
    for (version, is_on) in VERSIONS
        .into_iter()
        .flat_map(|version| [(version, true), (version, false)])
    {
        let mosquitto = Mosquitto::start()?;
        let proxy = Proxy::with_hook(mosquitto.address(), |kind, body| {
            kind != CONNECT || !body.ends_with(b".snapshot")
        })?;
        let keys = format!("{version} snapshot_connection: {is_on},");
        let broker = start_connected(&bridge(proxy.address, &keys, TOPICS)).await?;
        let pair = Pair {
            broker,
            proxy,
            mosquitto,
        };
        assert_eq!(repeats_after_outage(&pair).await?, usize::from(is_on), "{keys}");
        let log = pair.broker.server.await_log("deleted 1 retained")?;
        assert_eq!(
            log.matches("the snapshot connection failed").count(),
            usize::from(is_on)
        );
    }
    Ok(())
}
