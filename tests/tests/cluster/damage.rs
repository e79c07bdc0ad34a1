//! Tests of storage damage in a cluster of three. A node repairs damaged messages in place. After other damage it rejoins with a new
//! node ID and recovers all data, unless that would cost a quorum.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use async_nats::jetstream::consumer::pull;
use futures_util::StreamExt as _;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::faultfs::ErrorInjector;
use mainstem_tests::http;
use mainstem_tests::operator::{
    CONFIG, check_stored, connect_jetstream, publish, run, run_binary, run_command, until, until_replicas_on,
    until_three_voters,
};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Signal;
use rustix::io::Errno;
use serde_json::json;

fn data_dir(cluster: &Cluster, number: usize) -> PathBuf {
    cluster.node(number).dir().join("store").join("jetstream")
}

/// Applies `corrupt` to the largest file whose name ends in `suffix`.
fn corrupt_largest_file(dir: &Path, suffix: &str, corrupt: impl Fn(&mut Vec<u8>)) -> Result<()> {
    let mut files = Vec::new();
    collect_files(dir, suffix, &mut files)?;
    files.sort();
    let (_, file) = files
        .last()
        .with_context(|| format!("no {suffix} in {}", dir.display()))?;
    let mut bytes = std::fs::read(file)?;
    corrupt(&mut bytes);
    Ok(std::fs::write(file, bytes)?)
}

fn collect_files(dir: &Path, suffix: &str, files: &mut Vec<(u64, PathBuf)>) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let meta = entry.metadata()?;
        if meta.is_dir() {
            collect_files(&entry.path(), suffix, files)?;
        } else if entry.file_name().to_string_lossy().ends_with(suffix) {
            files.push((meta.len(), entry.path()));
        }
    }
    Ok(())
}

fn flip_middle_bit(bytes: &mut [u8]) {
    let middle = bytes.len() / 2;
    if let Some(byte) = bytes.get_mut(middle) {
        *byte ^= 0x40;
    }
}

fn truncate_to_half(bytes: &mut Vec<u8>) {
    bytes.truncate(bytes.len() / 2);
}

/// Waits until a node has quarantined its data directory and rejoined with a new ID. Until then, its peers still count its old
/// ID.
async fn until_rejoined(cluster: &Cluster, number: usize) -> Result<()> {
    for text in ["quarantined as", "rejoined its cluster"] {
        until(&format!("n{number} logs {text:?}"), async || {
            Ok(cluster.node(number).log().contains(text).then_some(()))
        })
        .await?;
    }
    Ok(())
}

