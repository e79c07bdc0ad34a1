//! Brokers with a bucket, and waits for their uploads.

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use mainstem_tests::bucket::MemoryBucket;
use mainstem_tests::jetstream::Api;
use mainstem_tests::protocols::numbered::{Topic, number_of};
use mainstem_tests::protocols::{block_on, retry};
use mainstem_tests::server::{Launch, Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::wire::Message;
use mainstem_tests::{binaries, kafka, watch};
use serde_json::{Value, json};

pub const MIB: u64 = 1 << 20;
/// Records of 1 KiB that fill about five objects of 64 KiB.
pub const RECORDS: u64 = 320;
/// The records that can stay local: those of the last object, and those that do not fill another.
const MAX_LOCAL_RECORDS: u64 = 160;
/// The settings of a topic whose records are evicted as soon as they are uploaded.
pub const TIERED: &[(&str, &str)] = &[("remote.storage.enable", "true"), ("local.retention.bytes", "1")];
/// The broker's `data_dir`, relative to its working directory.
pub const DATA_DIR: &str = "store";

/// Returns a configuration file with small objects and short intervals. `overrides` has other keys of `tiered_storage`.
pub fn config(mut settings: Value, overrides: Value) -> String {
    let short = json!({"object_size": "64KiB", "upload_interval": "1s", "delete_delay": "2s", "check_interval": "2s"});
    for (key, value) in [&short, &overrides]
        .into_iter()
        .filter_map(Value::as_object)
        .flatten()
    {
        settings[key] = value.clone();
    }
    json!({"data_dir": DATA_DIR, "tiered_storage": settings}).to_string()
}

/// Starts three nodes, and waits until they tolerate the loss of one.
pub fn start_cluster(config: &str) -> Result<Vec<Server>> {
    start_nodes(kafka::launch_cluster(&binaries::broker()?, config)?)
}

pub fn start_nodes(launches: impl IntoIterator<Item = Launch>) -> Result<Vec<Server>> {
    let nodes = launches
        .into_iter()
        .map(Launch::start)
        .collect::<Result<Vec<_>>>()?;
    watch::await_balanced(&nodes)?;
    for node in &nodes {
        retry(WAIT_TIMEOUT, || {
            let raftz = watch::get_json(node, "/raftz")?;
            ensure!(raftz["$SYS"]["_meta_"]["size"] == 3, "{raftz}");
            Ok(())
        })?;
    }
    Ok(nodes)
}

/// Brokers and their bucket in memory.
pub struct Site {
    pub nodes: Vec<Server>,
    pub bucket: MemoryBucket,
}

impl Site {
    pub fn start() -> Result<Self> {
        Self::start_with(MemoryBucket::start()?, json!({}))
    }

    pub fn start_with(bucket: MemoryBucket, overrides: Value) -> Result<Self> {
        let nodes = vec![kafka::start(&config(bucket.settings(), overrides))?];
        Ok(Self { nodes, bucket })
    }

    pub fn start_cluster(bucket: MemoryBucket) -> Result<Self> {
        let nodes = start_cluster(&config(bucket.settings(), json!({})))?;
        Ok(Self { nodes, bucket })
    }

    /// Creates the topic `t` with [`RECORDS`] records, and waits until the older ones are only in the bucket.
    pub fn offloaded_topic(&self) -> Result<Topic> {
        let mut topic = Topic::create(&self.nodes, "t", TIERED)?;
        topic.produce(0..RECORDS)?;
        self.await_offloaded("t", RECORDS)?;
        Ok(topic)
    }

    /// Waits until all but the newest of a topic's `records` records of 1 KiB are only in the bucket.
    pub fn await_offloaded(&self, topic: &str, records: u64) -> Result<()> {
        await_remote_bytes(&self.nodes, topic, (records - MAX_LOCAL_RECORDS) * 1024)
    }

    /// Kills and restarts the only node, which also empties its cache. Returns a client of `t` at the node's new port.
    pub fn restart(&mut self) -> Result<Topic> {
        self.nodes[0].restart(Signal::KILL)?;
        let mut topic = Topic::open(&self.nodes, "t")?;
        topic.start_offset()?;
        Ok(topic)
    }

    pub fn alarm(&self, kind: &str) -> Option<u64> {
        metric(&self.nodes, "alarm", &format!("kind=\"{kind}\""))
    }

    pub fn await_alarm(&self, kind: &str, is_raised: bool) -> Result<()> {
        retry(WAIT_TIMEOUT, || {
            let alarm = self.alarm(kind);
            ensure!(
                alarm == Some(u64::from(is_raised)),
                "the alarm {kind} stays {alarm:?}"
            );
            Ok(())
        })
    }

    /// Returns the keys of the objects that start with a partition's first message.
    pub fn first_objects(&self) -> Vec<String> {
        let mut keys = self.bucket.keys();
        keys.retain(|key| key.contains("/00000000000000000001-"));
        keys
    }

    /// Returns the directories that have objects. Each partition has its own.
    pub fn directories(&self) -> BTreeSet<String> {
        let keys = self.bucket.keys();
        keys.iter()
            .filter_map(|key| Some(key.rsplit_once('/')?.0.to_owned()))
            .collect()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        print_logs(&self.nodes);
    }
}

/// Prints the nodes' logs, which the test runner shows if the test fails.
pub fn print_logs(nodes: &[Server]) {
    for (number, node) in nodes.iter().enumerate() {
        eprintln!("--- n{number}\n{}", node.log());
    }
}

pub fn kill(node: &mut Server) -> Result<()> {
    node.signal(Signal::KILL)?;
    node.await_exit().map(drop)
}

pub fn start_again(node: &mut Server) -> Result<()> {
    node.start_again()?;
    node.await_ready()
}

/// Returns the largest value of `mainstem_tier_<name>` with `label` on the running nodes.
pub fn metric(nodes: &[Server], name: &str, label: &str) -> Option<u64> {
    let series = format!("mainstem_tier_{name}");
    let metrics: String = nodes
        .iter()
        .filter_map(|node| watch::get_text(node, "/metrics").ok())
        .collect();
    metrics
        .lines()
        .filter(|line| line.starts_with(&series) && line.contains(label))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .max()
}

/// Returns a topic's gauge, or 0 if no node reports it.
pub fn topic_metric(nodes: &[Server], name: &str, topic: &str) -> u64 {
    metric(nodes, name, &format!("topic=\"{topic}\"")).unwrap_or(0)
}

pub fn await_topic_metric(nodes: &[Server], name: &str, topic: &str, min: u64) -> Result<()> {
    retry(WAIT_TIMEOUT, || {
        let found = topic_metric(nodes, name, topic);
        ensure!(found >= min, "{name} of {topic} stays {found}, below {min}");
        Ok(())
    })
}

pub fn await_remote_bytes(nodes: &[Server], topic: &str, min: u64) -> Result<()> {
    await_topic_metric(nodes, "remote_bytes", topic, min)
}

/// Produces `bytes` in large records, and waits for the uploads whenever more than `max_local_bytes` would be local. Returns the
/// number of records.
pub fn produce_paced(nodes: &[Server], topic: &mut Topic, bytes: u64, max_local_bytes: u64) -> Result<u64> {
    const VALUE_BYTES: u64 = 32 << 10;
    const STEP_RECORDS: u64 = 16 * MIB / VALUE_BYTES;
    topic.value_bytes = VALUE_BYTES as usize;
    let mut records = 0;
    while records * VALUE_BYTES < bytes {
        let end = records + STEP_RECORDS;
        if end * VALUE_BYTES > max_local_bytes {
            await_remote_bytes(nodes, &topic.name, end * VALUE_BYTES - max_local_bytes)?;
        }
        topic.produce(records..end)?;
        records = end;
    }
    Ok(records)
}

/// Returns the JetStream API's description of the stream `t`, once it has a leader. For synchronous tests.
pub fn stream_info(node: &Server) -> Result<Value> {
    retry(WAIT_TIMEOUT, || {
        let info = block_on(WAIT_TIMEOUT, async {
            Api::open(node)
                .await?
                .call_ok("STREAM.INFO.t", &Value::Null)
                .await
        })?;
        ensure!(info["cluster"]["leader"].is_string(), "{info}");
        Ok(info)
    })
}

/// Returns the index of the node with this name, such as `n1`.
pub fn node_index(name: &Value) -> Result<usize> {
    let name = name.as_str().context("no name")?;
    Ok(name.trim_start_matches('n').parse()?)
}

/// Changes fields of a stream's configuration. Returns the response, which may be a refusal.
pub async fn update_stream(api: &mut Api, stream: &str, changes: Value) -> Result<Value> {
    let info = api
        .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
        .await?;
    let mut config = info["config"].clone();
    for (key, value) in changes.as_object().context("no changes")? {
        config[key] = value.clone();
    }
    api.call(&format!("STREAM.UPDATE.{stream}"), &config).await
}

pub fn numbers(messages: &[Message]) -> Result<Vec<u64>> {
    messages
        .iter()
        .map(|message| number_of(&message.payload))
        .collect()
}

/// Returns the number of the record that `STREAM.MSG.GET` finds.
pub async fn get_number(api: &mut Api, stream: &str, request: Value) -> Result<u64> {
    let response = api.call_ok(&format!("STREAM.MSG.GET.{stream}"), &request).await?;
    let data = response["message"]["data"].as_str().context("no data")?;
    number_of(&data_encoding::BASE64.decode(data.as_bytes())?)
}

/// Checks that a new JetStream consumer of `stream` gets exactly these records first, in order.
pub async fn check_consumer(api: &mut Api, stream: &str, expected: Range<u64>) -> Result<()> {
    api.consumer(stream, "check", json!({"ack_policy": "none"}))
        .await?;
    let (messages, _) = api
        .fetch(stream, "check", json!({"batch": expected.end - expected.start}))
        .await?;
    assert_eq!(numbers(&messages)?, Vec::from_iter(expected), "{stream}");
    Ok(())
}
