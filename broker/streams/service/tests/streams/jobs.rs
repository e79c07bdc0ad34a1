//! Large removals run in several steps, are acknowledged after the last step, and survive a change of leader.

use mainstem_streams::command::{Conditions, Rollup};
use mainstem_streams::config::{Retention, StreamConfig};
use mainstem_streams::{InfoOptions, PurgeOptions};

use crate::common::{ACCOUNT, Harness};
use crate::nodes::{create_stream, leader, three_nodes, until, wait_until_known};

/// Enough messages that removing them takes several log entries.
const MESSAGES: u64 = 7000;

async fn messages(harness: &Harness) -> u64 {
    harness.info("S").await.state.msgs
}

/// Lowers `max_msgs_per_subject` to 1, and abandons the request after its first step.
async fn abandon_update(harness: &Harness) {
    let info = harness.info("S").await;
    let config = StreamConfig {
        max_msgs_per_subject: 1,
        ..info.config
    };
    let has_begun = async {
        while messages(harness).await == info.state.msgs {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        updated = harness.streams.update_stream(ACCOUNT, config, false) => drop(updated.unwrap()),
        () = has_begun => {}
    }
}

#[tokio::test]
async fn an_operation_is_confirmed_after_its_last_step() {
    let harness = Harness::new().await;
    harness
        .create_stream("S", |config| config.retention = Retention::Interest)
        .await;
    for subject in ["a", "b", "c", "d"] {
        let filter = format!("S.{subject}");
        harness
            .create_consumer("S", subject, |config| {
                config.filter_subject = filter.as_str().into()
            })
            .await;
        harness.fill("S", &filter, MESSAGES).await;
    }
    let streams = &harness.streams;

    streams.consumers().delete(ACCOUNT, "S", "a").await.unwrap();
    assert_eq!(messages(&harness).await, 3 * MESSAGES);

    harness
        .create_consumer("S", "b", |config| config.filter_subject = "S.other".into())
        .await;
    assert_eq!(messages(&harness).await, 2 * MESSAGES);

    let purge = PurgeOptions {
        filter: Some("*.c".into()),
        ..PurgeOptions::default()
    };
    assert_eq!(streams.purge(ACCOUNT, "S", purge).await, Ok(MESSAGES));
    assert_eq!(messages(&harness).await, MESSAGES);

    let config = StreamConfig {
        max_msgs: 5,
        ..harness.info("S").await.config
    };
    let updated = streams.update_stream(ACCOUNT, config, false).await.unwrap();
    assert_eq!(updated.state.msgs, 5);
    harness.stop().await;
}

#[tokio::test]
async fn a_restart_resumes_the_steps() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 2 * MESSAGES).await;
    abandon_update(&harness).await;
    let harness = harness.restart().await;
    harness
        .until("the limit holds", || async { messages(&harness).await == 1 })
        .await;
    harness.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_acknowledges_a_rollup_after_its_last_step_and_a_new_leader_resumes_steps() {
    let (_plan, mut nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    let first = leader(&nodes, "S").await;
    let config = StreamConfig {
        allow_rollup: true,
        ..first.harness.info("S").await.config
    };
    first
        .streams()
        .update_stream(ACCOUNT, config, false)
        .await
        .unwrap();
    first.harness.fill("S", "S.a", MESSAGES).await;
    first.harness.fill("S", "S.b", 2 * MESSAGES).await;
    let at = nodes.iter().position(|node| std::ptr::eq(node, first)).unwrap();

    let rollup = Conditions {
        rollup: Rollup::Subject,
        ..Conditions::default()
    };
    let follower = &nodes[(at + 1) % 3].harness;
    let stored = follower.publish_if("S", "S.a", "all", rollup).await.unwrap();
    assert_eq!(stored.seq, 3 * MESSAGES + 1);
    assert_eq!(messages(&first.harness).await, 2 * MESSAGES + 1);

    abandon_update(&first.harness).await;
    nodes.remove(at).shut_down().await;
    for node in &nodes {
        until("the limit holds", async || {
            let info = node
                .streams()
                .stream_info(ACCOUNT, "S", &InfoOptions::default())
                .await;
            info.is_ok_and(|info| info.state.msgs == 2)
        })
        .await;
    }
    for node in nodes {
        node.shut_down().await;
    }
}
