//! Failovers, moves, restores and `cluster recover` neither lose nor delete objects.

use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::bucket::{Fault, MemoryBucket};
use mainstem_tests::jetstream::Api;
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::numbered::Topic;
use mainstem_tests::protocols::{block_on, retry};
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{binaries, kafka};
use serde_json::json;

use super::support::{
    DATA_DIR, RECORDS, Site, TIERED, await_topic_metric, check_consumer, config, kill, node_index,
    start_again, start_cluster, start_nodes, stream_info, update_stream,
};
use crate::management::support::cli;

#[test]
fn a_new_leader_reads_the_objects_and_continues_to_upload() -> Result<()> {
    let mut site = Site::start_cluster(MemoryBucket::start()?)?;
    let mut topic = site.offloaded_topic()?;
    let leader = node_index(&stream_info(&site.nodes[0])?["cluster"]["leader"])?;
    kill(&mut site.nodes[leader])?;

    topic.check(0..RECORDS)?;
    topic.produce(RECORDS..2 * RECORDS)?;
    site.await_offloaded("t", 2 * RECORDS)?;
    topic.check(0..2 * RECORDS)?;
    assert_eq!(site.directories().len(), 1);
    block_on(WAIT_TIMEOUT, async {
        let mut api = Api::open(&site.nodes[(leader + 1) % 3]).await?;
        check_consumer(&mut api, "t", 0..2 * RECORDS).await
    })
}

#[test]
fn a_leader_that_loses_the_bucket_hands_its_partition_over() -> Result<()> {
    const KEY_IDS: [&str; 3] = ["key0", "key1", "key2"];
    let bucket = MemoryBucket::start()?;
    let launches = kafka::launch_cluster(&binaries::broker()?, &config(bucket.settings(), json!({})))?;
    let launches = launches.into_iter().zip(KEY_IDS);
    let nodes =
        start_nodes(launches.map(|(launch, id)| launch.env("MAINSTEM_TIERED_STORAGE_ACCESS_KEY_ID", id)))?;
    let site = Site { nodes, bucket };
    let mut topic = site.offloaded_topic()?;
    let leader = || node_index(&stream_info(&site.nodes[0])?["cluster"]["leader"]);
    let denied = leader()?;
    site.bucket.inject(Fault::Deny(KEY_IDS[denied]));

    topic.check(0..RECORDS)?;
    topic.produce(RECORDS..2 * RECORDS)?;
    site.await_offloaded("t", 2 * RECORDS)?;
    assert_ne!(leader()?, denied);
    topic.check(0..2 * RECORDS)
}

#[test]
fn a_node_with_another_prefix_uploads_nothing() -> Result<()> {
    let mut site = Site::start()?;
    site.offloaded_topic()?;
    let file = site.nodes[0].dir().join("mainstem.yaml");
    std::fs::write(&file, config(site.bucket.settings(), json!({"prefix": "other"})))?;
    site.restart()?;
    Topic::create(&site.nodes, "new", TIERED)?.produce(0..RECORDS)?;
    site.nodes[0].await_log("is not the one that the cluster has uploaded to")?;
    await_topic_metric(&site.nodes, "backlog_bytes", "new", RECORDS * 1024)?;
    site.await_alarm("bucket_unavailable", true)?;

    std::fs::write(&file, config(site.bucket.settings(), json!({})))?;
    site.restart()?.check(0..RECORDS)?;
    site.await_offloaded("new", RECORDS)?;
    assert!(site.bucket.keys().iter().all(|key| key.starts_with("mainstem/")));
    Topic::open(&site.nodes, "new")?.check(0..RECORDS)
}

#[test]
fn a_backup_omits_missing_objects_only_on_request() -> Result<()> {
    let mut site = Site::start()?;
    let mut topic = site.offloaded_topic()?;
    // With the first and the last object go the stream's first message, and the remote part of its first local batch.
    topic.configure(&[TIERED, &[("remote.log.copy.disable", "true")]].concat())?;
    let keys = site.bucket.keys();
    let first_offset =
        |key: &String| Ok::<_, anyhow::Error>(key[key.len() - 37..key.len() - 17].parse::<u64>()? - 1);
    let intact = first_offset(&keys[1])?..first_offset(&keys[2])?;
    for key in keys.iter().filter(|key| **key != keys[1]) {
        site.bucket.remove(key)?;
    }
    site.restart()?;
    let files = tempfile::tempdir()?;
    let archive = files.path().join("archive").display().to_string();
    let output = cli(&site.nodes[0], &["backup", &archive])?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        error.contains("in tiered storage is damaged") && error.contains("--skip-unavailable"),
        "{output:?}"
    );
    site.nodes[0].await_log(&format!("with offsets 0 to {} of stream \"t\"", intact.start - 1))?;
    let output = cli(&site.nodes[0], &["backup", &archive, "--skip-unavailable"])?;
    ensure!(
        String::from_utf8_lossy(&output.stderr).contains("that the archive lacks"),
        "{output:?}"
    );

    let restored = [kafka::start("")?];
    let output = cli(&restored[0], &["restore", &archive, "--timeout=60s"])?;
    ensure!(output.status.success(), "{output:?}");
    let mut topic = Topic::open(&restored, "t")?;
    let records = topic.fetch(intact.start)?;
    let numbers = records.iter().map(|record| record.number);
    assert_eq!(
        Vec::from_iter(numbers.take(intact.clone().count())),
        Vec::from_iter(intact)
    );
    topic.check(RECORDS - 1..RECORDS)
}

