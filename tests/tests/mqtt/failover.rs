//! Message ordering, session fencing and shared subscriptions while nodes are paused.

use anyhow::{Context, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Login, Publish, Version, Wire, frame, id, text};
use mainstem_tests::operator::until;
use mainstem_tests::watch;
use serde_json::json;

use crate::mqtt::bursts::encode_publish_burst;
use crate::mqtt::cluster::{MQTT_LISTEN_CONFIG, addresses};

/// Starts three nodes. Returns the cluster and its node indexes, with the leader of `$MQTT_msgs` first.
async fn start() -> Result<(Cluster, [usize; 3])> {
    start_with(MQTT_LISTEN_CONFIG).await
}

async fn start_with(config: &str) -> Result<(Cluster, [usize; 3])> {
    start_with_leader_of("$MQTT_msgs", config).await
}

async fn start_with_leader_of(stream: &str, config: &str) -> Result<(Cluster, [usize; 3])> {
    let cluster = Cluster::start_with(3, config).await?;
    for node in addresses(&cluster)? {
        Login::v5("").connect(node).await?;
    }
    let info = Api::open(cluster.node(0))
        .await?
        .call_ok(&format!("STREAM.INFO.{stream}"), &json!({}))
        .await?;
    let is_leader = |number: &usize| {
        watch::get_json(cluster.node(*number), "/varz")
            .is_ok_and(|varz| varz["server_name"] == info["cluster"]["leader"])
    };
    let leader = (0..3).find(is_leader).context("no leader")?;
    Ok((cluster, [0, 1, 2].map(|offset| (leader + offset) % 3)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retained_value_is_readable_before_the_next_message_arrives() -> Result<()> {
    let (cluster, [leader, follower, _]) = start().await?;
    let nodes = addresses(&cluster)?;
    let mut controller = Login::v5("c").connect(nodes[leader]).await?;
    controller.subscribe("found", 0).await?;
    let mut device = Login::v5("d").connect(nodes[follower]).await?;
    let deadline = Deadline::start();
    while controller.round_trip().await?.is_empty() {
        deadline.check()?;
        device.publish(&Publish::new("found", "probe").qos(1)).await?;
    }
    for number in 0..20 {
        let topic = format!("state/{number}");
        device.publish(&Publish::new(&topic, "on").retained()).await?;
        device.publish(&Publish::new("found", &topic)).await?;
        controller.receive_until(&topic).await?;
        controller.subscribe(&topic, 0).await?;
        assert_eq!(controller.round_trip().await?.len(), 1, "{topic}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_connections_retained_value_does_not_overwrite_its_successors() -> Result<()> {
    let (mut cluster, _) = start().await?;
    let nodes = addresses(&cluster)?;
    // Sessions must stay available while retained values wait for an election.
    let [leader, first, second] = cluster.await_preferred_leader("$MQTT_rmsgs").await?;
    let [sessions_leader, ..] = cluster.await_preferred_leader("$MQTT_sess").await?;
    ensure!(leader != sessions_leader, "one node leads both streams");
    let mut first_wire = Login::v5("a").persistent().connect(nodes[first]).await?;
    let mut second_wire = Login::v5("b").persistent().connect(nodes[second]).await?;
    cluster.kill(leader)?;

    let reconnect = async |name: &str, old: &mut Wire, node: usize| {
        // The unknown alias closes the connection at once, as a shutdown does.
        let packets = [
            Publish::new(name, "old").retained(),
            Publish::new("", "").with(id::TOPIC_ALIAS, 1_u32),
        ];
        old.send(packets.map(|packet| packet.encode(Version::V5)).concat())
            .await?;
        old.await_close().await?;
        until("the new value is acknowledged", async || {
            let mut new = Login::v5(name).persistent().connect(nodes[node]).await?;
            new.publish(&Publish::new(name, "new").qos(1).retained())
                .await
                .map(Some)
        })
        .await
    };
    // The clients swap nodes. Whichever node reaches the new leader last has an old value in its queue.
    tokio::try_join!(
        reconnect("a", &mut first_wire, second),
        reconnect("b", &mut second_wire, first)
    )?;

    let mut reader = Login::v5("").connect(nodes[first]).await?;
    reader.subscribe("+", 0).await?;
    let seen = reader.round_trip().await?;
    assert_eq!(
        Vec::from_iter(seen.iter().map(Publish::payload_text)),
        ["new", "new"]
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_node_is_fenced_and_its_shared_members_recover() -> Result<()> {
    let (cluster, [leader, paused, _]) = start().await?;
    let nodes = addresses(&cluster)?;
    let state = |name: &str, payload: &str| Publish::new(&format!("state/{name}"), payload).retained();
    let login = |name: &str| Login::v5(name).will(state(name, "will").qos(1));
    let mut member = Login::v5("m").keep_alive(0).connect(nodes[paused]).await?;
    member.subscribe("$share/g/jobs", 1).await?;
    let silent = login("a").connect(nodes[paused]).await?;
    let mut speaking = login("b").connect(nodes[paused]).await?;
    let mut panel = Login::v5("panel").keep_alive(0).connect(nodes[leader]).await?;
    panel.subscribe("state/+", 0).await?;

    cluster.node(paused).pause()?;
    speaking.publish(&state("b", "stale")).await?;
    drop((silent, speaking));
    watch::until(cluster.node(leader), "/routez", |routez| {
        routez["num_routes"] == 1
    })
    .await?;
    let mut devices = Vec::new();
    for name in ["a", "b"] {
        let mut device = login(name).connect(nodes[leader]).await?;
        device.publish(&state(name, "online").qos(1)).await?;
        device.publish(&Publish::new("jobs", "meanwhile").qos(1)).await?;
        devices.push(device);
    }
    cluster.resume(paused)?;
    cluster.await_node(paused).await?;

    panel.publish(&Publish::new("jobs", "after").qos(1)).await?;
    member.receive_until("after").await?;
    // Barrier: this publish is ordered after anything that the resumed node wrote for the old connections.
    member
        .publish(&Publish::new("barrier", "x").qos(1).retained())
        .await?;
    panel.subscribe("state/+", 0).await?;
    let seen = panel.round_trip().await?;
    ensure!(
        seen.len() == 4 && seen.iter().all(|message| message.payload_text() == "online"),
        "{seen:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_member_stays_connected_when_a_failover_interrupts_its_session_write() -> Result<()> {
    let (cluster, [leader, follower, _]) = start_with_leader_of("$MQTT_sess", MQTT_LISTEN_CONFIG).await?;
    let node = addresses(&cluster)?[follower];
    let mut member = Login::v5("m").keep_alive(0).connect(node).await?;
    member.subscribe("$share/g/jobs", 2).await?;
    member.subscribe("other", 1).await?;
    // Like a QoS 2 delivery, this waits for a write of the session, which goes to the paused leader.
    cluster.pause(leader)?;
    assert_eq!(member.unsubscribe("other").await?, 0);
    cluster.resume(leader)?;
    cluster.await_node(leader).await?;

    until("the job is stored", async || {
        let mut publisher = Login::v5("").connect(node).await?;
        publisher
            .publish(&Publish::new("jobs", "job").qos(2))
            .await
            .map(Some)
    })
    .await?;
    assert_eq!(member.message().await?.payload_text(), "job");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clean_session_is_taken_over_and_fenced_from_another_node() -> Result<()> {
    let (cluster, [leader, paused, _]) = start().await?;
    let nodes = addresses(&cluster)?;
    let login = Login::v5("d").keep_alive(0);
    let mut first = login.connect(nodes[leader]).await?;
    // Interest propagates in order, so once a probe arrives, the other node also knows of this node's subscription to takeover
    // notices.
    first.subscribe("probe", 0).await?;
    let mut prober = Login::v5("").connect(nodes[paused]).await?;
    let deadline = Deadline::start();
    while first.round_trip().await?.is_empty() {
        deadline.check()?;
        prober.publish(&Publish::new("probe", "").qos(1)).await?;
    }
    let mut second = login.connect(nodes[paused]).await?;
    assert_eq!(first.await_close().await?, Some(0x8E));

    cluster.node(paused).pause()?;
    second.publish(&Publish::new("state", "stale").retained()).await?;
    watch::until(cluster.node(leader), "/routez", |routez| {
        routez["num_routes"] == 1
    })
    .await?;
    let mut third = login.connect(nodes[leader]).await?;
    third
        .publish(&Publish::new("state", "online").qos(1).retained())
        .await?;
    cluster.resume(paused)?;
    cluster.await_node(paused).await?;

    // Barrier: this publish is ordered after anything that the resumed node wrote for the old connection.
    let mut reader = Login::v5("").connect(nodes[paused]).await?;
    reader
        .publish(&Publish::new("barrier", "x").qos(1).retained())
        .await?;
    reader.subscribe("state", 1).await?;
    assert_eq!(reader.receive_and_ack().await?.payload_text(), "online");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_messages_stay_in_order_when_the_leader_fails() -> Result<()> {
    const COUNT: u16 = 50;
    let (mut cluster, [leader, follower, _]) = start().await?;
    let node = addresses(&cluster)?[follower];
    let mut reader = Login::v5("r").connect(node).await?;
    reader.subscribe("a", 1).await?;
    let mut publisher = Login::v5("p").connect(node).await?;
    publisher.publish(&Publish::new("warm-up", "").qos(1)).await?;
    // The first message is forwarded to the paused leader and is lost, while the later ones wait for the new leader.
    cluster.pause(leader)?;
    for id in 1..=COUNT {
        publisher
            .send(encode_publish_burst("a", 1, false, id..=id))
            .await?;
        // An election may end the connection first.
        if publisher.round_trip().await.is_err() {
            break;
        }
    }
    cluster.kill(leader)?;
    let mut next = 1;
    let deadline = Deadline::start();
    while next <= COUNT {
        deadline.check()?;
        if publisher.expect_ack(4, next).await.is_ok() {
            next += 1;
            continue;
        }
        publisher = Login::v5("p").connect(node).await?;
        publisher
            .send(encode_publish_burst("a", 1, true, next..=COUNT))
            .await?;
    }
    let mut highest = 0;
    while highest < COUNT {
        let number: u16 = reader.receive_and_ack().await?.payload_text().parse()?;
        ensure!(number <= highest + 1, "{number} follows {highest}");
        highest = highest.max(number);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clean_session_is_taken_over_and_fenced_while_the_store_is_full() -> Result<()> {
    // The broker's own heartbeat records already exceed this storage limit.
    let account =
        "accounts { A { jetstream { max_file: 1 }, users: [{user: u, password: p}] } }\nno_auth_user: u";
    let (cluster, [leader, paused, _]) = start_with(&format!("{MQTT_LISTEN_CONFIG}\n{account}")).await?;
    let nodes = addresses(&cluster)?;
    assert_eq!(
        Login::v5("kept")
            .persistent()
            .expect_refusal(nodes[leader])
            .await?,
        0x97
    );
    let login = Login::v5("d").keep_alive(0);
    let mut first = login.connect(nodes[leader]).await?;
    first.subscribe("probe", 0).await?;
    let mut prober = Login::v5("").connect(nodes[paused]).await?;
    until("interest has reached the other node", async || {
        prober.publish(&Publish::new("probe", "")).await?;
        Ok(first.round_trip().await?.pop())
    })
    .await?;
    let _second = login.connect(nodes[paused]).await?;
    assert_eq!(first.await_close().await?, Some(0x8E));

    cluster.node(paused).pause()?;
    let _third = until("the session is taken over", async || {
        login.connect(nodes[leader]).await.map(Some)
    })
    .await?;
    until("the fence is stored", async || {
        let last = json!({"last_by_subj": "$MQTT.rmsgs.$MQTT.fence.*"});
        Api::open(cluster.node(leader))
            .await?
            .call_ok("STREAM.MSG.GET.$MQTT_rmsgs", &last)
            .await
            .map(Some)
    })
    .await?;
    cluster.resume(paused)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_on_a_lagging_node_gets_no_earlier_messages() -> Result<()> {
    let (cluster, [leader, lagging, _]) = start().await?;
    let nodes = addresses(&cluster)?;
    let mut publisher = Login::v5("p").connect(nodes[leader]).await?;
    let mut device = Login::v5("d").connect(nodes[lagging]).await?;
    // Announce the first topic level now, because that waits for the other nodes.
    device.subscribe("commands/all", 1).await?;
    for round in 0..3 {
        let topics = [0, 1].map(|number| format!("commands/{round}/{number}"));
        cluster.node(lagging).pause()?;
        for topic in &topics {
            publisher.publish(&Publish::new(topic, "past").qos(1)).await?;
        }
        // The two SUBSCRIBEs arrive together, so they share one read of the stream's end.
        let subscribes = topics.each_ref().map(|topic| {
            let packet_id = device.next_packet_id().to_be_bytes();
            frame(0x82, &[&packet_id[..], &[0], &text(topic), &[1]].concat())
        });
        device.send(subscribes.concat()).await?;
        cluster.resume(lagging)?;
        for _ in &topics {
            device.packet().await?;
        }
        publisher.publish(&Publish::new(&topics[1], "end").qos(1)).await?;
        assert_eq!(device.receive_until("end").await?, [""; 0]);
    }
    Ok(())
}
