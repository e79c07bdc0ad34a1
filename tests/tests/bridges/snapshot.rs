//! The bridge's snapshot connection: a second connection that reads the peer's retained values.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use anyhow::Result;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::mqtt::{Login, Publish};
use mainstem_tests::server::WAIT_TIMEOUT;

use crate::bridges::peer::{
    BridgedPair, Mosquitto, assert_forwarded, bridge_yaml, retained_messages, send, start_connected,
    subscriber, until_status,
};
use crate::bridges::proxy::Proxy;

const VERSION_SETTINGS: [&str; 2] = ["version: 5,", "version: 3.1.1,"];
const TOPICS: &str = "{filter: \"in/#\", direction: in, qos: 2}";
const CONNECT: u8 = 1;
const PUBLISH: u8 = 3;
const SUBSCRIBE: u8 = 8;
const PINGREQ: u8 = 12;

#[tokio::test]
async fn more_values_than_the_peer_queues_arrive_once() -> Result<()> {
    const COUNT: usize = 300;
    for keys in VERSION_SETTINGS {
        let mosquitto =
            Mosquitto::start_with("allow_anonymous true\nset_tcp_nodelay true\nmax_queued_messages 50")?;
        let there = mosquitto.address();
        let proxy = Proxy::start(mosquitto.address())?;
        let value = |number: usize, payload| Publish::new(&format!("in/{number}"), payload).retained();
        send(there, (0..COUNT).map(|number| value(number, "m").qos(1))).await?;
        let broker = start_connected(&bridge_yaml(proxy.address, keys, TOPICS)).await?;
        let mut reader = subscriber(broker.address()?, "in/#").await?;
        let mut topics = HashSet::new();
        let deadline = Deadline::start();
        while topics.len() < COUNT {
            deadline.check()?;
            topics.insert(reader.receive_and_ack().await?.topic);
        }
        proxy.take_down().await;
        // Deletions are reconciled last, so this one marks the end of the snapshot.
        send(there, [value(0, "")]).await?;
        proxy.restore();
        reader.receive_until("").await?;
        until_status(&broker, "/in/messages", COUNT + 1).await?;
    }
    Ok(())
}

/// Checks that an outage loses no message, change or deletion. Returns how often an unchanged value was delivered again.
async fn repeats_after_outage(pair: &BridgedPair) -> Result<usize> {
    let [here, there] = pair.local_and_remote_addresses()?;
    let login = |name| Login::v5(name).user(name, "secret");
    let mut reader = subscriber(here, "in/#").await?;
    let mut writer = login("writer").connect(there).await?;
    let value = |name: &str, payload| Publish::new(&format!("in/site/{name}"), payload).retained();
    for name in ["same", "changed", "deleted"] {
        writer.publish(&value(name, name).qos(2)).await?;
        reader.receive_and_ack().await?;
    }
    pair.proxy.take_down().await;
    for message in [
        value("changed", "new"),
        value("deleted", ""),
        Publish::new("in/site/plain", "queued").qos(2),
    ] {
        writer.publish(&message).await?;
    }
    pair.proxy.restore();
    let mut got = reader.receive_until("").await?;
    let repeats = got.extract_if(.., |payload| payload == "same").count();
    // Sort, because messages of different QoS are not ordered.
    got.sort();
    assert_eq!(got, ["new", "queued"]);
    Ok(repeats)
}