#[test]
fn a_moved_stream_keeps_its_objects() -> Result<()> {
    let site = Site::start_cluster(MemoryBucket::start()?)?;
    let mut topic = site.offloaded_topic()?;
    let first_objects = site.first_objects();
    for (moves, replicas) in [(1_u64, 1), (2, 3)] {
        let response = block_on(WAIT_TIMEOUT, async {
            let mut api = Api::open(&site.nodes[0]).await?;
            update_stream(&mut api, "t", json!({"num_replicas": replicas})).await
        })?;
        ensure!(response["error"].is_null(), "{response}");
        retry(WAIT_TIMEOUT, || {
            let logs: String = site.nodes.iter().map(Server::log).collect();
            ensure!(
                logs.matches("stream move completed").count() as u64 >= moves,
                "no move"
            );
            Ok(())
        })?;
        topic.produce(moves * RECORDS..(moves + 1) * RECORDS)?;
        site.await_offloaded("t", (moves + 1) * RECORDS)?;
    }
    topic.check(0..3 * RECORDS)?;
    assert_eq!(site.first_objects(), first_objects);
    assert_eq!(site.directories().len(), 1);
    Ok(())
}

#[test]
fn a_backup_holds_evicted_records_and_a_restore_uploads_them_anew() -> Result<()> {
    let mut site = Site::start_cluster(MemoryBucket::start()?)?;
    site.offloaded_topic()?;
    let files = tempfile::tempdir()?;
    let archive = files.path().join("archive").display().to_string();
    let output = cli(&site.nodes[0], &["backup", &archive, "--timeout=60s"])?;
    ensure!(output.status.success(), "{output:?}");

    site.nodes.clear();
    let old_directories = site.directories();
    for key in site.bucket.keys() {
        site.bucket.remove(&key)?;
    }
    site.nodes = start_cluster(&config(site.bucket.settings(), json!({})))?;
    let output = cli(&site.nodes[0], &["restore", &archive, "--timeout=60s"])?;
    ensure!(output.status.success(), "{output:?}");
    site.await_offloaded("t", RECORDS)?;
    assert!(site.directories().is_disjoint(&old_directories));
    Topic::open(&site.nodes, "t")?.check(0..RECORDS)
}

#[test]
fn a_recovered_cluster_reads_the_old_objects_and_never_deletes_them() -> Result<()> {
    let mut site = Site::start_cluster(MemoryBucket::start()?)?;
    site.offloaded_topic()?;
    // The leader is the one node that is sure to have everything.
    let leader = node_index(&stream_info(&site.nodes[0])?["cluster"]["leader"])?;
    let survivor = site.nodes.swap_remove(leader);
    site.nodes = vec![survivor];
    let node = &mut site.nodes[0];
    node.signal(Signal::TERM)?;
    node.await_exit()?;
    let old_directories = site.directories();
    let first_objects = site.first_objects();

    let output = Command::new(std::fs::canonicalize(binaries::broker()?)?)
        .args(["cluster", "recover", "--force"])
        .arg(site.nodes[0].dir().join(DATA_DIR))
        .timed_output()?;
    ensure!(output.status.success(), "{output:?}");
    start_again(&mut site.nodes[0])?;
    let mut topic = Topic::open(&site.nodes, "t")?;
    topic.produce(RECORDS..2 * RECORDS)?;
    site.await_offloaded("t", 2 * RECORDS)?;
    topic.check(0..2 * RECORDS)?;
    assert_eq!(site.directories().len(), 2, "new objects have a new directory");

    topic.delete()?;
    retry(WAIT_TIMEOUT, || {
        ensure!(site.directories() == old_directories, "{:#?}", site.bucket.keys());
        Ok(())
    })?;
    assert_eq!(site.first_objects(), first_objects);
    Ok(())
}
