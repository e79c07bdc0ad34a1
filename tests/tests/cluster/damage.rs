//! Tests of storage damage on one of three nodes. The node logs the damage, rejoins with a new node ID and recovers all data.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use async_nats::jetstream::consumer::pull;
use futures_util::StreamExt as _;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::faultfs::Errors;
use mainstem_tests::operator::{
    CONFIG, check, context, publish, run, run_of, until, until_spread, until_voting,
};
use rustix::io::Errno;
use serde_json::json;

fn store(cluster: &Cluster, number: usize) -> PathBuf {
    cluster.node(number).folder().join("store").join("jetstream")
}

/// Applies `corrupt` to the largest file whose name ends in `suffix`.
fn damage(folder: &Path, ending: &str, with: impl Fn(&mut Vec<u8>)) -> Result<()> {
    let mut files = Vec::new();
    collect(folder, ending, &mut files)?;
    files.sort();
    let (_, file) = files
        .last()
        .with_context(|| format!("no {ending} in {}", folder.display()))?;
    let mut bytes = std::fs::read(file)?;
    with(&mut bytes);
    Ok(std::fs::write(file, bytes)?)
}

fn collect(folder: &Path, ending: &str, files: &mut Vec<(u64, PathBuf)>) -> Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let meta = entry.metadata()?;
        if meta.is_dir() {
            collect(&entry.path(), ending, files)?;
        } else if entry.file_name().to_string_lossy().ends_with(ending) {
            files.push((meta.len(), entry.path()));
        }
    }
    Ok(())
}

fn flip(bytes: &mut [u8]) {
    let middle = bytes.len() / 2;
    if let Some(byte) = bytes.get_mut(middle) {
        *byte ^= 0x40;
    }
}

fn cut(bytes: &mut Vec<u8>) {
    bytes.truncate(bytes.len() / 2);
}

/// Waits until a node has quarantined its data directory and rejoined with a new ID. Until then, its peers still count its old
/// ID.
async fn until_anew(cluster: &Cluster, number: usize) -> Result<()> {
    for said in ["quarantined as", "rejoined its cluster"] {
        until(&format!("n{number} logs {said:?}"), async || {
            Ok(cluster.node(number).log().contains(said).then_some(()))
        })
        .await?;
    }
    Ok(())
}

