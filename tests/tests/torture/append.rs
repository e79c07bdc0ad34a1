//! Append workload: producers publish unique values to one stream, with many in flight.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use mainstem_tests::jetstream::Api;
use mainstem_tests::random::Random;
use mainstem_tests::wire::Message;
use serde_json::{Value, json};

use crate::torture::run_state::{RunState, Violation, login, with_timeout};

pub const STREAM: &str = "log";
/// Maximum number of unacknowledged publishes per producer.
const MAX_IN_FLIGHT: usize = 16;
/// Timeout for a response. The broker may wait several seconds for a new leader.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// Time that a [`ProducerKind::Pulse`] producer waits for a response before it sends the next message.
const PULSE_TIMEOUT: Duration = Duration::from_millis(400);
/// Longer than any run, so message IDs are always deduplicated.
const DUPLICATE_WINDOW_NS: u64 = 4 * 3600 * 1_000_000_000;

/// Outcome of a publish, as known to its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublishOutcome {
    Unknown,
    Acknowledged(u64),
    /// The broker responded that the publish did not take effect.
    Refused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerKind {
    /// Keeps up to [`MAX_IN_FLIGHT`] publishes in flight.
    Windowed,
    /// Like `Windowed`, but with message IDs: publishes without a response are resent through any node.
    Retrying,
    /// Publishes one message at a time, with a short timeout, to measure how long acknowledgements are unavailable.
    Pulse,
}

pub fn subject(producer: u64) -> String {
    format!("{STREAM}.{producer}")
}

/// Builds a payload that encodes its producer and length, so that a reader can verify every byte.
pub fn payload(producer: u64, connection: u64, n: u64, filler: usize) -> String {
    format!("{producer} {connection} {n} {filler} {}", "x".repeat(filler))
}

/// Publishes messages numbered from 1.
pub struct Producer {
    pub id: u64,
    pub kind: ProducerKind,
    /// Outcome of each message; message `n` is at index `n - 1`.
    pub outcomes: Vec<PublishOutcome>,
    pub refused: u64,
    connection: u64,
    unknown: BTreeSet<u64>,
}

impl Producer {
    pub fn new(id: u64, kind: ProducerKind) -> Producer {
        Producer {
            id,
            kind,
            outcomes: Vec::new(),
            refused: 0,
            connection: 0,
            unknown: BTreeSet::new(),
        }
    }

    pub async fn create_stream(api: &mut Api, replicas: usize) -> Result<()> {
        let config = json!({
            "num_replicas": replicas, "allow_direct": true, "duplicate_window": DUPLICATE_WINDOW_NS,
        });
        api.stream(STREAM, config).await?;
        Ok(())
    }

    /// Publishes through `nodes[node]`, or a random node for [`ProducerKind::Retrying`], until the run ends.
    pub async fn run(
        mut self,
        node: usize,
        nodes: Arc<[SocketAddr]>,
        world: Arc<RunState>,
        mut random: Random,
    ) -> Producer {
        while !world.is_over() {
            let address = match self.kind {
                ProducerKind::Retrying => nodes[random.within(0..nodes.len() as u64) as usize],
                _ => nodes[node],
            };
            if let Ok(mut api) = login(address).await {
                self.connection += 1;
                // Ignore the error: publishes without a response keep an unknown outcome.
                drop(match self.kind {
                    ProducerKind::Pulse => self.publish_one_at_a_time(&mut api, &world, &mut random).await,
                    _ => self.publish(&mut api, &world, &mut random).await,
                });
            }
            world.sleep_before_retry().await;
        }
        self
    }

    async fn publish(&mut self, api: &mut Api, world: &RunState, random: &mut Random) -> Result<()> {
        let mut waiting = VecDeque::new();
        if self.kind == ProducerKind::Retrying {
            for n in self.unknown.clone() {
                waiting.push_back((n, self.send(api, n, random).await?));
            }
        }
        loop {
            while waiting.len() < MAX_IN_FLIGHT && !world.is_over() {
                let n = self.next_number(random);
                waiting.push_back((n, self.send(api, n, random).await?));
            }
            let Some((n, reply)) = waiting.pop_front() else {
                return Ok(());
            };
            let response = with_timeout(RESPONSE_TIMEOUT, api.await_response(&reply)).await?;
            self.on_response(n, &response, world)?;
            tokio::time::sleep(Duration::from_millis(random.within(0..8))).await;
        }
    }

    async fn publish_one_at_a_time(
        &mut self,
        api: &mut Api,
        world: &RunState,
        random: &mut Random,
    ) -> Result<()> {
        while !world.is_over() {
            let n = self.next_number(random);
            let reply = self.send(api, n, random).await?;
            if let Ok(response) = tokio::time::timeout(PULSE_TIMEOUT, api.await_response(&reply)).await {
                self.on_response(n, &response?, world)?;
            }
            tokio::time::sleep(Duration::from_millis(random.within(10..30))).await;
        }
        Ok(())
    }

    /// Returns the next message number. A retrying producer sometimes repeats an acknowledged one to test deduplication.
    fn next_number(&mut self, random: &mut Random) -> u64 {
        let count = self.outcomes.len() as u64;
        if self.kind == ProducerKind::Retrying && count > 0 && random.chance(3) {
            let n = random.within(0..count) + 1;
            if matches!(self.outcomes[n as usize - 1], PublishOutcome::Acknowledged(_)) {
                return n;
            }
        }
        self.outcomes.push(PublishOutcome::Unknown);
        count + 1
    }

    async fn send(&mut self, api: &mut Api, n: u64, random: &mut Random) -> Result<String> {
        if self.outcomes[n as usize - 1] == PublishOutcome::Unknown {
            self.unknown.insert(n);
        }
        let large = if random.chance(1) { 20_000 } else { 100 };
        let payload = payload(self.id, self.connection, n, random.within(0..large) as usize);
        let id = format!("{}-{n}", self.id);
        let headers: &[(&str, &str)] = if self.kind == ProducerKind::Retrying {
            &[("Nats-Msg-Id", &id)]
        } else {
            &[]
        };
        with_timeout(
            RESPONSE_TIMEOUT,
            api.send_request(&subject(self.id), headers, payload.as_bytes()),
        )
        .await
    }

    fn on_response(&mut self, n: u64, response: &Message, world: &RunState) -> Result<()> {
        let response: Value = match response.status() {
            // A status reply, such as no responders, counts as a refusal.
            Some(_) => json!({"error": {}}),
            None => serde_json::from_slice(&response.payload)?,
        };
        let id = self.id;
        let outcome = &mut self.outcomes[n as usize - 1];
        self.unknown.remove(&n);
        if !response["error"].is_null() {
            self.refused += 1;
            if self.kind == ProducerKind::Retrying {
                // The message will be resent, so it may still take effect.
                self.unknown.insert(n);
            } else {
                *outcome = PublishOutcome::Refused;
            }
            return Ok(());
        }
        let sequence = response["seq"].as_u64().context("a sequence")?;
        if let PublishOutcome::Acknowledged(before) = *outcome {
            world.findings.check(before == sequence, Violation::Twice, || {
                format!("{n} of producer {id}, acknowledged at {before}, was sent again: {response}")
            });
        }
        *outcome = PublishOutcome::Acknowledged(sequence);
        world.record_ack();
        Ok(())
    }

    /// Returns the stream sequences of the acknowledged messages.
    pub fn acknowledged_sequences(&self) -> impl Iterator<Item = u64> {
        self.outcomes.iter().filter_map(|outcome| match outcome {
            PublishOutcome::Acknowledged(sequence) => Some(*sequence),
            _ => None,
        })
    }
}
