//! Copying messages. They are read by pipelined gets, since a consumer would remove them from a work queue or an interest stream.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::{try_join, try_join_all};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::mpsc;

use super::api::{self, NO_MESSAGE, Refusal};
use crate::Server;

/// Bytes of the responses in flight, well below the size at which a server drops a slow client.
const WINDOW_BYTES: usize = 4 << 20;
const BATCH_BYTES: usize = 512 << 10;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
struct Response {
    message: Option<Message>,
    error: Option<Refusal>,
}

#[derive(Deserialize)]
struct Message {
    seq: u64,
    time: String,
    subject: String,
    #[serde(default)]
    hdrs: String,
    #[serde(default)]
    data: String,
}

impl Message {
    /// An item of `STREAM.IMPORT`.
    fn encode(&self) -> Result<Vec<u8>> {
        let (headers, payload) = (STANDARD.decode(&self.hdrs)?, STANDARD.decode(&self.data)?);
        let (seq, time, sizes) = (
            self.seq,
            json!(self.time),
            [self.subject.len(), headers.len(), payload.len()],
        );
        let mut item = Vec::new();
        writeln!(item, r#"{{"seq":{seq},"time":{time},"sizes":{sizes:?}}}"#)?;
        for part in [self.subject.as_bytes(), &headers[..], &payload[..]] {
            item.extend_from_slice(part);
        }
        Ok(item)
    }
}

pub(super) struct Transfer<'a> {
    pub(super) origin: &'a Server,
    pub(super) target: &'a Server,
    pub(super) stream: &'a str,
    pub(super) label: &'a str,
    /// The last sequence of the copy.
    pub(super) after: u64,
    pub(super) last_seq: u64,
    pub(super) last_time: &'a str,
    /// Gets in flight.
    pub(super) max_window: usize,
}

impl Transfer<'_> {
    pub(super) async fn run(&self) -> Result<()> {
        let (sender, receiver) = mpsc::channel(4);
        try_join(self.read(sender), self.write(receiver)).await.map(drop)
    }

    async fn read(&self, sender: mpsc::Sender<Vec<Message>>) -> Result<()> {
        let (mut done, mut window) = (self.after, 1);
        while done < self.last_seq {
            let end = self.last_seq.min(done.saturating_add(window as u64));
            // The last get jumps over a gap of any width.
            let found = try_join_all((done + 1..=end).map(|seq| self.get(seq, seq == end))).await?;
            done = found
                .last()
                .and_then(Option::as_ref)
                .map_or(self.last_seq, |next| next.seq.max(end));
            let found: Vec<_> = found
                .into_iter()
                .flatten()
                .filter(|message| message.seq <= self.last_seq)
                .collect();
            let largest = found
                .iter()
                .map(|message| message.hdrs.len() + message.data.len())
                .max();
            window = (4 * found.len())
                .min(WINDOW_BYTES / (largest.unwrap_or(0) + 1))
                .clamp(1, self.max_window);
            sender.send(found).await?;
        }
        Ok(())
    }

    async fn get(&self, seq: u64, or_next: bool) -> Result<Option<Message>> {
        let next = if or_next { r#","next_by_subj":">""# } else { "" };
        let (subject, body) = (
            format!("STREAM.MSG.GET.{}", self.stream),
            format!(r#"{{"seq":{seq}{next}}}"#),
        );
        let response = api::request(self.origin, &subject, body.into_bytes()).await?;
        match serde_json::from_slice(&response.payload)? {
            Response {
                error: Some(error), ..
            } if error.err_code == NO_MESSAGE => Ok(None),
            Response {
                error: Some(error), ..
            } => Err(error).with_context(|| format!("cannot read message {seq}")),
            Response { message, .. } => message.context("the origin's response has no message").map(Some),
        }
    }

    async fn write(&self, mut receiver: mpsc::Receiver<Vec<Message>>) -> Result<()> {
        let begin = |previous: u64| format!("{}\n", json!({"previous": previous})).into_bytes();
        let (subject, max_payload) = (
            format!("STREAM.IMPORT.{}", self.stream),
            self.target.client.server_info().max_payload,
        );
        let (mut batch, mut previous, mut shown) = (begin(self.after), self.after, Instant::now());
        while let Some(messages) = receiver.recv().await {
            for message in messages {
                let item = message.encode()?;
                if batch.len() + item.len() > BATCH_BYTES.min(max_payload) {
                    api::send(
                        self.target,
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
                eprintln!("{}: at sequence {previous} of {}", self.label, self.last_seq);
            }
        }
        api::send(self.target, &subject, batch).await?;
        if previous < self.last_seq {
            let mut end = begin(previous);
            writeln!(end, "{}", json!({"seq": self.last_seq, "time": self.last_time}))?;
            api::send(self.target, &subject, end).await?;
        }
        Ok(())
    }
}
