//! Workload for streams with weaker durability. A crash may truncate the tail of an async stream, and removes a memory stream
//! entirely.

use std::collections::VecDeque;

use anyhow::{Context, Result};
use mainstem_tests::jetstream::Api;
use serde_json::{Value, json};

use crate::crash::findings::{Findings, Violation};
use crate::crash::stream;

const ASYNC_STREAM: &str = "loose";
const MEMORY_STREAM: &str = "ram";
const MAX_IN_FLIGHT: usize = 16;
const STREAM_NOT_FOUND: u64 = 10059;

/// Creates the memory stream. A crash loses both its messages and its configuration.
async fn create_memory_stream(api: &mut Api) -> Result<()> {
    api.stream(MEMORY_STREAM, json!({"storage": "memory"})).await?;
    Ok(())
}

/// Publishes the same numbers, counting from 1, to the async stream and the memory stream.
pub struct WeakDurabilityWorkload {
    next: u64,
    /// First number published since the last restart.
    first: u64,
    /// Messages that survived earlier crashes, in order. They must never be lost.
    survivors: Vec<String>,
    findings: Findings,
}

impl WeakDurabilityWorkload {
    pub fn new(findings: Findings) -> WeakDurabilityWorkload {
        WeakDurabilityWorkload {
            next: 1,
            first: 1,
            survivors: Vec::new(),
            findings,
        }
    }

    pub async fn create(api: &mut Api) -> Result<()> {
        api.stream(ASYNC_STREAM, json!({"persist_mode": "async"})).await?;
        create_memory_stream(api).await
    }

    /// Publishes until the connection fails.
    pub async fn run(&mut self, api: &mut Api) -> Result<()> {
        let mut waiting = VecDeque::new();
        loop {
            while waiting.len() < MAX_IN_FLIGHT {
                let number = self.next.to_string();
                self.next += 1;
                for stream in [ASYNC_STREAM, MEMORY_STREAM] {
                    let subject = format!("{stream}.a");
                    waiting.push_back(api.send_request(&subject, &[], number.as_bytes()).await?);
                }
            }
            let reply = waiting.pop_front().context("something waits")?;
            let response: Value = serde_json::from_slice(&api.await_response(&reply).await?.payload)?;
            self.findings.check(
                stream::acked_sequence(&response).is_some(),
                Violation::Refused,
                || response.to_string(),
            );
        }
    }

    /// Checks after a crash that the async stream holds all earlier survivors, followed by a prefix of the numbers published
    /// since.
    pub async fn check(&mut self, api: &mut Api) -> Result<()> {
        let found: Vec<String> = stream::read_from(api, ASYNC_STREAM, 1)
            .await?
            .into_values()
            .collect();
        let (before, new) = found.split_at(self.survivors.len().min(found.len()));
        self.findings
            .check(before == self.survivors, Violation::Lost, || {
                format!(
                    "{} messages of the async stream are left of {}",
                    before.len(),
                    self.survivors.len()
                )
            });
        let is_prefix = (self.first..)
            .zip(new)
            .all(|(number, found)| number.to_string() == *found);
        self.findings.check(is_prefix, Violation::Disorder, || {
            format!("the async stream has {new:?} behind {}", self.first - 1)
        });
        let info = api
            .call(&format!("STREAM.INFO.{MEMORY_STREAM}"), &json!(null))
            .await?;
        let is_missing = info["error"]["err_code"] == STREAM_NOT_FOUND;
        // The memory stream may exist but be empty if the previous check recreated it and there was no crash since.
        let is_new = info["state"]["last_seq"] == 0;
        self.findings.check(is_missing || is_new, Violation::Twice, || {
            format!("the memory stream is still there: {info}")
        });
        if is_missing {
            create_memory_stream(api).await?;
        }
        self.survivors = found;
        self.first = self.next;
        Ok(())
    }
}