/// Damages a stopped node's data directory with `corrupt`, and checks that the node rejoins with a new ID and no data is lost.
async fn damaged(hurt: impl Fn(&Path) -> Result<()>) -> Result<()> {
    run(3, async |cluster| {
        let mut acknowledged = publish(cluster, 0, "before", 100).await?;
        until_spread(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(2)?;
        let folder = store(cluster, 2);
        hurt(&folder)?;
        cluster.start_again(2)?;
        until_anew(cluster, 2).await?;
        until_spread(cluster, 0, &["n0", "n1", "n2"]).await?;
        let aside = std::fs::read_dir(folder.parent().context("a parent")?)?;
        let is_aside = |name: &std::ffi::OsStr| name.to_string_lossy().starts_with("jetstream.damaged-");
        ensure!(
            aside.flatten().any(|entry| is_aside(&entry.file_name())),
            "nothing is set aside"
        );
        acknowledged.extend(publish(cluster, 2, "after", 20).await?);
        cluster.kill(0)?;
        check(cluster, 2, &acknowledged).await?;
        acknowledged.extend(publish(cluster, 1, "end", 5).await?);
        check(cluster, 1, &acknowledged).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_byte_in_one_log_is_no_loss() -> Result<()> {
    damaged(|folder| damage(&folder.join("log"), ".log", |bytes| flip(bytes))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_is_cut_is_no_loss() -> Result<()> {
    damaged(|folder| damage(&folder.join("log"), ".log", cut)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_is_gone_is_no_loss() -> Result<()> {
    damaged(|folder| Ok(std::fs::remove_dir_all(folder.join("log"))?)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_that_is_rolled_back_is_no_loss() -> Result<()> {
    run(3, async |cluster| {
        let mut acknowledged = publish(cluster, 0, "before", 20).await?;
        until_spread(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(2)?;
        let folder = store(cluster, 2);
        let old = folder.with_extension("old");
        copy(&folder, &old)?;
        for round in ["one", "two"] {
            cluster.start_again(2)?;
            acknowledged.extend(publish(cluster, 0, round, 20).await?);
            until_spread(cluster, 0, &["n0", "n1", "n2"]).await?;
            cluster.kill(2)?;
        }
        std::fs::remove_dir_all(&folder)?;
        copy(&old, &folder)?;
        cluster.start_again(2)?;
        until_anew(cluster, 2).await?;
        until_spread(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(0)?;
        check(cluster, 1, &acknowledged).await
    })
    .await
}

/// The restored copy dates from the node's latest run, so no later start reveals the rollback.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_that_is_rolled_back_within_a_run_is_no_loss() -> Result<()> {
    const ROUNDS: usize = 5;
    run(3, async |cluster| {
        let mut acknowledged = publish(cluster, 0, "before", 20).await?;
        for round in 0..ROUNDS {
            until_spread(cluster, 0, &["n0", "n1", "n2"]).await?;
            let leader = leader(cluster).await?;
            let away = (0..3).find(|node| *node != leader).context("a follower")?;
            let folder = store(cluster, away);
            let old = folder.with_extension(format!("old-{round}"));
            cluster.pause(away)?;
            let copied = copy(&folder, &old);
            cluster.resume(away)?;
            copied?;
            acknowledged.extend(publish(cluster, leader, &format!("after-{round}"), 20).await?);
            until_spread(cluster, leader, &["n0", "n1", "n2"]).await?;
            cluster.kill(away)?;
            std::fs::remove_dir_all(&folder)?;
            std::fs::rename(&old, &folder)?;
            cluster.start_again(away)?;
            let log = cluster.node(away).await_log("Server is ready")?;
            if log.contains("quarantined as") {
                until_spread(cluster, leader, &["n0", "n1", "n2"]).await?;
                cluster.kill(leader)?;
                return check(cluster, away, &acknowledged).await;
            }
            // On a busy host, leadership may have passed to a node that does not know this follower's progress. Try again.
        }
        bail!("nobody notices that the folder is an older one")
    })
    .await
}

/// Returns the index of the node that leads stream `s`.
async fn leader(cluster: &Cluster) -> Result<usize> {
    until("somebody leads the stream", async || {
        let mut stream = context(cluster, 0).await?.get_stream("s").await?;
        let info = stream.info().await?.cluster.as_ref();
        let name = info.and_then(|cluster| cluster.leader.as_deref());
        Ok(name.and_then(|name| name.strip_prefix('n')?.parse().ok()))
    })
    .await
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status()?;
    ensure!(copied.success(), "cp: {copied}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_number_that_is_gone_is_no_loss() -> Result<()> {
    damaged(|folder| Ok(std::fs::remove_file(folder.join("node"))?)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_node_is_rebuilt_by_those_that_joined_it() -> Result<()> {
    let mut cluster = Cluster::start_from_one(3, CONFIG)?;
    let test = async |cluster: &mut Cluster| {
        let all = ["n0", "n1", "n2"];
        cluster.await_ready().await?;
        until_voting(cluster).await?;
        let config = json!({"subjects": ["s.>"], "num_replicas": 3, "allow_direct": true});
        cluster.create_stream(0, "s", config).await?;
        let mut acknowledged = publish(cluster, 0, "before", 100).await?;
        until_spread(cluster, 1, &all).await?;
        cluster.kill(0)?;
        damage(&store(cluster, 0).join("log"), ".log", |bytes| flip(bytes))?;
        cluster.start_again(0)?;
        until_anew(cluster, 0).await?;
        until_spread(cluster, 1, &all).await?;
        // The node remembers its peers without configured routes, even after rejoining.
        cluster.kill(0)?;
        cluster.start_again(0)?;
        until_spread(cluster, 0, &all).await?;
        until_voting(cluster).await?;
        acknowledged.extend(publish(cluster, 0, "after", 20).await?);
        cluster.kill(1)?;
        check(cluster, 0, &acknowledged).await
    };
    let tested = test(&mut cluster).await;
    tested.map_err(|error| cluster.explain(error))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_began_anew_may_start_again() -> Result<()> {
    run(3, async |cluster| {
        let acknowledged = publish(cluster, 0, "before", 20).await?;
        until_spread(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(2)?;
        std::fs::remove_dir_all(store(cluster, 2).join("log"))?;
        cluster.start_again(2)?;
        until_anew(cluster, 2).await?;
        until_spread(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(2)?;
        cluster.start_again(2)?;
        until_spread(cluster, 0, &["n0", "n1", "n2"]).await?;
        check(cluster, 2, &acknowledged).await
    })
    .await
}

/// Payload size. [`MESSAGE_COUNT`] of these exceed a node's in-memory cache, so the first ones must be read from disk.
const LARGE: usize = 200_000;
const MANY: u64 = 600;

async fn publish_many(cluster: &Cluster) -> Result<()> {
    let large = context(cluster, 0).await?;
    for number in 0..MANY {
        let publish = large.publish("s.large", vec![number as u8; LARGE].into());
        publish.await?.await?;
    }
    Ok(())
}

/// With unreadable disk sectors, leadership moves to another node, consumers continue, and the affected node rejoins empty.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_disk_can_not_read_is_no_loss() -> Result<()> {
    let errors = Errors::new()?;
    run_of(&errors.program()?, 3, async |cluster| {
        publish_many(cluster).await?;
        let acknowledged = publish(cluster, 0, "before", 20).await?;
        until_spread(cluster, 0, &["n0", "n1", "n2"]).await?;
        let leader = leader(cluster).await?;
        let other = (leader + 1) % 3;
        let mut files = Vec::new();
        collect(&store(cluster, leader).join("log"), ".sst", &mut files)?;
        let (_, largest) = files.iter().max().context("a file")?;
        errors.order("r", Errno::IO, largest)?;
        let stream = context(cluster, other).await?.get_stream("s").await?;
        let config = pull::Config {
            durable_name: Some("reader".to_owned()),
            ..pull::Config::default()
        };
        let consumer = stream.create_consumer(config).await?;
        let (mut seen, mut is_whole) = (BTreeSet::new(), false);
        until(
            "the consumer has had all, and the folder is set aside",
            async || {
                if !is_whole && cluster.node(leader).log().contains("quarantined as") {
                    // The new data directory would occupy other sectors.
                    errors.end()?;
                    is_whole = true;
                }
                let mut messages = consumer.fetch().max_messages(100).messages().await?;
                while let Some(message) = messages.next().await {
                    let message = message.map_err(anyhow::Error::from_boxed)?;
                    seen.insert(message.info().map_err(anyhow::Error::from_boxed)?.stream_sequence);
                    message.ack().await.map_err(anyhow::Error::from_boxed)?;
                }
                Ok((seen.len() as u64 >= MANY + 20).then_some(()))
            },
        )
        .await?;
        until("the folder is set aside", async || {
            Ok(cluster
                .node(leader)
                .log()
                .contains("quarantined as")
                .then_some(()))
        })
        .await?;
        if !is_whole {
            errors.end()?;
        }
        until_anew(cluster, leader).await?;
        until_spread(cluster, other, &["n0", "n1", "n2"]).await?;
        check(cluster, leader, &acknowledged).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_damaged_while_a_node_runs_is_no_loss() -> Result<()> {
    run(3, async |cluster| {
        publish_many(cluster).await?;
        let acknowledged = publish(cluster, 0, "before", 20).await?;
        until_spread(cluster, 0, &["n0", "n1", "n2"]).await?;
        let folder = store(cluster, 2).join("log");
        let mut files = Vec::new();
        for ending in [".log", ".sst", ".blob"] {
            collect(&folder, ending, &mut files)?;
        }
        for (_, file) in &files {
            damage_inside(file)?;
        }
        let stream = context(cluster, 2).await?.get_stream("s").await?;
        until("the node has read what is damaged", async || {
            for sequence in 1..=MANY {
                // The node may already have stopped.
                drop(stream.direct_get(sequence).await);
            }
            let log = cluster.node(2).log();
            Ok(log.contains("quarantined as").then_some(()))
        })
        .await?;
        until_anew(cluster, 2).await?;
        until_spread(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(0)?;
        check(cluster, 2, &acknowledged).await?;
        let stream = context(cluster, 2).await?.get_stream("s").await?;
        for sequence in 1..=MANY {
            let message = stream.get_raw_message(sequence).await?;
            ensure!(
                message.payload == vec![(sequence - 1) as u8; LARGE],
                "{sequence} is another one"
            );
        }
        Ok(())
    })
    .await
}

/// Flips one bit every 64 KiB, in place.
fn damage_inside(file: &Path) -> Result<()> {
    let file = std::fs::OpenOptions::new().read(true).write(true).open(file)?;
    let len = file.metadata()?.len();
    let mut byte = [0];
    for at in (0..len).skip(30_000).step_by(65_536) {
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ 0x40], at)?;
    }
    Ok(())
}
