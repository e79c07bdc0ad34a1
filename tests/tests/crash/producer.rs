//! Publish workload: several producers write to one stream, whose contents are checked against their acknowledgements.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::{Context, Result};
use mainstem_tests::jetstream::Api;
use mainstem_tests::random::Random;
use serde_json::{Value, json};

use crate::crash::findings::{Findings, Violation};
use crate::crash::stream;

pub const STREAM: &str = "log";
/// Maximum unacknowledged publishes per producer.
const MAX_IN_FLIGHT: usize = 32;

/// A client that publishes payloads of the form `<id> <n> <filler>`, with the message number `n` counting from 1.
pub struct Producer {
    id: usize,
    /// Whether to resend, with the same message ID, the publishes left unacknowledged by a crash.
    retries: bool,
    next_number: u64,
    acknowledged: BTreeMap<u64, u64>,
    unacknowledged: BTreeSet<u64>,
    findings: Findings,
}

impl Producer {
    pub fn new(id: usize, retries: bool, findings: Findings) -> Producer {
        let acknowledged = BTreeMap::new();
        let unacknowledged = BTreeSet::new();
        Producer {
            id,
            retries,
            next_number: 1,
            acknowledged,
            unacknowledged,
            findings,
        }
    }

    pub async fn create(api: &mut Api) -> Result<()> {
        api.stream(
            STREAM,
            json!({"max_age": 0, "duplicate_window": 120_000_000_000_u64}),
        )
        .await?;
        Ok(())
    }

    pub fn acknowledged_count(&self) -> u64 {
        self.acknowledged.len() as u64
    }

    /// Publishes until the connection fails.
    pub async fn run(&mut self, api: &mut Api, random: &mut Random) -> Result<()> {
        let mut waiting = VecDeque::new();
        if self.retries {
            for n in self.unacknowledged.clone() {
                waiting.push_back((n, self.send(api, n, random).await?));
            }
        }
        loop {
            while waiting.len() < MAX_IN_FLIGHT {
                let n = self.next_number;
                self.next_number += 1;
                self.unacknowledged.insert(n);
                waiting.push_back((n, self.send(api, n, random).await?));
            }
            let (n, reply) = waiting.pop_front().context("something waits")?;
            let response: Value = serde_json::from_slice(&api.await_response(&reply).await?.payload)?;
            let Some(sequence) = stream::acked_sequence(&response) else {
                self.findings.add(
                    Violation::Refused,
                    format!("publish {n} of {}: {response}", self.id),
                );
                continue;
            };
            self.unacknowledged.remove(&n);
            self.acknowledged.insert(n, sequence);
        }
    }

    async fn send(&self, api: &mut Api, n: u64, random: &mut Random) -> Result<String> {
        let large = if random.chance(2) { 20_000 } else { 200 };
        let filler = "x".repeat(random.within(0..large) as usize);
        let id = format!("{}-{n}", self.id);
        let headers: &[(&str, &str)] = if self.retries {
            &[("Nats-Msg-Id", &id)]
        } else {
            &[]
        };
        let payload = format!("{} {n} {filler}", self.id);
        api.send_request(&format!("{STREAM}.{}", self.id), headers, payload.as_bytes())
            .await
    }

    /// Checks acknowledged publishes against `found`, this producer's `(sequence, n)` pairs in the stream.
    fn check(&mut self, found: &[(u64, u64)]) {
        let id = self.id;
        let findings = self.findings.clone();
        let mut by_number = BTreeMap::new();
        let mut last = 0;
        for (sequence, n) in found {
            let is_duplicate = by_number.insert(*n, *sequence).is_some();
            findings.check(!is_duplicate, Violation::Twice, || {
                format!("{n} of producer {id}, again at {sequence}")
            });
            // A resent message can land after later ones that were stored before the crash, so order is checked only without
            // retries.
            if !self.retries {
                findings.check(*n > last || is_duplicate, Violation::Disorder, || {
                    format!("{n} of producer {id} after {last}")
                });
            }
            last = *n;
        }
        for (n, sequence) in &self.acknowledged {
            let stored_at = by_number.get(n);
            findings.check(stored_at == Some(sequence), Violation::Lost, || {
                format!("{n} of producer {id}, acknowledged at {sequence}, is at {stored_at:?}")
            });
        }
    }
}

/// Messages read from the stream so far, as `(producer, n)` at index `sequence - 1`.
#[derive(Default)]
pub struct StreamContents {
    found: Vec<(usize, u64)>,
}

impl StreamContents {
    /// Reads the new messages, or the whole stream if `from_start`, and checks them.
    pub async fn check(
        &mut self,
        api: &mut Api,
        producers: &mut [&mut Producer],
        from_start: bool,
    ) -> Result<()> {
        let findings = producers[0].findings.clone();
        let from = if from_start {
            1
        } else {
            self.found.len() as u64 + 1
        };
        let state = api.state(STREAM).await?;
        let last = state["last_seq"].as_u64().unwrap_or(0);
        findings.check(last >= self.found.len() as u64, Violation::Lost, || {
            format!("the stream ends at {last}, and had {} before", self.found.len())
        });
        let read = stream::read_from(api, STREAM, from).await?;
        for (at, (sequence, payload)) in (from..).zip(&read) {
            findings.check(at == *sequence, Violation::Lost, || {
                format!("sequence {at}: the next is {sequence}")
            });
            let mut words = payload.split(' ');
            let mut word = || words.next().unwrap_or_default().parse::<u64>();
            let message = (
                word().context("a producer")? as usize,
                word().context("a number")?,
            );
            match self.found.get(*sequence as usize - 1) {
                Some(before) => findings.check(*before == message, Violation::Lost, || {
                    format!("sequence {sequence} was {before:?} and is {message:?}")
                }),
                None => self.found.push(message),
            }
        }
        findings.check(last == self.found.len() as u64, Violation::Lost, || {
            format!("{} messages are read of {last}", self.found.len())
        });
        for producer in producers {
            let own = (1u64..)
                .zip(&self.found)
                .filter(|(_, (id, _))| *id == producer.id);
            let own: Vec<_> = own.map(|(sequence, (_, n))| (sequence, *n)).collect();
            producer.check(&own);
        }
        Ok(())
    }

    pub fn len(&self) -> u64 {
        self.found.len() as u64
    }
}
