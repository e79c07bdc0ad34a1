//! Accessors for the status, headers and delivery metadata of JetStream messages.

use anyhow::{Context, Result};
use serde_json::Value;

use crate::wire::Message;

impl Message {
    /// The code of a status message (`NATS/1.0 408 Request Timeout`).
    #[must_use]
    pub fn status(&self) -> Option<u16> {
        let head = std::str::from_utf8(&self.headers).ok()?;
        let line = head.strip_prefix("NATS/1.0 ")?;
        line.get(..3)?.parse().ok()
    }

    /// The text after the status.
    #[must_use]
    pub fn description(&self) -> &str {
        let head = std::str::from_utf8(&self.headers).unwrap_or_default();
        let line = head.lines().next().unwrap_or_default();
        line.get(13..).unwrap_or_default()
    }

    /// The first value of a header.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let head = std::str::from_utf8(&self.headers).ok()?;
        let mut lines = head.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    /// Returns the payload as text, replacing invalid UTF-8.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.payload).into_owned()
    }

    /// Parses the payload as JSON.
    ///
    /// # Errors
    /// The payload is not JSON.
    pub fn json(&self) -> Result<Value> {
        // Unlike the generic `from_slice`, this parser is compiled in `serde_json`, with optimization.
        Ok(std::str::from_utf8(&self.payload)?.parse()?)
    }

    /// Parses a numeric token of the `$JS.ACK` reply subject. `part` indexes: stream, consumer, delivery count, stream sequence,
    /// consumer sequence, timestamp, pending count.
    ///
    /// # Errors
    /// The message is not a consumer delivery.
    pub fn ack_subject_field(&self, part: usize) -> Result<u64> {
        let mut parts = self.reply.split('.').skip(2);
        let part = parts
            .nth(part)
            .with_context(|| format!("no delivery: {self:?}"))?;
        Ok(part.parse()?)
    }

    /// Returns the message's delivery count.
    ///
    /// # Errors
    /// The message is not a consumer delivery.
    pub fn delivery_count(&self) -> Result<u64> {
        self.ack_subject_field(2)
    }
}

/// Returns the payloads as text.
#[must_use]
pub fn payload_texts(messages: &[Message]) -> Vec<String> {
    messages.iter().map(Message::text).collect()
}

/// Formats numbers like the payloads that [`super::Api::fill`] publishes.
#[must_use]
pub fn numbered_payloads(range: impl IntoIterator<Item = u64>) -> Vec<String> {
    range.into_iter().map(|number| number.to_string()).collect()
}
