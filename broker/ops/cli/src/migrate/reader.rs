//! Reading a stream by pipelined gets. A consumer would remove the messages from a work queue or an interest stream.

use std::collections::VecDeque;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::try_join_all;
use serde::Deserialize;

use super::api::{self, NO_MESSAGE};
use crate::Server;
use crate::response::ApiError;

/// Maximum total size of the responses in flight, well below the size at which a server drops a slow client.
const WINDOW_BYTES: usize = 4 << 20;

#[derive(Deserialize)]
struct Response {
    message: Option<Message>,
    error: Option<ApiError>,
}

/// A stored message. Its headers and payload stay in Base64 until they are needed.
#[derive(Default, Deserialize)]
pub(super) struct Message {
    pub(super) seq: u64,
    pub(super) time: String,
    pub(super) subject: String,
    #[serde(default)]
    pub(super) hdrs: String,
    #[serde(default)]
    pub(super) data: String,
}

impl Message {
    pub(super) fn headers(&self) -> Result<Vec<u8>> {
        Ok(STANDARD.decode(&self.hdrs)?)
    }

    pub(super) fn payload(&self) -> Result<Vec<u8>> {
        Ok(STANDARD.decode(&self.data)?)
    }

    pub(super) fn time_ns(&self) -> u64 {
        api::parse_unix_nanos(&self.time)
    }
}

pub(super) struct Reader<'a> {
    server: &'a Server,
    stream: &'a str,
    /// Highest sequence requested so far.
    requested_up_to: u64,
    last_seq: u64,
    /// Number of concurrent get requests.
    window: usize,
    max_window: usize,
    buffer: VecDeque<Message>,
}

impl<'a> Reader<'a> {
    /// Reads the messages after `after`, up to `last_seq`.
    pub(super) fn new(
        server: &'a Server,
        stream: &'a str,
        after: u64,
        last_seq: u64,
        max_window: usize,
    ) -> Self {
        Self {
            server,
            stream,
            requested_up_to: after,
            last_seq,
            window: 1,
            max_window,
            buffer: VecDeque::new(),
        }
    }

    /// The sequence of the next message.
    pub(super) async fn peek(&mut self) -> Result<Option<u64>> {
        while self.buffer.is_empty() && self.requested_up_to < self.last_seq {
            self.fill().await?;
        }
        Ok(self.buffer.front().map(|message| message.seq))
    }

    pub(super) async fn next(&mut self) -> Result<Option<Message>> {
        self.peek().await?;
        Ok(self.buffer.pop_front())
    }

    /// Returns the messages of the next window; empty at the end of the range.
    pub(super) async fn next_window(&mut self) -> Result<VecDeque<Message>> {
        self.peek().await?;
        Ok(std::mem::take(&mut self.buffer))
    }

    async fn fill(&mut self) -> Result<()> {
        let last_seq = self.last_seq;
        let end = last_seq.min(self.requested_up_to.saturating_add(self.window as u64));
        // The last get asks for the next existing message, which skips a gap of any size.
        let gets = (self.requested_up_to + 1..=end).map(|seq| get(self.server, self.stream, seq, seq == end));
        let found = try_join_all(gets).await?;
        self.requested_up_to = found
            .last()
            .and_then(Option::as_ref)
            .map_or(last_seq, |next| next.seq.max(end));
        self.buffer.extend(
            found
                .into_iter()
                .flatten()
                .filter(|message| message.seq <= last_seq),
        );
        let sizes = self
            .buffer
            .iter()
            .map(|message| message.hdrs.len() + message.data.len());
        self.window = (4 * self.buffer.len())
            .min(WINDOW_BYTES / (sizes.max().unwrap_or(0) + 1))
            .clamp(1, self.max_window);
        Ok(())
    }
}

pub(super) async fn get(server: &Server, stream: &str, seq: u64, or_next: bool) -> Result<Option<Message>> {
    let next = if or_next { r#","next_by_subj":">""# } else { "" };
    let body = format!(r#"{{"seq":{seq}{next}}}"#);
    let response = api::request(server, &format!("STREAM.MSG.GET.{stream}"), body.into_bytes()).await?;
    let Response { message, error } = serde_json::from_slice(&response.payload)?;
    match error {
        Some(error) if error.err_code == NO_MESSAGE => Ok(None),
        Some(error) => Err(error).with_context(|| format!("cannot read message {seq}")),
        None => message.context("the response has no message").map(Some),
    }
}
