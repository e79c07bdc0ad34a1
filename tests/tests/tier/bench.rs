//! Measures what the tier costs, as ratios within one run. `TIER_GB` sets the size of each topic.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstem_tests::bucket::{MemoryBucket, SeaweedFs};
use mainstem_tests::kafka;
use mainstem_tests::protocols::numbered::Topic;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use serde_json::{Value, json};

use super::support::{
    DATA_DIR, MIB, TIERED, await_remote_bytes, config, kill, node_index, produce_paced, start_again,
    start_cluster, stream_info, topic_metric,
};
use crate::torture::env_or;

/// The last object, the records that do not fill another, and one step of the producer.
const MAX_LOCAL_BYTES: u64 = 80 * MIB;
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(1800);

fn topic_bytes() -> Result<u64> {
    Ok((env_or("TIER_GB", 2.0_f64)? * 1e9) as u64)
}

/// Returns a configuration with the default object size and intervals.
fn default_config(settings: Value) -> String {
    config(
        settings,
        json!({"object_size": "32MiB", "upload_interval": "10m", "check_interval": "24h"}),
    )
}

fn await_uploads(nodes: &[Server], bytes: u64) -> Result<()> {
    retry(UPLOAD_TIMEOUT, || {
        await_remote_bytes(nodes, "t", bytes.saturating_sub(MAX_LOCAL_BYTES))
    })
}

fn megabytes_per_second(bytes: u64, start: Instant) -> f64 {
    bytes as f64 / 1e6 / start.elapsed().as_secs_f64()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Returns the rate of one producer on a new node, in MB/s.
fn produce_rate(settings: &[(&str, &str)]) -> Result<f64> {
    let bytes = topic_bytes()?;
    let bucket = MemoryBucket::start()?;
    let nodes = [kafka::start(&default_config(bucket.settings()))?];
    let mut topic = Topic::create(&nodes, "t", settings)?;
    let start = Instant::now();
    produce_paced(&nodes, &mut topic, bytes, u64::MAX)?;
    let rate = megabytes_per_second(bytes, start);
    let backlog = topic_metric(&nodes, "backlog_bytes", "t") / 1_000_000;
    println!("  {settings:?}: {rate:.0} MB/s, with {backlog} MB still to upload");
    Ok(rate)
}

#[test]
#[ignore = "a measurement: make bench-tier"]
fn producing_with_the_tier_and_without() -> Result<()> {
    let mut off = Vec::new();
    let mut on = Vec::new();
    for _ in 0..3 {
        off.push(produce_rate(&[])?);
        on.push(produce_rate(TIERED)?);
    }
    println!(
        "produce rate, tier on / off: {:.2} (medians of three)",
        median(on) / median(off)
    );
    Ok(())
}

#[test]
#[ignore = "a measurement: make bench-tier"]
fn reading_from_a_distant_bucket_and_from_the_disk() -> Result<()> {
    let bytes = topic_bytes()?;
    let bucket = MemoryBucket::start()?;
    let mut nodes = [kafka::start(&default_config(bucket.settings()))?];
    let records = produce_paced(&nodes, &mut Topic::create(&nodes, "local", &[])?, bytes, u64::MAX)?;
    produce_paced(&nodes, &mut Topic::create(&nodes, "t", TIERED)?, bytes, u64::MAX)?;
    await_uploads(&nodes, bytes)?;
    nodes[0].restart(Signal::TERM)?;
    bucket.set_latency(Duration::from_millis(100));

    let mut rates = Vec::new();
    for name in ["local", "t"] {
        let mut topic = Topic::open(&nodes, name)?;
        topic.start_offset()?;
        let start = Instant::now();
        topic.check(0..records)?;
        rates.push(megabytes_per_second(bytes, start));
    }
    println!(
        "read rate, bucket with 100 ms of latency / local: {:.2} ({:.0} and {:.0} MB/s)",
        rates[1] / rates[0],
        rates[1],
        rates[0]
    );
    Ok(())
}

/// Restarts a follower of `t` with an empty disk, and returns the seconds until its new replica is current.
fn replace_follower(nodes: &mut [Server]) -> Result<f64> {
    let follower = stream_info(&nodes[0])?["cluster"]["replicas"][0].clone();
    let victim = node_index(&follower["name"])?;
    kill(&mut nodes[victim])?;
    std::fs::remove_dir_all(nodes[victim].dir().join(DATA_DIR))?;
    let start = Instant::now();
    start_again(&mut nodes[victim])?;
    retry(10 * WAIT_TIMEOUT, || {
        let info = stream_info(&nodes[(victim + 1) % 3])?;
        let replicas = info["cluster"]["replicas"].as_array().context("no replicas")?;
        let are_current = replicas
            .iter()
            .all(|replica| replica["current"] == true && replica["peer"] != follower["peer"]);
        ensure!(replicas.len() == 2 && are_current, "{info}");
        Ok(())
    })?;
    Ok(start.elapsed().as_secs_f64())
}

#[test]
#[ignore = "a measurement: make bench-tier"]
fn replacing_a_node_with_remote_data_and_without() -> Result<()> {
    let bytes = topic_bytes()?;
    let store = SeaweedFs::start()?;
    let config = default_config(store.settings());

    let mut nodes = start_cluster(&config)?;
    produce_paced(
        &nodes,
        &mut Topic::create(&nodes, "t", TIERED)?,
        bytes,
        1024 * MIB,
    )?;
    await_uploads(&nodes, bytes)?;
    let local_bytes = topic_metric(&nodes, "local_bytes", "t");
    let with_remote = replace_follower(&mut nodes)?;
    drop(nodes);

    let mut nodes = start_cluster(&config)?;
    produce_paced(
        &nodes,
        &mut Topic::create(&nodes, "t", &[])?,
        local_bytes,
        u64::MAX,
    )?;
    let without = replace_follower(&mut nodes)?;
    println!(
        "time to replace a node, {} MB remote / none: {:.2} ({with_remote:.1} and {without:.1} s, with {} MB local)",
        bytes / 1_000_000,
        with_remote / without,
        local_bytes / 1_000_000
    );
    Ok(())
}
