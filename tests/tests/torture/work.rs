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

use crate::acks::{Acks, Moment};
use crate::world::{World, login, within};

pub const STREAM: &str = "jobs";
const SUBJECT: &str = "jobs.a";
const NAME: &str = "worker";
const SECOND_NS: u64 = 1_000_000_000;
const PATIENCE: Duration = Duration::from_secs(8);
/// Timeout for draining the consumer.
const DRAIN: Duration = Duration::from_secs(90);

/// A message of the stream.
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

/// The consumer, shared by its clients.
#[derive(Clone)]
pub struct Work {
    acks: Arc<Mutex<Acks>>,
    world: Arc<World>,
}

impl Work {
    pub fn new(world: &Arc<World>) -> Work {
        Work {
            acks: Arc::new(Mutex::new(Acks::new(world.findings.clone()))),
            world: Arc::clone(world),
        }
    }

    pub async fn create(api: &mut Api, replicas: usize) -> Result<()> {
        api.stream(STREAM, json!({"num_replicas": replicas, "allow_direct": true}))
            .await?;
        let config = json!({
            "durable_name": NAME, "ack_policy": "explicit", "ack_wait": 2 * SECOND_NS, "max_ack_pending": 2000,
        });
        api.consumer(STREAM, NAME, config).await?;
        Ok(())
    }

    fn acks(&self) -> MutexGuard<'_, Acks> {
        self.acks.lock()
    }

    /// Returns the highest sequence acknowledged to a publisher.
    pub fn last(&self) -> Option<u64> {
        self.acks().last()
    }

    /// Returns the numbers of confirmed acknowledgements and of redeliveries.
    pub fn counts(&self) -> (u64, u64) {
        let acks = self.acks();
        (acks.count(), acks.redelivered)
    }

    /// Publishes jobs until the run ends. Returns the number of acknowledged publishes.
    pub async fn feed(self, address: SocketAddr, mut random: Random) -> u64 {
        let mut answers = 0;
        while !self.world.is_over() {
            if let Ok(mut api) = login(address).await {
                while !self.world.is_over()
                    && let Ok(()) = self.publish(&mut api, &mut random).await
                {
                    answers += 1;
                }
            }
            self.world.pause().await;
        }
        answers
    }

    async fn publish(&self, api: &mut Api, random: &mut Random) -> Result<()> {
        let body = random.number();
        let answer = within(PATIENCE, api.put(SUBJECT, &[], body.to_string())).await?;
        // Check for an error first, because a refusal also has a sequence (0).
        ensure!(answer["error"].is_null(), "{answer}");
        let sequence = answer["seq"].as_u64().with_context(|| answer.to_string())?;
        self.acks().store(sequence, body);
        tokio::time::sleep(Duration::from_millis(random.within(0..10))).await;
        Ok(())
    }

    /// Runs one consumer client against one node until the run ends. Returns the number of successful rounds.
    pub async fn run(self, address: SocketAddr, mut random: Random) -> u64 {
        let mut answers = 0;
        while !self.world.is_over() {
            if let Ok(mut api) = login(address).await {
                while !self.world.is_over()
                    && let Ok(()) = self.take_some(&mut api, &mut random).await
                {
                    answers += 1;
                }
            }
            self.world.pause().await;
        }
        answers
    }

    async fn take_some(&self, api: &mut Api, random: &mut Random) -> Result<()> {
        let request = json!({"batch": random.within(1..60), "expires": SECOND_NS / 5});
        let (messages, begun) = self.fetch(api, request).await?;
        let mut waiting = Vec::new();
        for message in &messages {
            let sequence = self.note(begun, message)?;
            match random.within(0..10) {
                0..7 => {
                    self.acks().acknowledge(sequence);
                    let reply = api.ask(&message.reply, &[], b"+ACK").await?;
                    waiting.push((sequence, reply));
                }
                7 => self.acknowledge(api, sequence, message).await?,
                8 => api.send(&message.reply, b"-NAK").await?,
                _ => {}
            }
        }
        for (sequence, reply) in waiting {
            let answer = within(PATIENCE, api.answer(&reply)).await?;
            ensure!(answer.status().is_none(), "nobody took the acknowledgement");
            self.acks().confirm(sequence);
        }
        within(PATIENCE, self.look(api)).await?;
        Ok(())
    }

    /// Acknowledges a message without waiting for confirmation.
    async fn acknowledge(&self, api: &mut Api, sequence: u64, message: &Message) -> Result<()> {
        self.acks().acknowledge(sequence);
        api.send(&message.reply, b"+ACK").await
    }

    async fn fetch(&self, api: &mut Api, request: Value) -> Result<(Vec<Message>, Moment)> {
        let begun = self.acks().begin_pull();
        let (messages, _) = within(PATIENCE, api.fetch(STREAM, NAME, request)).await?;
        Ok((messages, begun))
    }

    fn note(&self, begun: Moment, message: &Message) -> Result<u64> {
        let (sequence, deliveries) = (message.delivery(3)?, message.deliveries()?);
        // A non-numeric body becomes 0, which does not match any published body.
        let body = message.text().parse().unwrap_or(0);
        self.acks().deliver(begun, sequence, deliveries, body);
        Ok(sequence)
    }

    async fn look(&self, api: &mut Api) -> Result<Value> {
        let begun = self.acks().begin_look();
        let info = api.consumer_info(STREAM, NAME).await?;
        let number = |part: &str| info[part]["stream_seq"].as_u64();
        let floor = number("ack_floor").context("a floor")?;
        let reach = number("delivered").context("a sequence")?;
        self.acks().look(begun, floor, reach);
        Ok(info)
    }

    /// Consumes and acknowledges the remaining messages up to sequence `last`, then runs the final checks.
    pub async fn drain(&self, address: SocketAddr, last: u64) -> Result<()> {
        let deadline = Instant::now() + DRAIN;
        loop {
            match self.drain_once(address).await {
                Ok(()) => break,
                Err(error) if Instant::now() > deadline => return Err(error),
                Err(_) => self.world.pause().await,
            }
        }
        self.acks().check(last);
        Ok(())
    }

    async fn drain_once(&self, address: SocketAddr) -> Result<()> {
        let mut api = login(address).await?;
        let begun = Instant::now();
        while begun.elapsed() < DRAIN {
            let info = within(PATIENCE, self.look(&mut api)).await?;
            let left = |field: &str| info[field].as_u64().unwrap_or(0);
            if left("num_pending") + left("num_ack_pending") == 0 {
                return Ok(());
            }
            let request = json!({"batch": 500, "expires": SECOND_NS});
            let (messages, begun) = self.fetch(&mut api, request).await?;
            for message in &messages {
                let sequence = self.note(begun, message)?;
                self.acknowledge(&mut api, sequence, message).await?;
            }
            api.round_trip().await?;
        }
        bail!("the consumer does not come to an end")
    }
}
