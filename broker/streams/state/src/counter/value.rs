//! A counter's value, and its encoding in message headers and payload.

use std::collections::BTreeMap;

use mainstem_record::{Native, headers};
use serde::Deserialize;

use super::integer::Integer;
use crate::command::Conditions;
use crate::error::CounterRefusal;

const INCREMENT_HEADER: &str = "Nats-Incr";
const SOURCES_HEADER: &str = "Nats-Counter-Sources";
const STREAM_SOURCE_HEADER: &str = "Nats-Stream-Source";

/// Limits the size of a total, which every increment stores and returns, however small the increment is.
const MAX_DIGITS: usize = 4096;

#[derive(Clone, Default)]
pub(super) struct Value {
    pub(super) total: Integer,
    /// The last total of each source stream and subject.
    sources: BTreeMap<String, BTreeMap<String, String>>,
}

pub(crate) fn parse_total(payload: &[u8]) -> Option<Integer> {
    #[derive(Deserialize)]
    struct Body {
        val: String,
    }
    Integer::parse(serde_json::from_slice::<Body>(payload).ok()?.val.as_bytes())
}

impl Value {
    /// Parses a stored message. `None` if it is not a valid counter.
    pub(super) fn read(block: &[u8], payload: &[u8]) -> Option<Self> {
        let sources = headers::value(block, SOURCES_HEADER).map(serde_json::from_slice);
        Some(Self {
            total: parse_total(payload)?,
            sources: sources.transpose().ok()?.unwrap_or_default(),
        })
    }

    /// Applies an increment. Returns the new value and the headers to store with it.
    pub(super) fn apply_increment(
        mut self,
        message: &Native<'_>,
        conditions: &Conditions<'_>,
    ) -> Result<(Self, Vec<u8>), CounterRefusal> {
        let increment = headers::value(message.headers, INCREMENT_HEADER).ok_or(CounterRefusal::Missing)?;
        let mut increment = Integer::parse(increment).ok_or(CounterRefusal::Invalid)?;
        let source = headers::value(message.headers, STREAM_SOURCE_HEADER);
        match source {
            Some(source) if conditions.link.is_some() => {
                increment = self
                    .update_source(source, message)
                    .ok_or(CounterRefusal::Broken)?;
            }
            _ if !message.payload.is_empty() => return Err(CounterRefusal::Payload),
            _ if *conditions != super::without_expectations(conditions) => {
                return Err(CounterRefusal::Invalid);
            }
            Some(_) => return Err(CounterRefusal::Broken),
            None => {}
        }
        let mut block = headers::Builder::from(b"");
        for (name, value) in headers::lines(message.headers) {
            block = match &*String::from_utf8_lossy(name) {
                // A publisher must not be able to change what the sources have contributed.
                SOURCES_HEADER => block,
                INCREMENT_HEADER if source.is_some() => block.line(INCREMENT_HEADER, increment.to_string()),
                name => block.line(name, value),
            };
        }
        if !self.sources.is_empty() {
            block = block.line(
                SOURCES_HEADER,
                serde_json::to_vec(&self.sources).map_err(|_| CounterRefusal::Broken)?,
            );
        }
        self.total = self.total + increment;
        if self.total.digit_count() > MAX_DIGITS {
            return Err(CounterRefusal::Invalid);
        }
        Ok((self, block.finish()))
    }

    /// Records a source's new total and returns the difference, which includes increments that the source no longer stores.
    fn update_source(&mut self, header: &[u8], message: &Native<'_>) -> Option<Integer> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut fields = header.split(|byte| *byte == b' ');
        let stream = fields.next()?;
        let subject = fields.nth(3).unwrap_or(message.subject);
        let total = parse_total(message.payload)?;
        match self
            .sources
            .entry(text(stream))
            .or_default()
            .insert(text(subject), total.to_string())
        {
            Some(previous) => Some(total + -Integer::parse(previous.as_bytes())?),
            None => Some(total),
        }
    }
}
