//! Consumer workload with explicit acks. Checks that confirmed acks and the ack floor survive crashes.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::random::Random;
use mainstem_tests::wire::Message;
use serde_json::json;

use crate::crash::findings::{Findings, Violation};
use crate::crash::producer::STREAM;

const CONSUMER_NAME: &str = "worker";
const SECOND: u64 = 1_000_000_000;

pub struct ConsumerWorkload {
    /// Sequences whose acknowledgement was confirmed.
    confirmed: BTreeSet<u64>,
    delivered: BTreeSet<u64>,
    /// Highest ack floor and highest delivered sequence that the broker has reported.
    ack_floor: u64,
    last_delivered: u64,
    findings: Findings,
}

impl ConsumerWorkload {
    pub fn new(findings: Findings) -> ConsumerWorkload {
        ConsumerWorkload {
            confirmed: BTreeSet::new(),
            delivered: BTreeSet::new(),
            ack_floor: 0,
            last_delivered: 0,
            findings,
        }
    }

    pub async fn create(api: &mut Api) -> Result<()> {
        let config = json!({
            "durable_name": CONSUMER_NAME, "ack_policy": "explicit", "ack_wait": 2 * SECOND, "max_ack_pending": 2000,
        });
        api.consumer(STREAM, CONSUMER_NAME, config).await?;
        Ok(())
    }

    pub fn confirmed_acks(&self) -> u64 {
        self.confirmed.len() as u64
    }

    /// Consumes until the connection fails.
    pub async fn run(&mut self, api: &mut Api, random: &mut Random) -> Result<()> {
        loop {
            let request = json!({"batch": random.within(1..60), "expires": SECOND / 5});
            let (messages, _) = api.fetch(STREAM, CONSUMER_NAME, request).await?;
            let mut waiting = Vec::new();
            for message in &messages {
                self.record_delivery(message)?;
                match random.within(0..10) {
                    0..6 => waiting.push((
                        message.ack_subject_field(3)?,
                        api.send_request(&message.reply, &[], b"+ACK").await?,
                    )),
                    6 | 7 => api.send(&message.reply, b"+ACK").await?,
                    8 => api.send(&message.reply, b"-NAK").await?,
                    _ => {}
                }
            }
            for (sequence, reply) in waiting {
                api.await_response(&reply).await?;
                self.confirmed.insert(sequence);
            }
            self.check_positions(api).await?;
        }
    }

    fn record_delivery(&mut self, message: &Message) -> Result<()> {
        let sequence = message.ack_subject_field(3)?;
        self.delivered.insert(sequence);
        self.findings
            .check(!self.confirmed.contains(&sequence), Violation::Twice, || {
                format!("sequence {sequence} is delivered after its acknowledgement was confirmed")
            });
        Ok(())
    }

    /// Checks that the ack floor never regresses or exceeds the delivered sequence.
    pub async fn check_positions(&mut self, api: &mut Api) -> Result<()> {
        let info = api.consumer_info(STREAM, CONSUMER_NAME).await?;
        let ack_floor = info["ack_floor"]["stream_seq"].as_u64().context("a floor")?;
        let last_delivered = info["delivered"]["stream_seq"].as_u64().context("a sequence")?;
        self.findings
            .check(ack_floor >= self.ack_floor, Violation::Backwards, || {
                format!("the floor was {} and is {ack_floor}", self.ack_floor)
            });
        self.findings
            .check(last_delivered >= ack_floor, Violation::Backwards, || {
                format!("the floor {ack_floor} is above {last_delivered}")
            });
        (self.ack_floor, self.last_delivered) = (
            self.ack_floor.max(ack_floor),
            self.last_delivered.max(last_delivered),
        );
        Ok(())
    }

    /// Consumes and acks the remaining messages, and checks that every message was delivered.
    pub async fn drain(&mut self, api: &mut Api, last: u64) -> Result<()> {
        // Allow 1000 fetches plus one per 100 messages, because a fetch may return less than a full batch.
        for _ in 0..1000 + last / 100 {
            let info = api.consumer_info(STREAM, CONSUMER_NAME).await?;
            let left = |field: &str| info[field].as_u64().unwrap_or(0);
            if left("num_pending") + left("num_ack_pending") == 0 {
                break;
            }
            let (messages, _) = api
                .fetch(STREAM, CONSUMER_NAME, json!({"batch": 500, "expires": SECOND}))
                .await?;
            for message in &messages {
                self.record_delivery(message)?;
            }
            for message in &messages {
                api.send(&message.reply, b"+ACK").await?;
            }
            api.round_trip().await?;
        }
        self.check_positions(api).await?;
        ensure!(
            self.ack_floor == last,
            "after all was acknowledged, the floor is {} of {last}",
            self.ack_floor
        );
        let missed = (1..=last)
            .filter(|sequence| !self.delivered.contains(sequence))
            .count();
        self.findings.check(missed == 0, Violation::Lost, || {
            format!("{missed} messages were never delivered")
        });
        Ok(())
    }
}
