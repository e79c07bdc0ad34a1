//! Stream updates in a cluster.

use mainstem_streams::config::StreamConfig;

use crate::common::ACCOUNT;
use crate::nodes::{create, known, three};

/// Many updates are needed, because a response only rarely overtakes the local replica.
const UPDATES: u64 = 300;

/// Updating through a follower simulates a leader that was deposed during the request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_is_answered_with_what_it_made_through_any_node() {
    let (_plan, nodes) = three().await;
    create(&nodes[0], "S", 3).await;
    known(&nodes, "S").await;
    nodes[0].bench.fill("S", "S.a", UPDATES).await;
    nodes[0].streams().catch_up(ACCOUNT, "S").await.unwrap();
    let config = nodes[0].bench.info("S").await.config;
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
        node.leave().await;
    }
}
