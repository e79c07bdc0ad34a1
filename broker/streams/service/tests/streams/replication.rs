//! Streams grow to their wanted replica count.

use mainstem_streams::GetMessage;
use mainstem_streams::config::StreamConfig;

use crate::common::ACCOUNT;
use crate::nodes::{ClusterLayout, create_stream, leader, until, wait_until_known};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_grow_when_the_third_node_joins() {
    let (plan, mut listeners) = ClusterLayout::listeners(3);
    let mut nodes = Vec::new();
    for id in [1, 2] {
        nodes.push(plan.start(id, listeners.remove(0)).await);
    }
    let streams = nodes[0].streams().clone();
    until("two nodes are known", async || {
        streams.cluster().nodes().len() == 2
    })
    .await;
    // Create streams as an earlier release did, without a recorded wanted replica count.
    create_stream(&nodes[0], "$QUEUE_old", 1).await;
    let topic = |name: &str| StreamConfig {
        name: name.into(),
        metadata: [("mainstem.topic".into(), "1".into())].into(),
        ..StreamConfig::default()
    };
    streams.create_stream(ACCOUNT, topic("old"), false).await.unwrap();
    streams.get_or_create(ACCOUNT, &topic("new")).await.unwrap();
    nodes[0].harness.publish("new", "new", "kept").await.unwrap();

    // A replica count set by an operator is final. Other updates keep the wanted count, even if they clear the stream's
    // metadata.
    create_stream(&nodes[0], "$QUEUE_reduced", 2).await;
    for name in ["$QUEUE_reduced", "new"] {
        wait_until_known(&nodes, name).await;
        let leader = leader(&nodes, name).await.streams();
        let mut config = StreamConfig::clone(&leader.config(ACCOUNT, name).unwrap());
        config.num_replicas = 1;
        config.metadata.clear();
        leader.cluster().keep_wanted_replicas(ACCOUNT, &mut config);
        leader.update_stream(ACCOUNT, config, false).await.unwrap();
    }
    streams.cluster().refresh().await.unwrap();
    let report = streams.cluster().replication();
    let short: Vec<_> = report
        .streams
        .iter()
        .map(|short| (&*short.stream, short.replicas, short.wanted))
        .collect();
    assert_eq!(short, [("$QUEUE_old", 1, 3), ("new", 1, 3)]);

    nodes.push(plan.start(3, listeners.remove(0)).await);
    until("the streams have grown", async || {
        streams.cluster().replication().under_replicated == 0
    })
    .await;
    for (name, replicas) in [("$QUEUE_old", 3), ("new", 3), ("old", 1), ("$QUEUE_reduced", 1)] {
        assert_eq!(
            streams.config(ACCOUNT, name).unwrap().num_replicas,
            replicas,
            "{name}"
        );
    }
    assert_eq!(streams.cluster().replication().single_replica_partitions, 1);
    until("the third node has the message", async || {
        let message = nodes[2]
            .streams()
            .reads()
            .get_message(ACCOUNT, "new", GetMessage::Seq(1))
            .await;
        message.is_ok_and(|message| message.payload == "kept")
    })
    .await;
    drop(streams);
    for node in nodes {
        node.shut_down().await;
    }
}
