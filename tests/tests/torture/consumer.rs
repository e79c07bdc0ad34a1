//! Consumer workload: clients on different nodes pull from one durable consumer, acknowledge, and wait for the confirmation.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::random::Random;
use mainstem_tests::wire::Message;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use crate::torture::acks::{AckHistory, LogicalTime};
use crate::torture::run_state::{RunState, login, with_timeout};

pub const STREAM: &str = "jobs";
const SUBJECT: &str = "jobs.a";
const CONSUMER_NAME: &str = "worker";
const SECOND_NS: u64 = 1_000_000_000;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for draining the consumer.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(90);

/// A message of the `jobs` stream, whose body is a random number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Job {
    pub sequence: u64,
    body: u64,
}

impl Job {
    pub fn parse(sequence: u64, subject: &str, payload: &[u8]) -> Result<Job> {
        ensure!(subject == SUBJECT, "{sequence} came by {subject}");
        let body = std::str::from_utf8(payload)?.parse()?;
        Ok(Job { sequence, body })
    }
}

/// The consumer workload: a handle to the acknowledgement history, shared by the publisher and all consuming clients.
#[derive(Clone)]
pub struct ConsumerWorkload {
    acks: Arc<Mutex<AckHistory>>,
    world: Arc<RunState>,
}

impl ConsumerWorkload {
    pub fn new(world: &Arc<RunState>) -> ConsumerWorkload {
        ConsumerWorkload {
            acks: Arc::new(Mutex::new(AckHistory::new(world.findings.clone()))),
            world: Arc::clone(world),
        }
    }

    pub async fn create(api: &mut Api, replicas: usize) -> Result<()> {
        api.stream(STREAM, json!({"num_replicas": replicas, "allow_direct": true}))
            .await?;
        let config = json!({
            "durable_name": CONSUMER_NAME, "ack_policy": "explicit", "ack_wait": 2 * SECOND_NS, "max_ack_pending": 2000,
        });
        api.consumer(STREAM, CONSUMER_NAME, config).await?;
        Ok(())
    }

