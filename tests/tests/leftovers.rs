//! Tests that the broker cleans up the state left by disconnected clients, failed nodes and deleted topics.

use anyhow::Result;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{self, Login};
use mainstem_tests::server::Signal;
use mainstem_tests::{amqp, kafka, operator, stomp, watch};
use serde_json::{Value, json};

const AUTO_DELETE: (&str, &str) = ("auto-delete", "true");
const TRANSIENT: (&str, &str) = ("durable", "false");

/// Waits until an internal stream's subjects that match `filter` are exactly `expected`.
async fn until_rows(api: &mut Api, stream: &str, filter: &str, expected: &[&str]) -> Result<()> {
    let info = format!("STREAM.INFO.{stream}");
    let request = json!({"subjects_filter": filter});
    operator::until(&format!("{stream} has only {expected:?}"), async || {
        let response = api.call_ok(&info, &request).await?;
        let subjects = response["state"]["subjects"].as_object();
        Ok(subjects
            .is_some_and(|subjects| subjects.keys().eq(expected))
            .then_some(()))
    })
    .await
}

/// Waits until the streams of all queues are exactly `expected`.
async fn until_queues(api: &mut Api, expected: &[&str]) -> Result<()> {
    operator::until(&format!("the queues are {expected:?}"), async || {
        let response = api
            .call_ok("STREAM.NAMES", &json!({"subject": "$QUEUE.>"}))
            .await?;
        let names = response["streams"].as_array().into_iter().flatten();
        Ok(names.eq(expected).then_some(()))
    })
    .await
}

#[tokio::test]
async fn only_transient_auto_delete_queues_go_when_the_node_of_their_last_consumer_does() -> Result<()> {
    let nodes = stomp::start_cluster()?;
    let mut survivor = stomp::Client::connect(stomp::address(&nodes[1])?)?;
    survivor.subscribe("0", "/queue/shared", "auto", &[AUTO_DELETE, TRANSIENT])?;
    for queue in ["/queue/amqp", "/queue/unread"] {
        survivor.send_with_receipt("SEND", &[("destination", queue), AUTO_DELETE, TRANSIENT], "")?;
    }
    let mut subscriber = stomp::Client::connect(stomp::address(&nodes[0])?)?;
    subscriber.subscribe("0", "/queue/durable", "client", &[AUTO_DELETE])?;
    survivor.put("/queue/durable", "kept")?;
    for queue in ["/queue/shared", "/queue/stomp"] {
        subscriber.subscribe(queue, queue, "auto", &[AUTO_DELETE, TRANSIENT])?;
    }
    let mut consumer = amqp::Client::connect(amqp::address(&nodes[0])?).await?;
    consumer.consume("amqp", 1).await?;
    nodes[0].signal(Signal::KILL)?;

    let mut api = Api::open(&nodes[1]).await?;
    until_queues(&mut api, &["$QUEUE_durable", "$QUEUE_shared", "$QUEUE_unread"]).await?;
    survivor.subscribe("1", "/queue/durable", "auto", &[])?;
    assert_eq!(survivor.message()?.body, "kept");
    Ok(())
}

