//! Stream updates in a cluster.

use mainstem_streams::config::StreamConfig;

use crate::common::ACCOUNT;
use crate::nodes::{create_stream, three_nodes, wait_until_known};

/// Many updates are needed, because a response only rarely overtakes the local replica.
const UPDATES: u64 = 300;

/// Updating through a follower simulates a leader that was deposed during the request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_response_reflects_the_update_on_any_node() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    nodes[0].harness.fill("S", "S.a", UPDATES).await;
    nodes[0].streams().reads().catch_up(ACCOUNT, "S").await.unwrap();
    let config = nodes[0].harness.info("S").await.config;
    for (left, node) in (1..UPDATES).rev().zip(nodes.iter().cycle()) {
        let config = StreamConfig {
            max_msgs: left.cast_signed(),
            ..config.clone()
        };
        let info = node.streams().update_stream(ACCOUNT, config, false).await;
        let info = info.unwrap();
        assert_eq!(
            (info.config.max_msgs, info.state.msgs),
            (left.cast_signed(), left)
        );
    }
    for node in nodes {
        node.shut_down().await;
    }
}
