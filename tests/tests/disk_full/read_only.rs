//! Backups of a node that started on a full disk, and is read-only.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mount::Mount;
use mainstem_tests::operator::{CONFIG, until};
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::{binaries, kafka};
use serde_json::json;

const MESSAGES: usize = 100;

/// Fills a stopped node's disk completely, including the space that its ballast file reserved.
fn exhaust(server: &Server, disk: &Mount) -> Result<()> {
    std::fs::remove_file(server.dir().join("store/jetstream/ballast"))?;
    disk.fill(0)
}

fn run_as_operator(server: &Server, verb: &str, file: &Path) -> Result<String> {
    let url = format!("--server=nats://sys:secret@{}", server.nats_address()?);
    let mut command = Command::new(std::fs::canonicalize(binaries::broker()?)?);
    kafka::run(command.args([verb, &url, "--timeout=60s"]).arg(file), "")
}

async fn store_messages(server: &Server) -> Result<()> {
    let mut api = Api::open(server).await?;
    api.consumer("s", "c", json!({"ack_policy": "explicit"})).await?;
    api.fill("s.a", MESSAGES).await
}

/// Takes a backup through `server`, and checks it by restoring it to a new node.
async fn check_backup(server: &Server) -> Result<()> {
    let restored = Launch::jetstream(&binaries::broker()?, CONFIG)?.start()?;
    let file = restored.dir().join("backup");
    run_as_operator(server, "backup", &file)?;
    run_as_operator(&restored, "restore", &file)?;
    let mut api = Api::open(&restored).await?;
    let state = api.state("s").await?;
    ensure!(
        state["messages"] == MESSAGES && state["consumer_count"] == 1,
        "{state}"
    );
    api.call_ok("STREAM.MSG.GET.s", &json!({"seq": MESSAGES}))
        .await
        .map(drop)
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn a_read_only_node_can_be_backed_up() -> Result<()> {
    let launch = Launch::jetstream(&binaries::broker()?, CONFIG)?;
    let disk = Mount::new(launch.dir(), 64)?;
    let mut server = launch.start()?;
    Api::open(&server).await?.stream("s", json!({})).await?;
    store_messages(&server).await?;
    server.signal(Signal::KILL)?;
    server.await_exit()?;
    exhaust(&server, &disk)?;
    server.start_again()?;
    server.await_ready()?;
    server.await_log("the store is read-only")?;
    check_backup(&server).await.with_context(|| server.log())
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn a_cluster_backup_includes_a_stream_that_only_a_read_only_node_has() -> Result<()> {
    Cluster::run_on_disks_with(64, CONFIG, async |cluster, disks| {
        cluster.create_stream(0, "s", json!({"num_replicas": 1})).await?;
        let holder: usize = until("the stream has a leader", async || {
            let info = Api::open(cluster.node(0))
                .await?
                .call_ok("STREAM.INFO.s", &json!({}))
                .await?;
            Ok(info["cluster"]["leader"]
                .as_str()
                .and_then(|name| name.strip_prefix('n')?.parse().ok()))
        })
        .await?;
        store_messages(cluster.node(holder)).await?;
        cluster.kill(holder)?;
        exhaust(cluster.node(holder), &disks[holder])?;
        cluster.start_again(holder)?;
        cluster.node(holder).await_log("the store is read-only")?;
        check_backup(cluster.node((holder + 1) % 3)).await
    })
    .await
}
