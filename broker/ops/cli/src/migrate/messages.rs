//! Copying messages.

use std::collections::VecDeque;
use std::io::Write as _;
use std::time::Instant;

use anyhow::{Result, ensure};
use futures_util::future::try_join;
use serde_json::json;
use tokio::sync::mpsc;

use super::api;
use super::reader::{Message, Reader};
use super::stream::{PROGRESS_INTERVAL, StreamTask};
use crate::jetstream::StreamState;

const BATCH_BYTES: usize = 512 << 10;

/// Appends the messages after `after` to the copy, up to the end of the original's `state`.
pub(super) async fn transfer(task: &StreamTask<'_>, after: u64, state: &StreamState) -> Result<()> {
    let (sender, receiver) = mpsc::channel(4);
    let reader = task.reader(task.origin, after, state.last_seq);
    try_join(read(reader, sender), write(task, after, state, receiver))
        .await
        .map(drop)
}

async fn read(mut reader: Reader<'_>, sender: mpsc::Sender<VecDeque<Message>>) -> Result<()> {
    while reader.peek().await?.is_some() {
        sender.send(reader.next_window().await?).await?;
    }
    Ok(())
}

async fn write(
    task: &StreamTask<'_>,
    after: u64,
    state: &StreamState,
    mut receiver: mpsc::Receiver<VecDeque<Message>>,
) -> Result<()> {
    let begin = |previous: u64| format!("{}\n", json!({"previous": previous})).into_bytes();
    let subject = format!("STREAM.IMPORT.{}", task.stream);
    let max_payload = task.target.client.server_info().max_payload;
    let last_seq = state.last_seq;
    let mut batch = begin(after);
    let mut previous = after;
    let mut shown = Instant::now();
    while let Some(messages) = receiver.recv().await {
        for message in messages {
            let item = encode(&message)?;
            if batch.len() + item.len() > BATCH_BYTES.min(max_payload) {
                api::send(
                    task.target,
                    &subject,
                    std::mem::replace(&mut batch, begin(previous)),
                )
                .await?;
            }
            batch.extend_from_slice(&item);
            previous = message.seq;
            ensure!(
                batch.len() <= max_payload,
                "message {previous} needs a max_payload of {} bytes on the target, which has {max_payload}",
                batch.len()
            );
        }
        if shown.elapsed() >= PROGRESS_INTERVAL {
            shown = Instant::now();
            task.print(&format!("at sequence {previous} of {last_seq}"));
        }
    }
    api::send(task.target, &subject, batch).await?;
    if previous < last_seq {
        let mut end = begin(previous);
        writeln!(end, "{}", json!({"seq": last_seq, "time": state.last_ts}))?;
        api::send(task.target, &subject, end).await?;
    }
    Ok(())
}

/// Encodes a message for `STREAM.IMPORT`: a JSON line, then its subject, headers and payload.
fn encode(message: &Message) -> Result<Vec<u8>> {
    let parts = [
        message.subject.as_bytes(),
        &message.headers()?,
        &message.payload()?,
    ];
    let seq = message.seq;
    let time = json!(message.time);
    let sizes = parts.map(<[u8]>::len);
    let mut item = Vec::new();
    writeln!(item, r#"{{"seq":{seq},"time":{time},"sizes":{sizes:?}}}"#)?;
    for part in parts {
        item.extend_from_slice(part);
    }
    Ok(item)
}
