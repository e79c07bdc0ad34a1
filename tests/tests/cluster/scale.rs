//! Tests that thread pools scale with the core count, and that a standalone node spreads its streams over several Raft groups.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::{binaries, kafka, watch};
use serde_json::json;

const CORES_ENV_VAR: &str = "MAINSTEM_LIMITS_CORES";

fn stream_groups_config(groups: usize) -> String {
    format!("limits: {{stream_groups: {groups}}}\n")
}

fn threads_with_prefix(server: &Server, prefix: &str) -> Result<Vec<PathBuf>> {
    let tasks = fs::read_dir(format!("/proc/{}/task", server.pid()))?
        .flatten()
        .map(|task| task.path());
    Ok(tasks
        .filter(|task| fs::read_to_string(task.join("comm")).is_ok_and(|name| name.starts_with(prefix)))
        .collect())
}

/// The last log index of each data group.
fn last_log_indexes(server: &Server) -> Result<BTreeMap<u32, u64>> {
    let parse = |line: &str| {
        let (group, index) = line
            .strip_prefix("mainstem_raft_appended_entries_total{group=\"")?
            .split_once("\"} ")?;
        Some((
            group.parse().ok().filter(|group| *group > 0)?,
            index.parse().ok()?,
        ))
    };
    Ok(watch::get_text(server, "/metrics")?
        .lines()
        .filter_map(parse)
        .collect())
}

fn groups_written_since(server: &Server, before: &BTreeMap<u32, u64>) -> Result<BTreeSet<u32>> {
    let written = last_log_indexes(server)?
        .into_iter()
        .filter(|(group, index)| before.get(group) != Some(index));
    Ok(written.map(|(group, _)| group).collect())
}

/// Creates streams that each hold one message, containing the stream's name.
async fn create_streams(server: &Server, numbers: std::ops::Range<usize>) -> Result<()> {
    let mut api = Api::open(server).await?;
    for name in numbers.map(|number| format!("s{number}")) {
        api.stream(&name, json!({})).await?;
        api.publish_stored(&format!("{name}.a"), &name).await?;
    }
    Ok(())
}

async fn check_streams(server: &Server, count: usize) -> Result<()> {
    let mut api = Api::open(server).await?;
    for name in (0..count).map(|number| format!("s{number}")) {
        let found = api
            .call_ok(&format!("STREAM.MSG.GET.{name}"), &json!({"seq": 1}))
            .await?;
        ensure!(
            found["message"]["data"] == data_encoding::BASE64.encode(name.as_bytes()),
            "{found}"
        );
        ensure!(api.publish_stored(&format!("{name}.a"), "more").await? > 1);
    }
    Ok(())
}

fn run_mainstem(directory: &Path, arguments: &[&str]) -> Result<()> {
    let output = Command::new(fs::canonicalize(binaries::broker()?)?)
        .current_dir(directory)
        .args(arguments)
        .timed_output()?;
    ensure!(output.status.success(), "{arguments:?}: {output:?}");
    Ok(())
}

#[tokio::test]
async fn pool_sizes_follow_the_core_count_and_overrides() -> Result<()> {
    let keys = "limits: {workers: 3, service_threads: 5, stream_threads: 6, reader_threads: 7, compute_threads: 1, storage_jobs: 4}";
    let cases = [
        (kafka::launch("")?.env(CORES_ENV_VAR, "2"), [2, 2, 1, 4, 2, 2]),
        (
            Launch::jetstream(&binaries::broker()?, "")?.env(CORES_ENV_VAR, "16"),
            [16, 16, 16, 16, 8, 8],
        ),
        (kafka::launch(keys)?.env(CORES_ENV_VAR, "16"), [3, 5, 6, 7, 1, 4]),
    ];
    for (launch, sizes) in cases {
        let server = launch.start()?;
        // Threads name themselves after they start.
        until("the pools have their sizes", async || {
            for (pool, size) in ["worker-", "services", "streams", "reader", "hash-", "rocksdb:"]
                .into_iter()
                .zip(sizes)
            {
                let found = threads_with_prefix(&server, pool)?.len();
                // Two more threads have this name: the one that opens the store, and the RocksDB timer that it starts.
                let others = if pool == "services" { 2 } else { 0 };
                ensure!(
                    (size..=size + others).contains(&found),
                    "{pool}: {found} threads instead of {size}"
                );
            }
            Ok(Some(()))
        })
        .await?;
    }
    Ok(())
}

#[test]
fn probes_are_answered_by_their_own_threads() -> Result<()> {
    let server = kafka::start("limits: {service_threads: 1}")?;
    let wakeups = || -> Result<u64> {
        let context_switches = |task: &PathBuf| -> Result<u64> {
            let status = fs::read_to_string(task.join("status"))?;
            let counts = status
                .lines()
                .filter_map(|line| line.split_once("ctxt_switches:")?.1.trim().parse::<u64>().ok());
            Ok(counts.sum())
        };
        threads_with_prefix(&server, "monitor")?
            .iter()
            .map(context_switches)
            .sum()
    };
    let mut clients = (0..32)
        .map(|_| kafka::Client::open(&server))
        .collect::<Result<Vec<_>>>()?;
    let before = wakeups()?;
    for path in ["/livez", "/readyz", "/healthz"].repeat(20) {
        for client in &mut clients {
            // Kafka API key 18 is ApiVersions.
            client.send(18, 0, &[])?;
        }
        mainstem_tests::protocols::retry(mainstem_tests::server::WAIT_TIMEOUT, || {
            watch::get_text(&server, path)
        })?;
    }
    ensure!(wakeups()? > before + 20, "the monitor threads were idle");
    Ok(())
}