#[tokio::test]
async fn only_transient_auto_delete_queues_go_when_their_consumers_user_does() -> Result<()> {
    let users = "auth: { users: [{ name: alice, password: p }, { name: bob, password: p }] }";
    let server = stomp::start(users)?;
    let login = |user| -> Result<stomp::Client> {
        let mut client = stomp::Client::open(stomp::address(&server)?)?;
        let headers = [("accept-version", "1.2"), ("login", user), ("passcode", "p")];
        client.send("CONNECT", &headers, "")?;
        assert_eq!(client.frame()?.command, "CONNECTED");
        Ok(client)
    };
    let mut bob = login("bob")?;
    bob.subscribe("0", "/queue/durable", "client", &[AUTO_DELETE])?;
    bob.subscribe("1", "/queue/transient", "client", &[AUTO_DELETE, TRANSIENT])?;
    let mut alice = login("alice")?;
    alice.put("/amq/queue/durable", "kept")?;
    std::fs::write(server.dir().join("mainstem.yaml"), users.replace("bob", "carol"))?;
    server.signal(Signal::HUP)?;

    let mut api = Api::login(&server, r#""user":"alice","pass":"p""#).await?;
    until_queues(&mut api, &["$QUEUE_durable"]).await?;
    alice.subscribe("0", "/amq/queue/durable", "auto", &[])?;
    assert_eq!(alice.message()?.body, "kept");
    Ok(())
}

#[tokio::test]
async fn a_durable_auto_delete_queue_outlasts_restarts_until_a_consumer_leaves() -> Result<()> {
    let mut server = stomp::start("")?;
    let mut client = stomp::Client::connect(stomp::address(&server)?)?;
    client.send_with_receipt("SEND", &[("destination", "/queue/q"), AUTO_DELETE], "kept")?;
    for signal in [Some(Signal::TERM), Some(Signal::INT), Some(Signal::KILL), None] {
        client = stomp::Client::connect(stomp::address(&server)?)?;
        client.subscribe("0", "/amq/queue/q", "client", &[])?;
        assert_eq!(client.message()?.body, "kept");
        if let Some(signal) = signal {
            server.restart(signal)?;
        }
    }
    drop(client);
    until_queues(&mut Api::open(&server).await?, &[]).await
}

#[tokio::test]
async fn only_an_accepted_subscription_marks_its_queue_as_consumed() -> Result<()> {
    let server = stomp::start("")?;
    let mut api = Api::open(&server).await?;
    let long_key = "k".repeat(256);
    let cases = [
        (long_key.as_str(), "1", false),
        ("key", "many", false),
        ("key", "1", true),
    ];
    for (key, prefetch, is_accepted) in cases {
        let mut client = stomp::Client::connect(stomp::address(&server)?)?;
        let destination = format!("/topic/{key}");
        let headers = [("x-queue-name", "q"), ("prefetch-count", prefetch)];
        let subscribed = client.subscribe("0", &destination, "auto", &headers);
        assert_eq!(subscribed.is_ok(), is_accepted, "{subscribed:?}");
        let info = api.call_ok("CONSUMER.INFO.$QUEUE_q.queue", &Value::Null).await?;
        let mark = &info["config"]["metadata"]["mainstem.queue.consumed"];
        assert_eq!(mark == "true", is_accepted, "{info}");
    }
    Ok(())
}

#[tokio::test]
async fn new_queue_inherits_no_bindings() -> Result<()> {
    let server = stomp::start("")?;
    let mut client = amqp::Client::connect(amqp::address(&server)?).await?;
    client.declare("reused").await?;
    client.bind("reused", "key").await?;
    let mut api = Api::open(&server).await?;
    let last_seq = api.state("$EXCHANGES").await?["last_seq"].clone();
    api.call_ok("STREAM.DELETE.$QUEUE_reused", &Value::Null).await?;

    let mut client = amqp::Client::connect(amqp::address(&server)?).await?;
    client.declare("reused").await?;
    assert_ne!(api.state("$EXCHANGES").await?["last_seq"], last_seq);
    Ok(())
}

/// Deletes a queue's stream directly to orphan its bindings, as happens if a node fails while deleting the queue.
#[tokio::test]
async fn bindings_that_outlive_their_queue_are_removed() -> Result<()> {
    let server = stomp::start("")?;
    let mut client = amqp::Client::connect(amqp::address(&server)?).await?;
    for queue in ["gone", "kept"] {
        client.declare(queue).await?;
        client.bind(queue, "key").await?;
    }
    let mut api = Api::open(&server).await?;
    let last_seq = api.state("$EXCHANGES").await?["last_seq"].clone();
    api.call_ok("STREAM.DELETE.$QUEUE_gone", &Value::Null).await?;
    operator::until("a removal is stored", async || {
        Ok((api.state("$EXCHANGES").await?["last_seq"] != last_seq).then_some(()))
    })
    .await?;

    let mut client = amqp::Client::connect(amqp::address(&server)?).await?;
    client.declare("gone").await?;
    client.enable_confirms().await?;
    client.publish_to_exchange("amq.direct", "key", "body").await?;
    assert!(matches!(
        client.next().await?,
        amqp::Event::Confirm { is_stored: true, .. }
    ));
    assert_eq!(
        (client.declare("gone").await?, client.declare("kept").await?),
        (0, 1)
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_announcements_of_mqtt_topic_levels_stay_only_for_subscribers() -> Result<()> {
    const TWO_DAYS: i64 = 2 * 24 * 60 * 60;
    Cluster::run_on_clocks_with("mqtt { listen: \"127.0.0.1:-1\" }", async |cluster, clocks| {
        for (node, level) in ["a", "b", "kept"].into_iter().enumerate() {
            let mut client = Login::v5(level)
                .connect(mqtt::address(cluster.node(node))?)
                .await?;
            client.subscribe(&format!("{level}/reply"), 1).await?;
            client.disconnect().await?;
        }
        for (node, clock) in clocks.iter().enumerate() {
            cluster.kill(node)?;
            clock.set_offset(TWO_DAYS)?;
        }
        for node in 0..clocks.len() {
            cluster.start_again(node)?;
        }
        let mut api = Api::open(cluster.node(0)).await?;
        api.subscribe("kept.reply").await?;
        cluster.await_ready().await?;
        until_rows(
            &mut api,
            "$MQTT_sess",
            "$MQTT.sess.level.*",
            &["$MQTT.sess.level.kept"],
        )
        .await
    })
    .await
}

#[tokio::test]
async fn a_deleted_topic_leaves_no_offsets_and_no_metrics() -> Result<()> {
    const OFFSET_COMMIT: i16 = 8;
    const FIND_COORDINATOR: i16 = 10;
    const GROUP: &[u8] = b"\0\x01g";
    let server = kafka::start("")?;
    let mut client = kafka::Client::open(&server)?;
    client.send(FIND_COORDINATOR, 0, GROUP)?;
    client.read_response()?;
    for topic in ["gone", "kept"] {
        kafka::kcat(&server, &["-P", "-t", topic], "record\n")?;
        // An OffsetCommit v2 request: no generation, member or retention, and offset 0 without metadata for partition 0.
        let request: [&[u8]; 7] = [
            GROUP,
            &[0xff, 0xff, 0xff, 0xff, 0, 0],
            &[0xff; 8],
            &[0, 0, 0, 1, 0, 4],
            topic.as_bytes(),
            &[0, 0, 0, 1],
            &[0; 14],
        ];
        client.send(OFFSET_COMMIT, 2, &request.concat())?;
        assert!(client.read_response()?.ends_with(&[0, 0]));
    }
    let mut api = Api::open(&server).await?;
    until_rows(&mut api, "$KAFKA_offsets", ">", &["g.gone.0", "g.kept.0"]).await?;
    api.call_ok("STREAM.DELETE.gone", &Value::Null).await?;
    until_rows(&mut api, "$KAFKA_offsets", ">", &["g.kept.0"]).await?;
    let metrics = watch::get_text(&server, "/metrics")?;
    assert!(metrics.contains("topic=\"kept\"") && !metrics.contains("topic=\"gone\""));
    Ok(())
}
