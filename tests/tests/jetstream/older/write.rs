//! Writes `tests/stores/new*.tar.gz`, to be renamed after the release's commit.
//!
//! Set `MAINSTEM_PREVIOUS` to the release's binary and `STORE_FORMAT` to its format version. Use a neutral host name, because
//! RocksDB records it in its files:
//! `unshare --uts sh -c 'hostname broker && cargo test --release -p mainstem-tests --test black_box -- --ignored
//! older::write::standalone'`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::{binaries, watch};

use super::archive::{self, WRITTEN_AT_S};
use super::{await_health, buckets, consumers, logs, run_other_protocols, streams};

/// The archived cluster's peer ports. Upgraded nodes still dial them, so they are outside the range that tests allocate from.
const CLUSTER_PORTS: [u16; 3] = [6291, 6292, 6293];

/// The wait before stopping a node, so that deferred writes, such as acknowledgements and the watermark file, reach the disk.
const SETTLE_TIME: Duration = Duration::from_secs(3);

async fn stop(nodes: &mut [Server], signal: Signal) -> Result<()> {
    tokio::time::sleep(SETTLE_TIME).await;
    nodes.iter().try_for_each(|node| node.signal(signal))?;
    nodes.iter_mut().try_for_each(|node| node.await_exit().map(drop))
}

/// Writes half of the data before a clean stop and half before a crash, so that opening the store replays the log.
async fn write(nodes: &mut [Server]) -> Result<()> {
    let format = std::env::var("STORE_FORMAT").context("STORE_FORMAT")?.parse()?;
    let replicas = nodes.len();
    await_health(nodes)?;
    let mut api = Api::open(&nodes[0]).await?;
    streams::write_first_half(&mut api, replicas).await?;
    consumers::write(&mut api, replicas).await?;
    buckets::write_first_half(&nodes[0], replicas).await?;
    run_other_protocols(nodes, "applied", format)?;
    stop(nodes, Signal::TERM).await?;

    nodes.iter_mut().try_for_each(Server::start_again)?;
    nodes.iter_mut().try_for_each(Server::await_ready)?;
    await_health(nodes)?;
    let state_before = state_tables(nodes)?;
    streams::write_second_half(&mut Api::open(&nodes[0]).await?, replicas).await?;
    buckets::write_second_half(&nodes[0]).await?;
    run_other_protocols(nodes, "tail", format)?;
    stop(nodes, Signal::KILL).await?;
    // The state database has no WAL, so if it has no new SST file, the second half of the data is only in the Raft log.
    ensure!(
        state_tables(nodes)? == state_before,
        "the tail was flushed to the state"
    );
    Ok(())
}

fn state_tables(nodes: &[Server]) -> Result<Vec<Vec<PathBuf>>> {
    nodes
        .iter()
        .map(|node| archive::files(node.dir(), "state", "sst"))
        .collect()
}

#[tokio::test]
#[ignore = "writes a file that is committed"]
async fn standalone_store_is_written() -> Result<()> {
    let clock = archive::clock_at(WRITTEN_AT_S)?;
    let mut nodes = [archive::standalone(&binaries::previous()?, &clock)?.start()?];
    write(&mut nodes).await.with_context(|| logs(&nodes))?;
    archive::pack("new", &nodes[0])
}

#[tokio::test]
#[ignore = "writes files that are committed"]
async fn cluster_store_is_written() -> Result<()> {
    let clock = archive::clock_at(WRITTEN_AT_S)?;
    let mut nodes = Vec::new();
    for number in 0..CLUSTER_PORTS.len() {
        nodes.push(archive::cluster_node(&binaries::previous()?, &clock, number, &CLUSTER_PORTS)?.start()?);
    }
    for node in &nodes {
        watch::until(node, "/raftz", |raftz| {
            raftz["$SYS"]["_meta_"]["size"] == nodes.len()
        })
        .await?;
    }
    write(&mut nodes).await.with_context(|| logs(&nodes))?;
    for (number, node) in nodes.iter().enumerate() {
        archive::pack(&format!("new-n{number}"), node)?;
    }
    Ok(())
}
