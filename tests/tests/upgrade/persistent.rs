//! A stream, its consumers and a bucket that exist throughout the upgrade. Their state must be unchanged after each step.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use async_nats::jetstream::kv;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::{connect_jetstream, until};
use mainstem_tests::wire::Message;
use serde_json::{Value, json};

pub const STREAM: &str = "KEPT";
const BUCKET: &str = "settings";
pub const BUCKET_STREAM: &str = "KV_settings";
/// The consumer that acknowledges every message.
const ACKING_CONSUMER: &str = "done";
/// The consumer that fetches some messages at the start, and acknowledges them only at the end.
const HOLDING_CONSUMER: &str = "held";
const HELD_COUNT: u64 = 3;
/// Messages published per round. Half are consumed through the same node, and half through the next.
const MESSAGES_PER_ROUND: u64 = 4;
/// Maximum number of one-second pulls to consume a batch.
const MAX_PULLS: usize = 60;
const SECOND_NS: u64 = 1_000_000_000;

#[derive(Debug)]
pub struct PersistentStreams {
    published: u64,
    /// Sequences whose acknowledgement on [`ACKING_CONSUMER`] was confirmed.
    confirmed: BTreeSet<u64>,
    ack_floor: u64,
    /// Ack subjects of the messages that [`HOLDING_CONSUMER`] fetched.
    held_ack_subjects: Vec<String>,
    values: BTreeMap<String, String>,
}

impl PersistentStreams {
    pub async fn create(cluster: &Cluster) -> Result<Self> {
        cluster
            .create_stream(0, STREAM, json!({"num_replicas": 3}))
            .await?;
        until("the bucket is there", async || {
            let config = kv::Config {
                bucket: BUCKET.to_owned(),
                num_replicas: 3,
                history: 5,
                ..kv::Config::default()
            };
            Ok(Some(
                connect_jetstream(cluster, 0)
                    .await?
                    .create_key_value(config)
                    .await?,
            ))
        })
        .await?;
        let mut state = Self {
            published: 0,
            confirmed: BTreeSet::new(),
            ack_floor: 0,
            held_ack_subjects: Vec::new(),
            values: BTreeMap::new(),
        };
        let mut api = Api::open(cluster.node(0)).await?;
        for (name, ack_wait) in [
            (ACKING_CONSUMER, 5 * SECOND_NS),
            (HOLDING_CONSUMER, 3600 * SECOND_NS),
        ] {
            let config = json!({"durable_name": name, "ack_policy": "explicit", "ack_wait": ack_wait});
            api.consumer(STREAM, name, config).await?;
        }
        state.publish(cluster, 0).await?;
        let request = json!({"batch": HELD_COUNT, "expires": 10 * SECOND_NS});
        let (messages, _) = api.fetch(STREAM, HOLDING_CONSUMER, request).await?;
        ensure!(messages.len() as u64 == HELD_COUNT, "{messages:?}");
        state
            .held_ack_subjects
            .extend(messages.into_iter().map(|message| message.reply));
        state.consume(cluster, 1, MESSAGES_PER_ROUND).await?;
        Ok(state)
    }

    /// Publishes through `node`, consumes through it and the next node, and writes to the bucket.
    pub async fn exercise(&mut self, cluster: &Cluster, node: usize) -> Result<()> {
        self.publish(cluster, node).await?;
        let next = (node + 1) % cluster.len();
        self.consume(cluster, node, self.published - MESSAGES_PER_ROUND / 2)
            .await?;
        self.consume(cluster, next, self.published).await?;
        self.put(cluster, node).await?;
        self.verify(cluster).await
    }

    async fn publish(&mut self, cluster: &Cluster, node: usize) -> Result<()> {
        for _ in 0..MESSAGES_PER_ROUND {
            let next = (self.published + 1).to_string();
            let sequence = until("a publish is acknowledged", async || {
                let mut api = Api::open(cluster.node(node)).await?;
                let headers = [("Nats-Msg-Id", next.as_str())];
                let ack = api.put(&format!("{STREAM}.a"), &headers, &next).await?;
                Ok(Some(ack["seq"].as_u64().with_context(|| ack.to_string())?))
            })
            .await?;
            self.published += 1;
            ensure!(sequence == self.published, "{next} is at {sequence}");
        }
        Ok(())
    }

