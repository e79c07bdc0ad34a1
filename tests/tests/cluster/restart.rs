//! Tests of rolling restarts under load: each node in turn is stopped gracefully and started again.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::load::{Load, until_healthy};
use mainstem_tests::operator::publish;
use mainstem_tests::server::Signal;
use serde_json::json;

const PUBLISHERS: usize = 4;

/// Checks that the logs report no error, and refer to peers by name.
fn check_log_is_readable(logs: &str) -> Result<()> {
    for line in logs.lines() {
        ensure!(!line.contains("[ERR]") && !line.contains(" ERROR "), "{line}");
        let mut numbers = line.split(|c: char| !c.is_ascii_digit());
        ensure!(numbers.all(|number| number.len() < 17), "{line}");
    }
    ensure!(logs.contains("peer link established peer=n1"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_loses_nothing_and_logs_no_error() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let config = json!({"num_replicas": 3, "allow_direct": true});
        cluster.create_stream(0, "S", config).await?;
        let load = Load::start(cluster, "S", PUBLISHERS).await?;
        for node in 0..3 {
            cluster.stop(node, Signal::TERM)?;
            load.until_progress().await?;
            cluster.start_again(node)?;
            // Wait until this node is healthy before stopping the next.
            until_healthy(cluster, node).await?;
        }
        load.until_progress().await?;
        let acknowledged = load.stop().await?;
        acknowledged.check(cluster).await?;
        check_log_is_readable(&cluster.logs())?;
        // Validate the check itself: it must fail once a message is deleted.
        let mut api = Api::open(cluster.node(0)).await?;
        api.call_ok("STREAM.MSG.DELETE.S", &json!({"seq": 1})).await?;
        let error = acknowledged.check(cluster).await.err();
        let error = format!("{:#}", error.context("a lost message is not missed")?);
        ensure!(error.contains("where 0 is missing"), "{error}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lame_duck_node_exits_only_when_quorum_is_safe() -> Result<()> {
    let lame_duck = "lame_duck_duration: 60s\nlame_duck_grace_period: 1ms\n";
    let mut cluster = Cluster::start_with(3, lame_duck).await?;
    let tested = async {
        let config = json!({"subjects": ["s.>"], "num_replicas": 3});
        cluster.create_stream(0, "s", config).await?;
        cluster.kill(2)?;
        publish(&cluster, 1, "before", 1).await?;
        cluster.node(1).signal(Signal::USR2)?;
        cluster.node(1).await_log("would lose quorum without this node")?;
        // The node is needed for the quorum, so it keeps serving.
        publish(&cluster, 1, "meanwhile", 1).await?;
        cluster.start_again(2)?;
        cluster.await_exit(1)?;
        publish(&cluster, 0, "after", 1).await?;
        Ok(())
    };
    let result: Result<()> = tested.await;
    result.map_err(|error| cluster.attach_logs(error))
}
