//! Tests that the broker cleans up the state left by disconnected clients, failed nodes and deleted topics.

use anyhow::Result;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{self, Login};
use mainstem_tests::server::Signal;
use mainstem_tests::{amqp, kafka, operator, stomp, watch};
use serde_json::{Value, json};

const AUTO_DELETE: (&str, &str) = ("auto-delete", "true");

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

#[tokio::test]
async fn auto_delete_queues_go_when_the_node_of_their_last_consumer_does() -> Result<()> {
    let nodes = stomp::start_cluster()?;
    let mut survivor = stomp::Client::connect(stomp::address(&nodes[1])?)?;
    survivor.subscribe("0", "/queue/shared", "auto", &[AUTO_DELETE])?;
    for queue in ["/queue/amqp", "/queue/unread"] {
        survivor.send_with_receipt("SEND", &[("destination", queue), AUTO_DELETE], "")?;
    }
    let mut subscriber = stomp::Client::connect(stomp::address(&nodes[0])?)?;
    for queue in ["/queue/shared", "/queue/stomp"] {
        subscriber.subscribe(queue, queue, "auto", &[AUTO_DELETE])?;
    }
    let mut consumer = amqp::Client::connect(amqp::address(&nodes[0])?).await?;
    consumer.consume("amqp", 1).await?;
    nodes[0].signal(Signal::KILL)?;

    let mut api = Api::open(&nodes[1]).await?;
    operator::until(
        "only the queues that have or await a consumer remain",
        async || {
            let names = api
                .call_ok("STREAM.NAMES", &json!({"subject": "$QUEUE.>"}))
                .await?;
            Ok((names["streams"] == json!(["$QUEUE_shared", "$QUEUE_unread"])).then_some(()))
        },
    )
    .await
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