    /// Consumes and acknowledges messages until the ack floor reaches `up_to`.
    async fn consume(&mut self, cluster: &Cluster, node: usize, up_to: u64) -> Result<()> {
        for _ in 0..MAX_PULLS {
            let info = consumer_info(cluster, node, ACKING_CONSUMER).await?;
            self.ack_floor = ack_floor(&info)?;
            ensure!(self.ack_floor <= up_to, "nobody acknowledged so many: {info}");
            if self.ack_floor == up_to {
                return Ok(());
            }
            let messages = until("a pull is answered", async || {
                let mut api = Api::open(cluster.node(node)).await?;
                let request = json!({"batch": up_to - self.ack_floor, "expires": SECOND_NS});
                Ok(Some(api.fetch(STREAM, ACKING_CONSUMER, request).await?.0))
            })
            .await?;
            self.acknowledge(cluster, node, messages).await?;
        }
        bail!("{up_to} messages are not acknowledged, but {}", self.ack_floor)
    }

    async fn acknowledge(&mut self, cluster: &Cluster, node: usize, messages: Vec<Message>) -> Result<()> {
        let mut api = Api::open(cluster.node(node)).await?;
        for message in messages {
            let sequence = message.ack_subject_field(3)?;
            let is_new = !self.confirmed.contains(&sequence);
            ensure!(is_new, "{sequence} came again after it was confirmed");
            let in_order = message.delivery_count()? > 1 || self.confirmed.range(sequence..).next().is_none();
            ensure!(in_order, "{sequence} came late");
            ensure!(message.text() == sequence.to_string(), "{message:?}");
            // An unconfirmed ack may or may not have taken effect. If it did not, the message is redelivered.
            let response = api.request(&message.reply, &[], b"+ACK").await;
            if response.is_ok_and(|response| response.status().is_none()) {
                self.confirmed.insert(sequence);
            }
        }
        Ok(())
    }

    async fn put(&mut self, cluster: &Cluster, node: usize) -> Result<()> {
        let key = format!("k{node}");
        let value = self.published.to_string();
        until("a value is put", async || {
            let bucket = connect_jetstream(cluster, node)
                .await?
                .get_key_value(BUCKET)
                .await?;
            Ok(Some(bucket.put(&key, value.clone().into()).await?))
        })
        .await?;
        self.values.insert(key, value);
        Ok(())
    }

    /// Checks that every node reports the expected state.
    pub async fn verify(&self, cluster: &Cluster) -> Result<()> {
        for node in 0..cluster.len() {
            let verified = self.verify_on_node(cluster, node).await;
            verified.with_context(|| format!("through n{node}"))?;
        }
        Ok(())
    }

    async fn verify_on_node(&self, cluster: &Cluster, node: usize) -> Result<()> {
        let state = until("the stream answers", async || {
            Ok(Some(Api::open(cluster.node(node)).await?.state(STREAM).await?))
        })
        .await?;
        let is_complete = state["messages"] == self.published && state["last_seq"] == self.published;
        ensure!(is_complete, "{} were published: {state}", self.published);
        let info = consumer_info(cluster, node, ACKING_CONSUMER).await?;
        ensure!(
            ack_floor(&info)? == self.ack_floor,
            "the floor was {}: {info}",
            self.ack_floor
        );
        let held = consumer_info(cluster, node, HOLDING_CONSUMER).await?;
        ensure!(held["num_ack_pending"] == self.held_ack_subjects.len(), "{held}");
        let bucket = until("the bucket answers", async || {
            Ok(Some(
                connect_jetstream(cluster, node)
                    .await?
                    .get_key_value(BUCKET)
                    .await?,
            ))
        })
        .await?;
        for (key, value) in &self.values {
            let read = until("a value is read", async || Ok(Some(bucket.get(key).await?))).await?;
            ensure!(read.as_deref() == Some(value.as_bytes()), "{key} is {read:?}");
        }
        Ok(())
    }

    /// Acknowledges the messages that were held throughout the upgrade.
    pub async fn finish(self, cluster: &Cluster) -> Result<()> {
        self.verify(cluster).await?;
        let mut api = Api::open(cluster.node(0)).await?;
        for reply in &self.held_ack_subjects {
            api.request(reply, &[], b"+ACK").await?;
        }
        let held = consumer_info(cluster, 0, HOLDING_CONSUMER).await?;
        let is_done = held["num_ack_pending"] == 0 && held["ack_floor"]["stream_seq"] == HELD_COUNT;
        ensure!(is_done, "{held}");
        Ok(())
    }
}

fn ack_floor(consumer: &Value) -> Result<u64> {
    let floor = consumer["ack_floor"]["stream_seq"].as_u64();
    floor.with_context(|| consumer.to_string())
}

async fn consumer_info(cluster: &Cluster, node: usize, name: &str) -> Result<Value> {
    until("the consumer answers", async || {
        let mut api = Api::open(cluster.node(node)).await?;
        Ok(Some(api.consumer_info(STREAM, name).await?))
    })
    .await
}