/// Damages a stopped node's data directory with `corrupt`, and checks that the node rejoins with a new ID and no data is lost.
async fn check_recovery_from_damage(corrupt: impl Fn(&Path) -> Result<()>) -> Result<()> {
    run(3, async |cluster| {
        let mut acknowledged = publish(cluster, 0, "before", 100).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(2)?;
        let dir = data_dir(cluster, 2);
        corrupt(&dir)?;
        cluster.start_again(2)?;
        until_rejoined(cluster, 2).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        let siblings = std::fs::read_dir(dir.parent().context("a parent")?)?;
        let is_quarantined =
            |name: &std::ffi::OsStr| name.to_string_lossy().starts_with("jetstream.damaged-");
        ensure!(
            siblings.flatten().any(|entry| is_quarantined(&entry.file_name())),
            "nothing is set aside"
        );
        acknowledged.extend(publish(cluster, 2, "after", 20).await?);
        cluster.kill(0)?;
        check_stored(cluster, 2, &acknowledged).await?;
        acknowledged.extend(publish(cluster, 1, "end", 5).await?);
        check_stored(cluster, 1, &acknowledged).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_log_on_one_node_loses_no_data() -> Result<()> {
    check_recovery_from_damage(|dir| {
        corrupt_largest_file(&dir.join("log"), ".log", |bytes| flip_middle_bit(bytes))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_log_loses_no_data() -> Result<()> {
    check_recovery_from_damage(|dir| corrupt_largest_file(&dir.join("log"), ".log", truncate_to_half)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_log_loses_no_data() -> Result<()> {
    check_recovery_from_damage(|dir| Ok(std::fs::remove_dir_all(dir.join("log"))?)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolled_back_data_dir_loses_no_data() -> Result<()> {
    run(3, async |cluster| {
        let mut acknowledged = publish(cluster, 0, "before", 20).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(2)?;
        let dir = data_dir(cluster, 2);
        let old = dir.with_extension("old");
        copy_dir(&dir, &old)?;
        for round in ["one", "two"] {
            cluster.start_again(2)?;
            acknowledged.extend(publish(cluster, 0, round, 20).await?);
            until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
            cluster.kill(2)?;
        }
        std::fs::remove_dir_all(&dir)?;
        copy_dir(&old, &dir)?;
        cluster.start_again(2)?;
        until_rejoined(cluster, 2).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(0)?;
        check_stored(cluster, 1, &acknowledged).await
    })
    .await
}

/// Restores a copy of the data directory taken during the node's latest run, so the rollback cannot be detected from a later
/// start of that node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_dir_rolled_back_within_one_run_loses_no_data() -> Result<()> {
    const ROUNDS: usize = 5;
    run(3, async |cluster| {
        let mut acknowledged = publish(cluster, 0, "before", 20).await?;
        for round in 0..ROUNDS {
            until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
            let leader = stream_leader(cluster, "s").await?;
            let follower = (0..3).find(|node| *node != leader).context("a follower")?;
            let dir = data_dir(cluster, follower);
            let old = dir.with_extension(format!("old-{round}"));
            cluster.pause(follower)?;
            let copied = copy_dir(&dir, &old);
            cluster.resume(follower)?;
            copied?;
            acknowledged.extend(publish(cluster, leader, &format!("after-{round}"), 20).await?);
            until_replicas_on(cluster, leader, &["n0", "n1", "n2"]).await?;
            cluster.kill(follower)?;
            std::fs::remove_dir_all(&dir)?;
            std::fs::rename(&old, &dir)?;
            cluster.start_again(follower)?;
            let log = cluster.node(follower).await_log("Server is ready")?;
            if log.contains("quarantined as") {
                until_replicas_on(cluster, leader, &["n0", "n1", "n2"]).await?;
                cluster.kill(leader)?;
                return check_stored(cluster, follower, &acknowledged).await;
            }
            // On a busy host, leadership may have passed to a node that does not know this follower's progress. Try again.
        }
        bail!("nobody notices that the folder is an older one")
    })
    .await
}

/// Returns the index of the node that leads a stream.
async fn stream_leader(cluster: &Cluster, name: &str) -> Result<usize> {
    until("somebody leads the stream", async || {
        let mut stream = connect_jetstream(cluster, 0).await?.get_stream(name).await?;
        let info = stream.info().await?.cluster.as_ref();
        let name = info.and_then(|cluster| cluster.leader.as_deref());
        Ok(name.and_then(|name| name.strip_prefix('n')?.parse().ok()))
    })
    .await
}

/// Copies sparsely, because the ballast is far larger than the data.
fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    let copied = Command::new("cp")
        .args(["-a", "--sparse=always"])
        .arg(from)
        .arg(to)
        .timed_status()?;
    ensure!(copied.success(), "cp: {copied}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_node_id_file_loses_no_data() -> Result<()> {
    check_recovery_from_damage(|dir| Ok(std::fs::remove_file(dir.join("node"))?)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_its_id_and_start_counter_rejoins() -> Result<()> {
    check_recovery_from_damage(|dir| {
        std::fs::remove_file(dir.join("starts"))?;
        Ok(std::fs::remove_file(dir.join("node"))?)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seed_node_is_rebuilt_from_its_peers() -> Result<()> {
    let mut cluster = Cluster::start_from_seed(3, CONFIG)?;
    let test = async |cluster: &mut Cluster| {
        let all = ["n0", "n1", "n2"];
        cluster.await_ready().await?;
        until_three_voters(cluster).await?;
        let config = json!({"subjects": ["s.>"], "num_replicas": 3, "allow_direct": true});
        cluster.create_stream(0, "s", config).await?;
        let mut acknowledged = publish(cluster, 0, "before", 100).await?;
        until_replicas_on(cluster, 1, &all).await?;
        cluster.kill(0)?;
        corrupt_largest_file(&data_dir(cluster, 0).join("log"), ".log", |bytes| {
            flip_middle_bit(bytes)
        })?;
        cluster.start_again(0)?;
        until_rejoined(cluster, 0).await?;
        until_replicas_on(cluster, 1, &all).await?;
        // The node remembers its peers without configured routes, even after rejoining.
        cluster.kill(0)?;
        cluster.start_again(0)?;
        until_replicas_on(cluster, 0, &all).await?;
        until_three_voters(cluster).await?;
        acknowledged.extend(publish(cluster, 0, "after", 20).await?);
        cluster.kill(1)?;
        check_stored(cluster, 0, &acknowledged).await
    };
    let tested = test(&mut cluster).await;
    tested.map_err(|error| cluster.attach_logs(error))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejoined_node_can_restart() -> Result<()> {
    run(3, async |cluster| {
        let acknowledged = publish(cluster, 0, "before", 20).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(2)?;
        std::fs::remove_dir_all(data_dir(cluster, 2).join("log"))?;
        cluster.start_again(2)?;
        until_rejoined(cluster, 2).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(2)?;
        cluster.start_again(2)?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        check_stored(cluster, 2, &acknowledged).await
    })
    .await
}

fn check_not_rebuilt(cluster: &Cluster, number: usize) -> Result<()> {
    let log = cluster.node(number).log();
    ensure!(!log.contains("quarantined as"), "n{number} gave up its data");
    Ok(())
}

const REPAIRED: &str = "repaired damaged log entries";
const NO_METADATA_QUORUM: &str = "the metadata group has no confirmed quorum";

/// Waits until a damaged node postpones its rebuild for `reason`, and checks that it is unhealthy and has kept its data.
fn await_postponed_rebuild(cluster: &Cluster, number: usize, reason: &str) -> Result<()> {
    let node = cluster.node(number);
    node.await_log_where(|log| log.contains(reason) || log.contains("quarantined as"))?;
    check_not_rebuilt(cluster, number)?;
    let probes = http::Client::new(node.logged_address("health probes on ")?);
    for (path, status) in [("/healthz", 503), ("/readyz", 503), ("/livez", 200)] {
        let response = probes.get(path)?;
        ensure!(response.status == status, "{path}: {}", response.text());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_damaged_nodes_keep_their_data_until_one_is_restored() -> Result<()> {
    run(3, async |cluster| {
        let acknowledged = publish(cluster, 0, "before", 20).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(1)?;
        cluster.kill(2)?;
        let id_file = data_dir(cluster, 1).join("node");
        let id = std::fs::read(&id_file)?;
        std::fs::write(&id_file, "damaged")?;
        std::fs::remove_dir_all(data_dir(cluster, 2).join("log"))?;
        cluster.spawn_again(1)?;
        cluster.spawn_again(2)?;
        await_postponed_rebuild(cluster, 1, NO_METADATA_QUORUM)?;
        await_postponed_rebuild(cluster, 2, NO_METADATA_QUORUM)?;
        cluster.stop(1, Signal::TERM)?;
        cluster.node(1).await_log("stopped while waiting to rebuild")?;
        std::fs::write(&id_file, id)?;
        cluster.start_again(1)?;
        cluster.await_listening(2)?;
        until_rejoined(cluster, 2).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        check_stored(cluster, 2, &acknowledged).await
    })
    .await
}

/// The node is rolled back, and must remember that when it restarts without a peer to tell it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_replica_stream_postpones_a_rebuild_but_single_replica_stream_does_not() -> Result<()> {
    run(3, async |cluster| {
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster
            .create_stream(0, "pair", json!({"num_replicas": 2}))
            .await?;
        let stale = stream_leader(cluster, "pair").await?;
        let others = [(stale + 1) % 3, (stale + 2) % 3];
        for number in 0.. {
            ensure!(number < 50, "no single-replica stream is placed on n{stale}");
            let name = format!("single{number}");
            cluster
                .create_stream(0, &name, json!({"num_replicas": 1}))
                .await?;
            if stream_leader(cluster, &name).await? == stale {
                break;
            }
        }
        cluster.kill(stale)?;
        // Without its start counter, the directory is older than the peers know it.
        std::fs::remove_file(data_dir(cluster, stale).join("starts"))?;
        cluster.spawn_again(stale)?;
        await_postponed_rebuild(cluster, stale, "these groups have no confirmed quorum")?;

        (0..3).try_for_each(|number| cluster.kill(number))?;
        cluster.spawn_again(stale)?;
        await_postponed_rebuild(cluster, stale, NO_METADATA_QUORUM)?;
        others
            .iter()
            .try_for_each(|number| cluster.start_again(*number))?;
        let acknowledged = publish(cluster, others[0], "meanwhile", 5).await?;
        await_postponed_rebuild(cluster, stale, "these groups have no confirmed quorum")?;

        let jetstream = connect_jetstream(cluster, others[0]).await?;
        until("the stream is deleted", async || {
            Ok(Some(jetstream.delete_stream("pair").await?))
        })
        .await?;
        cluster.await_listening(stale)?;
        until_rejoined(cluster, stale).await?;
        check_stored(cluster, stale, &acknowledged).await
    })
    .await
}

/// Payload size. [`MESSAGE_COUNT`] of these exceed a node's in-memory cache, so the first ones must be read from disk.
const PAYLOAD_BYTES: usize = 400_000;
const MESSAGE_COUNT: u64 = 150;

async fn publish_many(cluster: &Cluster) -> Result<()> {
    let large = connect_jetstream(cluster, 0).await?;
    for number in 0..MESSAGE_COUNT {
        let publish = large.publish("s.large", vec![number as u8; PAYLOAD_BYTES].into());
        publish.await?.await?;
    }
    Ok(())
}

/// With unreadable disk sectors, the leader fetches the messages from a replica, and consumers continue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_read_errors_lose_no_data() -> Result<()> {
    let errors = ErrorInjector::new()?;
    run_binary(&errors.write_wrapper_script()?, 3, async |cluster| {
        publish_many(cluster).await?;
        let acknowledged = publish(cluster, 0, "before", 20).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        let leader = stream_leader(cluster, "s").await?;
        let other = (leader + 1) % 3;
        let mut files = Vec::new();
        collect_files(&data_dir(cluster, leader), ".blob", &mut files)?;
        let (_, largest) = files.iter().max().context("a file")?;
        errors.inject("r", Errno::IO, largest)?;
        let stream = connect_jetstream(cluster, other).await?.get_stream("s").await?;
        let config = pull::Config {
            durable_name: Some("reader".to_owned()),
            ..pull::Config::default()
        };
        let consumer = stream.create_consumer(config).await?;
        let mut seen = BTreeSet::new();
        let consuming = until("the consumer has received all messages", async || {
            let fetch = consumer.fetch().max_messages(100).expires(Duration::from_secs(1));
            let mut messages = fetch.messages().await?;
            while let Some(message) = messages.next().await {
                let message = message.map_err(anyhow::Error::from_boxed)?;
                seen.insert(message.info().map_err(anyhow::Error::from_boxed)?.stream_sequence);
                message.ack().await.map_err(anyhow::Error::from_boxed)?;
            }
            Ok((seen.len() as u64 >= MESSAGE_COUNT + 20).then_some(()))
        });
        let healing = until("the leader repairs its log", async || {
            let is_repaired = cluster.node(leader).log().contains(REPAIRED);
            // On a real disk, the new copies would occupy other sectors.
            is_repaired.then(|| errors.clear()).transpose()
        });
        tokio::try_join!(consuming, healing)?;
        check_not_rebuilt(cluster, leader)?;
        until_replicas_on(cluster, other, &["n0", "n1", "n2"]).await?;
        check_stored(cluster, leader, &acknowledged).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corruption_on_a_running_node_loses_no_data() -> Result<()> {
    run(3, async |cluster| {
        publish_many(cluster).await?;
        let acknowledged = publish(cluster, 0, "before", 20).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        let mut files = Vec::new();
        for (dir, suffix) in [("log", ".log"), ("log", ".sst"), ("blobs", ".blob")] {
            collect_files(&data_dir(cluster, 2).join(dir), suffix, &mut files)?;
        }
        for (_, file) in &files {
            corrupt_in_place(file)?;
        }
        let stream = connect_jetstream(cluster, 2).await?.get_stream("s").await?;
        until("the node has read what is damaged", async || {
            for sequence in 1..=MESSAGE_COUNT {
                stream.direct_get(sequence).await?;
            }
            Ok(cluster.node(2).log().contains(REPAIRED).then_some(()))
        })
        .await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(0)?;
        check_stored(cluster, 2, &acknowledged).await?;
        let stream = connect_jetstream(cluster, 2).await?.get_stream("s").await?;
        for sequence in 1..=MESSAGE_COUNT {
            let message = stream.get_raw_message(sequence).await?;
            ensure!(
                message.payload == vec![(sequence - 1) as u8; PAYLOAD_BYTES],
                "{sequence} is another one"
            );
        }
        check_not_rebuilt(cluster, 2)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_state_on_a_running_node_loses_no_data() -> Result<()> {
    run(3, async |cluster| {
        // Long subjects fill blocks of the state that a start does not read into the cache.
        let jetstream = connect_jetstream(cluster, 0).await?;
        for number in 0..100 {
            jetstream
                .publish(format!("s.{number:x<1000}"), "".into())
                .await?
                .await?;
        }
        let acknowledged = publish(cluster, 0, "before", 20).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        // A clean stop writes the state to table files.
        cluster.stop(2, Signal::TERM)?;
        cluster.start_again(2)?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        let mut files = Vec::new();
        collect_files(&data_dir(cluster, 2).join("state"), ".sst", &mut files)?;
        for (len, file) in files {
            std::fs::File::options()
                .write(true)
                .open(file)?
                .write_all_at(&vec![0xff; len as usize], 0)?;
        }
        // The command may fail, because the node stops when it finds the damage.
        drop(run_command(cluster, 0, &["scrub"]));
        until_rejoined(cluster, 2).await?;
        cluster.await_listening(2)?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(0)?;
        check_stored(cluster, 2, &acknowledged).await
    })
    .await
}

/// Flips one bit every 64 KiB, in place.
fn corrupt_in_place(file: &Path) -> Result<()> {
    let file = std::fs::OpenOptions::new().read(true).write(true).open(file)?;
    let len = file.metadata()?.len();
    let mut byte = [0];
    for at in (0..len).skip(30_000).step_by(65_536) {
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ 0x40], at)?;
    }
    Ok(())
}