#[tokio::test]
async fn the_group_count_can_change_between_restarts() -> Result<()> {
    let mut server = kafka::start(&stream_groups_config(1))?;
    create_streams(&server, 0..4).await?;
    let steps: [(usize, &[u32], usize); 3] = [(4, &[1, 4, 5, 6], 3), (2, &[1, 4], 6), (1, &[1], 6)];
    for ((count, written, opened), streams) in steps.into_iter().zip([4, 8, 12]) {
        fs::write(server.dir().join("mainstem.yaml"), stream_groups_config(count))?;
        server.restart(Signal::KILL)?;
        let before = last_log_indexes(&server)?;
        ensure!(before.len() == opened, "{before:?}");
        create_streams(&server, streams..streams + 4).await?;
        let found = groups_written_since(&server, &before)?;
        ensure!(found.iter().eq(written), "{count} groups: {found:?}");
        check_streams(&server, streams + 4).await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_partitions_of_a_topic_are_spread() -> Result<()> {
    let server = kafka::launch("kafka: {partitions: 8}")?
        .env(CORES_ENV_VAR, "16")
        .start()?;
    kafka::kcat(&server, &["-P", "-t", "t", "-p", "7"], "last\n")?;
    ensure!(last_log_indexes(&server)?.into_keys().eq(1..=10));
    ensure!(kafka::kcat(&server, &["-C", "-t", "t", "-e"], "")? == "last\n");
    Ok(())
}

#[tokio::test]
async fn a_cluster_spreads_streams_that_are_created_together() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    until("the node knows several replicated groups", async || {
        let known = watch::get_text(cluster.node(0), "/raftz")?;
        Ok(known.contains("R3M").then_some(()))
    })
    .await?;
    let mut api = Api::open(cluster.node(0)).await?;
    for number in 0..6 {
        let config = json!({"name": format!("s{number}"), "num_replicas": 3});
        api.send_request(
            &format!("$JS.API.STREAM.CREATE.s{number}"),
            &[],
            config.to_string().as_bytes(),
        )
        .await?;
    }
    let mut used = BTreeSet::new();
    for number in 0..6 {
        let config = json!({"name": format!("s{number}"), "num_replicas": 3});
        let info = until("the stream exists", async || {
            api.call_ok(&format!("STREAM.CREATE.s{number}"), &config)
                .await
                .map(Some)
        })
        .await?;
        used.insert(
            info["cluster"]["raft_group"]
                .as_str()
                .context("no group")?
                .to_owned(),
        );
    }
    ensure!(used.len() >= 3, "{used:?}");
    Ok(())
}

#[tokio::test]
async fn a_backup_is_restored_into_another_group_count() -> Result<()> {
    let source = kafka::start(&stream_groups_config(5))?;
    let target = kafka::start(&stream_groups_config(3))?;
    create_streams(&source, 0..6).await?;
    for (command, server) in [("backup", &source), ("restore", &target)] {
        run_mainstem(
            source.dir(),
            &[
                command,
                "archive",
                "--server",
                &format!("nats://{}", server.nats_address()?),
            ],
        )?;
    }
    ensure!(last_log_indexes(&target)?.into_keys().eq(1..=5));
    check_streams(&target, 6).await
}

#[tokio::test]
async fn a_repair_finds_all_groups_without_the_watermark() -> Result<()> {
    let mut server = kafka::start(&stream_groups_config(4))?;
    create_streams(&server, 0..4).await?;
    server.signal(Signal::TERM)?;
    server.await_exit()?;
    let data = server.dir().join("mainstem-data");
    fs::remove_file(data.join("watermark"))?;
    for file in fs::read_dir(data.join("state"))? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            fs::write(path, "damaged")?;
        }
    }
    run_mainstem(&data, &["doctor", "--accept-loss", "."])?;
    server.start_again()?;
    server.await_ready()?;
    check_streams(&server, 4).await
}

#[tokio::test]
async fn a_node_takes_all_its_groups_into_a_cluster() -> Result<()> {
    let config = "server_name: n0\nhttp: \"127.0.0.1:-1\"\n";
    let alone = Launch::jetstream(&binaries::broker()?, config)?
        .env("MAINSTEM_LIMITS_STREAM_GROUPS", "3")
        .start()?;
    create_streams(&alone, 0..3).await?;
    ensure!(last_log_indexes(&alone)?.into_keys().eq(1..=5));
    let mut cluster = Cluster::grow(vec![alone], 3)?;
    cluster.await_ready().await?;
    let served = until("another node serves the streams", async || {
        check_streams(cluster.node(1), 3).await.map(Some)
    })
    .await;
    served.map_err(|error| cluster.attach_logs(error))
}