#[tokio::test]
async fn takeover_by_the_snapshot_connection_keeps_the_session_and_is_not_a_failed_attempt() -> Result<()> {
    for version in VERSION_SETTINGS {
        let keys = format!("{version} user: site, max_attempts: 2,");
        let pair = BridgedPair::with_peer("use_username_as_clientid true", &keys, TOPICS).await?;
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
async fn link_failures_on_the_snapshot_connection_are_not_session_takeovers() -> Result<()> {
    let mosquitto = Mosquitto::start_with("allow_anonymous true\nset_tcp_nodelay true")?;
    let checks = AtomicUsize::new(0);
    let is_down = AtomicBool::new(false);
    let proxy = Proxy::with_hook(mosquitto.address(), move |kind, body| {
        if kind == CONNECT {
            is_down.store(
                body.ends_with(b".snapshot") && checks.fetch_add(1, Relaxed) < 2,
                Relaxed,
            );
        }
        kind != PINGREQ || !is_down.load(Relaxed)
    })?;
    let broker = start_connected(&bridge_yaml(proxy.address, "", TOPICS)).await?;
    let pair = BridgedPair {
        broker,
        proxy,
        mosquitto,
    };
    assert_eq!(repeats_after_outage(&pair).await?, 0);
    Ok(())
}

#[tokio::test]
async fn values_converge_if_the_second_client_id_cannot_read_them() -> Result<()> {
    let rules = tempfile::NamedTempFile::new()?;
    std::fs::write(rules.path(), "pattern read in/%c/#\nuser writer\ntopic #\n")?;
    for version in VERSION_SETTINGS {
        let lines = format!("acl_file {}", rules.path().display());
        let pair = BridgedPair::with_peer(&lines, &format!("{version} client_id: site,"), TOPICS).await?;
        assert_eq!(repeats_after_outage(&pair).await?, 1);
        pair.broker
            .server
            .await_log("check that client ID \"site.snapshot\" can read")?;
    }
    Ok(())
}

#[tokio::test]
async fn values_converge_if_the_second_connection_is_refused_or_off() -> Result<()> {
    for (version, is_on) in VERSION_SETTINGS
        .into_iter()
        .flat_map(|version| [(version, true), (version, false)])
    {
        let mosquitto = Mosquitto::start()?;
        let proxy = Proxy::with_hook(mosquitto.address(), |kind, body| {
            kind != CONNECT || !body.ends_with(b".snapshot")
        })?;
        let keys = format!("{version} snapshot_connection: {is_on},");
        let broker = start_connected(&bridge_yaml(proxy.address, &keys, TOPICS)).await?;
        let pair = BridgedPair {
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

/// Drops the connection while the bridge reads back a new bidirectional topic, and changes the value during the outage. Returns
/// the payloads that a local subscriber receives after that change.
async fn echoes_of_interrupted_probe(keys: &str) -> Result<Vec<String>> {
    let mosquitto = Mosquitto::start_with("allow_anonymous true\nset_tcp_nodelay true")?;
    let there = mosquitto.address();
    let copies = AtomicUsize::new(0);
    let (is_down, mut changes) = tokio::sync::watch::channel(false);
    let link = is_down.clone();
    let proxy = Proxy::with_hook(there, move |kind, body| {
        if kind == PUBLISH && body.ends_with(b"old") && copies.fetch_add(1, Relaxed) == 1 {
            link.send_replace(true);
        }
        !*link.borrow()
    })?;
    let broker = start_connected(&bridge_yaml(proxy.address, keys, "{filter: \"both/#\", qos: 2}")).await?;
    let here = broker.address()?;
    let value = |payload| Publish::new("both/a", payload).retained();
    let mut remote = subscriber(there, "both/a").await?;
    send(here, [value("old").qos(2)]).await?;
    tokio::time::timeout(WAIT_TIMEOUT, changes.changed()).await??;
    proxy.take_down().await;
    let mut local = subscriber(here, "both/a").await?;
    send(
        here,
        [value("new"), Publish::new("barrier", "m").qos(1).retained()],
    )
    .await?;
    local.receive_until("new").await?;
    is_down.send_replace(false);
    proxy.restore();
    assert_eq!(remote.receive_until("new").await?, ["old"]);
    send(there, [Publish::new("both/a", "end").qos(2)]).await?;
    let echoes = local.receive_until("end").await?;
    assert_eq!(retained_messages(here, "both/a").await?["both/a"], "new");
    Ok(echoes)
}

#[tokio::test]
async fn an_interrupted_probe_echoes_nothing() -> Result<()> {
    for keys in VERSION_SETTINGS {
        assert_eq!(echoes_of_interrupted_probe(keys).await?, [""; 0]);
    }
    Ok(())
}

#[tokio::test]
async fn a_copy_left_in_the_session_does_not_undo_a_local_change() -> Result<()> {
    let echoes = echoes_of_interrupted_probe("version: 3.1.1, snapshot_connection: false,").await?;
    assert_eq!(echoes, ["old"]);
    Ok(())
}

#[tokio::test]
async fn idle_filter_with_many_retained_values_is_resubscribed_only_if_the_session_may_lack_it() -> Result<()>
{
    const COUNT: usize = 120;
    let mosquitto = Mosquitto::start_with("allow_anonymous true\nset_tcp_nodelay true")?;
    let there = mosquitto.address();
    let is_renewed = Arc::new(AtomicBool::new(false));
    let renewed_flag = Arc::clone(&is_renewed);
    let proxy = Proxy::with_hook(there, move |kind, body| {
        renewed_flag.fetch_or(kind == SUBSCRIBE && matches!(body, [.., b'#', 1 | 2]), Relaxed);
        true
    })?;
    let config = |qos| {
        let topics = format!(
            "{{filter: busy, direction: in, qos: 2}}, {{filter: \"in/#\", direction: in, qos: {qos}}}"
        );
        bridge_yaml(proxy.address, "version: 3.1.1, client_id: site,", &topics)
    };
    let value = |number: usize, payload| Publish::new(&format!("in/{number}"), payload).retained();
    let mut broker = start_connected(&config(1)).await?;
    send(there, (0..COUNT).map(|number| value(number, "m").qos(1))).await?;
    for (round, (qos, is_emptied, expected)) in [
        (1, false, false),
        (2, false, true),
        (2, true, true),
        (2, false, false),
    ]
    .into_iter()
    .enumerate()
    {
        assert_forwarded(there, "in/probe", broker.address()?).await?;
        // Push the probe message out of the in-flight window with other traffic: its redelivery would show the bridge that the
        // large filter is still subscribed.
        for _ in 0..3 {
            assert_forwarded(there, "busy", broker.address()?).await?;
        }
        proxy.take_down().await;
        std::fs::write(broker.server.dir().join("mainstem.yaml"), config(qos))?;
        broker.kill_and_restart()?;
        if is_emptied {
            // Leave an empty session, as a CONNECT whose CONNACK is lost does on a peer that had lost the old session.
            Login::v5("site").connect(there).await?;
            Login::v5("site").persistent().connect(there).await?;
        }
        send(there, [Publish::new("busy", "m").qos(1), value(round, "")]).await?;
        let mut reader = subscriber(broker.address()?, &format!("in/{round}")).await?;
        is_renewed.store(false, Relaxed);
        proxy.restore();
        reader.receive_until("").await?;
        assert_eq!(is_renewed.load(Relaxed), expected, "round {round}");
    }
    assert_forwarded(there, "in/probe", broker.address()?).await
}
