//! A cluster activates the newest data format as soon as an upgrade ends, so features that need it work even if a node is down.

use std::time::Duration;

use mainstem_streams::{FORMAT_VERSION, InfoOptions};

use crate::common::ACCOUNT;
use crate::nodes::{ClusterLayout, leader, until, wait_until_known};

const YEAR: Duration = Duration::from_secs(365 * 86_400);
const MAX_AGE: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timers_run_in_an_upgraded_store_whose_time_is_ahead_while_a_node_is_absent() {
    let (mut plan, listeners) = ClusterLayout::listeners(3);
    plan.format_version = FORMAT_VERSION - 1;
    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        nodes.push(plan.start(id, listener).await);
        plan.format_version = FORMAT_VERSION;
    }
    until("the stream is there", async || {
        let created = nodes[0].harness.try_create_stream("S", |config| {
            config.num_replicas = 3;
            config.max_age_ns = MAX_AGE.as_nanos() as i64;
        });
        created.await.is_ok()
    })
    .await;
    wait_until_known(&nodes, "S").await;
    until("all nodes vote in the metadata group", async || {
        let groups = nodes[0].streams().cluster().groups();
        groups[0].members.iter().filter(|member| member.is_voter).count() == 3
    })
    .await;
    for node in &nodes {
        assert!(node.streams().cluster().load_format_version() < FORMAT_VERSION);
    }

    let directory = nodes.remove(0).shut_down().await;
    nodes.insert(0, plan.restart(1, directory).await);
    for node in &nodes {
        until("the format is active", async || {
            node.streams().cluster().load_format_version() == FORMAT_VERSION
        })
        .await;
        node.harness.clock.advance(YEAR);
    }
    until("a message is stored", async || {
        let harness = &leader(&nodes, "S").await.harness;
        harness.publish("S", "S.a", "from the future").await.is_ok()
    })
    .await;

    // A restart resets the clock. The third node stays away, so the others never learn its version.
    let mut directories = Vec::new();
    for node in nodes.drain(..) {
        directories.push(node.shut_down().await);
    }
    for (id, directory) in (1..=2).zip(directories) {
        nodes.push(plan.restart(id, directory).await);
    }
    until("the message expires", async || {
        for node in &nodes {
            node.harness.clock.advance(MAX_AGE);
        }
        let options = InfoOptions::default();
        let info = nodes[0].streams().stream_info(ACCOUNT, "S", &options).await;
        info.is_ok_and(|info| info.state.msgs == 0 && info.state.last_seq > 0)
    })
    .await;
    for node in nodes {
        node.shut_down().await;
    }
}
