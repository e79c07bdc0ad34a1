//! Helpers for reading streams and publish acknowledgements.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use mainstem_tests::jetstream::Api;
use serde_json::{Value, json};

const SECOND: u64 = 1_000_000_000;
const FETCH_BATCH_SIZE: u64 = 1000;

/// Reads all messages from sequence `from` onwards, keyed by sequence.
pub async fn read_from(api: &mut Api, stream: &str, from: u64) -> Result<BTreeMap<u64, String>> {
    let name = format!("reader{}", std::process::id());
    let config = json!({
        "ack_policy": "none", "deliver_policy": "by_start_sequence", "opt_start_seq": from.max(1), "mem_storage": true,
    });
    let created = api.consumer(stream, &name, config).await?;
    let mut remaining = created["num_pending"]
        .as_u64()
        .context("how much there is to read")?;
    let mut all = BTreeMap::new();
    let mut last = 0;
    while remaining > 0 {
        let batch = remaining.min(FETCH_BATCH_SIZE);
        let (messages, status) = api
            .fetch(stream, &name, json!({"batch": batch, "expires": 10 * SECOND}))
            .await?;
        ensure!(
            status == 200,
            "status {status} with {remaining} left to read of {stream}"
        );
        for message in &messages {
            let sequence = message.ack_subject_field(3)?;
            ensure!(
                sequence > last,
                "{stream}: sequence {sequence} is read after {last}"
            );
            last = sequence;
            all.insert(sequence, message.text());
        }
        remaining -= batch;
    }
    api.call_ok(&format!("CONSUMER.DELETE.{stream}.{name}"), &json!(null))
        .await?;
    Ok(all)
}

/// Returns the sequence in a PubAck, or `None` for an error response, whose `seq` is 0.
pub fn acked_sequence(ack: &Value) -> Option<u64> {
    if ack["error"].is_null() {
        ack["seq"].as_u64()
    } else {
        None
    }
}