    fn acks(&self) -> MutexGuard<'_, AckHistory> {
        self.acks.lock()
    }

    /// Returns the highest sequence acknowledged to a publisher.
    pub fn last_stored_sequence(&self) -> Option<u64> {
        self.acks().last_stored_sequence()
    }

    /// Returns the numbers of confirmed acknowledgements and of redeliveries.
    pub fn counts(&self) -> (u64, u64) {
        let acks = self.acks();
        (acks.confirmed_count(), acks.redelivered)
    }

    /// Publishes jobs until the run ends. Returns the number of acknowledged publishes.
    pub async fn run_publisher(self, address: SocketAddr, mut random: Random) -> u64 {
        let mut responses = 0;
        while !self.world.is_over() {
            if let Ok(mut api) = login(address).await {
                while !self.world.is_over()
                    && let Ok(()) = self.publish(&mut api, &mut random).await
                {
                    responses += 1;
                }
            }
            self.world.sleep_before_retry().await;
        }
        responses
    }

    async fn publish(&self, api: &mut Api, random: &mut Random) -> Result<()> {
        let body = random.number();
        let response = with_timeout(RESPONSE_TIMEOUT, api.put(SUBJECT, &[], body.to_string())).await?;
        // Check for an error first, because a refusal also has a sequence (0).
        ensure!(response["error"].is_null(), "{response}");
        let sequence = response["seq"].as_u64().with_context(|| response.to_string())?;
        self.acks().record_publish(sequence, body);
        tokio::time::sleep(Duration::from_millis(random.within(0..10))).await;
        Ok(())
    }

    /// Runs one consumer client against one node until the run ends. Returns the number of successful rounds.
    pub async fn run(self, address: SocketAddr, mut random: Random) -> u64 {
        let mut responses = 0;
        while !self.world.is_over() {
            if let Ok(mut api) = login(address).await {
                while !self.world.is_over()
                    && let Ok(()) = self.consume_batch(&mut api, &mut random).await
                {
                    responses += 1;
                }
            }
            self.world.sleep_before_retry().await;
        }
        responses
    }

    async fn consume_batch(&self, api: &mut Api, random: &mut Random) -> Result<()> {
        let request = json!({"batch": random.within(1..60), "expires": SECOND_NS / 5});
        let (messages, pull_started) = self.fetch(api, request).await?;
        let mut waiting = Vec::new();
        for message in &messages {
            let sequence = self.record_delivery(pull_started, message)?;
            match random.within(0..10) {
                0..7 => {
                    self.acks().record_ack_sent(sequence);
                    let reply = api.send_request(&message.reply, &[], b"+ACK").await?;
                    waiting.push((sequence, reply));
                }
                7 => self.acknowledge(api, sequence, message).await?,
                8 => api.send(&message.reply, b"-NAK").await?,
                _ => {}
            }
        }
        for (sequence, reply) in waiting {
            let response = with_timeout(RESPONSE_TIMEOUT, api.await_response(&reply)).await?;
            ensure!(response.status().is_none(), "nobody took the acknowledgement");
            self.acks().record_ack_confirmed(sequence);
        }
        with_timeout(RESPONSE_TIMEOUT, self.check_info(api)).await?;
        Ok(())
    }

    /// Acknowledges a message without waiting for confirmation.
    async fn acknowledge(&self, api: &mut Api, sequence: u64, message: &Message) -> Result<()> {
        self.acks().record_ack_sent(sequence);
        api.send(&message.reply, b"+ACK").await
    }

    async fn fetch(&self, api: &mut Api, request: Value) -> Result<(Vec<Message>, LogicalTime)> {
        let pull_started = self.acks().begin_pull();
        let (messages, _) = with_timeout(RESPONSE_TIMEOUT, api.fetch(STREAM, CONSUMER_NAME, request)).await?;
        Ok((messages, pull_started))
    }

    fn record_delivery(&self, pull_started: LogicalTime, message: &Message) -> Result<u64> {
        let sequence = message.ack_subject_field(3)?;
        let deliveries = message.delivery_count()?;
        // A non-numeric body becomes 0, which does not match any published body.
        let body = message.text().parse().unwrap_or(0);
        self.acks()
            .record_delivery(pull_started, sequence, deliveries, body);
        Ok(sequence)
    }

    async fn check_info(&self, api: &mut Api) -> Result<Value> {
        let min_floor = self.acks().begin_info();
        let info = api.consumer_info(STREAM, CONSUMER_NAME).await?;
        let number = |part: &str| info[part]["stream_seq"].as_u64();
        let floor = number("ack_floor").context("a floor")?;
        let last_delivered = number("delivered").context("a sequence")?;
        self.acks().on_info(min_floor, floor, last_delivered);
        Ok(info)
    }

    /// Consumes and acknowledges the remaining messages up to sequence `last`, then runs the final checks.
    pub async fn drain(&self, address: SocketAddr, last_stored_sequence: u64) -> Result<()> {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        loop {
            match self.drain_once(address).await {
                Ok(()) => break,
                Err(error) if Instant::now() > deadline => return Err(error),
                Err(_) => self.world.sleep_before_retry().await,
            }
        }
        self.acks().check(last_stored_sequence);
        Ok(())
    }

    async fn drain_once(&self, address: SocketAddr) -> Result<()> {
        let mut api = login(address).await?;
        let begun = Instant::now();
        while begun.elapsed() < DRAIN_TIMEOUT {
            let info = with_timeout(RESPONSE_TIMEOUT, self.check_info(&mut api)).await?;
            let left = |field: &str| info[field].as_u64().unwrap_or(0);
            if left("num_pending") + left("num_ack_pending") == 0 {
                return Ok(());
            }
            let request = json!({"batch": 500, "expires": SECOND_NS});
            let (messages, begun) = self.fetch(&mut api, request).await?;
            for message in &messages {
                let sequence = self.record_delivery(begun, message)?;
                self.acknowledge(&mut api, sequence, message).await?;
            }
            api.round_trip().await?;
        }
        bail!("the consumer does not come to an end")
    }
}
