//! Compares chunks of a log with a search's conditions, and keeps a bounded number of matches.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use mainstem_core::auth::Principal;
use mainstem_message::kafka;
use mainstem_rpc::Message as _;
use mainstem_streams::{StoredMessage, TrustedClock};
use mainstem_topics::records::{Batches, Record, copy_record};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::matcher::{Candidate, Matcher};
use crate::message_ops::entry::{Entry, ITEM_OVERHEAD_BYTES, is_readable};
use crate::message_ops::stream_calls::WireMessage;
use crate::message_ops::window::PageLimits;
use crate::model::messages::{ScanCounts, SourceKind};

/// Time limit for matching one chunk, because compression or a schema can expand a small chunk to gigabytes.
const MAX_CHUNK_TIME: Duration = Duration::from_millis(500);
/// The number of messages between two checks of [`MAX_CHUNK_TIME`].
const CLOCK_INTERVAL: u64 = 16;

/// The stream messages or Kafka batches that one read of a log returns.
pub(super) enum Chunk {
    Messages(Vec<WireMessage>),
    Batches(Batches),
}

#[derive(Deserialize, Serialize)]
pub(super) enum Match {
    Message(WireMessage),
    Record(#[serde(serialize_with = "encode_record", deserialize_with = "decode_record")] Record),
}

impl Match {
    pub(super) fn position(&self) -> u64 {
        match self {
            Self::Message(message) => message.0.seq,
            Self::Record(record) => record.offset as u64,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Message(WireMessage(message)) => {
                ITEM_OVERHEAD_BYTES + message.subject.len() + message.headers.len() + message.payload.len()
            }
            Self::Record(record) => ITEM_OVERHEAD_BYTES * (1 + record.headers.len()) + record.encoded_len(),
        }
    }
}

fn encode_record<S: Serializer>(record: &Record, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_STANDARD.encode(record.encode_to_vec()))
}

fn decode_record<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Record, D::Error> {
    let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
    Record::decode(Bytes::from(bytes.map_err(D::Error::custom)?)).map_err(D::Error::custom)
}

/// One oldest-first pass over part of a log. A forward search stops at the page limits; a backward search continues, and keeps
/// the newest matches.
pub(super) struct Sweep {
    limits: PageLimits,
    end: u64,
    /// The log position at which the scan continues.
    pub(super) next: u64,
    /// Whether the scan stopped early, at position `next`, because matching one chunk exceeded the time limit.
    pub(super) is_cut: bool,
    visited: u64,
    pub(super) reads: u64,
    pub(super) matches: VecDeque<Match>,
    pub(super) bytes: usize,
    pub(super) counts: ScanCounts,
}

impl Sweep {
    pub(super) fn new(end: u64, limits: PageLimits) -> Self {
        Self {
            limits,
            end,
            next: 0,
            is_cut: false,
            visited: 0,
            reads: 0,
            matches: VecDeque::new(),
            bytes: 0,
            counts: ScanCounts::default(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.matches.len() >= self.limits.entries || self.bytes >= self.limits.bytes
    }

    /// Whether the scan must stop before the message at `position`. `began` is when matching of the current chunk started.
    fn stops_at(&mut self, position: u64, began: Instant) -> bool {
        if position >= self.end {
            return true;
        }
        self.visited += 1;
        if self.visited.is_multiple_of(CLOCK_INTERVAL) && began.elapsed() >= MAX_CHUNK_TIME {
            (self.next, self.is_cut) = (position, true);
        }
        self.is_cut
    }

    fn add(&mut self, found: Match) -> ControlFlow<()> {
        let position = found.position();
        self.bytes += found.bytes();
        self.matches.push_back(found);
        if !self.limits.is_backward && self.is_full() {
            self.next = position + 1;
            return ControlFlow::Break(());
        }
        while let Some(bytes) = self.matches.front().map(Match::bytes)
            && (self.matches.len() > self.limits.entries || self.bytes - bytes >= self.limits.bytes)
        {
            self.bytes -= bytes;
            self.matches.pop_front();
        }
        ControlFlow::Continue(())
    }
}

/// Tests a log's messages against the search conditions, skipping the messages that the user may not read.
pub(super) struct Examiner {
    pub(super) clock: Arc<TrustedClock>,
    pub(super) matcher: Matcher,
    pub(super) principal: Principal,
    pub(super) kind: SourceKind,
    pub(super) name: String,
}

impl Examiner {
    pub(super) fn examine(&mut self, chunk: &Chunk, sweep: &mut Sweep) {
        let began = Instant::now();
        match chunk {
            Chunk::Messages(messages) => {
                for WireMessage(message) in messages {
                    if sweep.stops_at(message.seq, began)
                        || (self.is_match(message, &mut sweep.counts) && sweep.add(copy(message)).is_break())
                    {
                        break;
                    }
                }
            }
            Chunk::Batches(batches) => {
                let unreadable = batches.visit(&mut |offset, timestamp_ms, record| {
                    if sweep.stops_at(offset as u64, began) {
                        return ControlFlow::Break(());
                    }
                    let headers = record.headers();
                    let candidate = Candidate {
                        time_ns: i128::from(timestamp_ms) * 1_000_000,
                        address: None,
                        key: record.key,
                        value: record.value,
                        headers: &Vec::from_iter(
                            headers.map(|header| (header.name, header.value.unwrap_or_default())),
                        ),
                    };
                    if self.matcher.examine(&candidate, &mut sweep.counts) {
                        sweep.add(Match::Record(copy_record(offset, timestamp_ms, record)))?;
                    }
                    ControlFlow::Continue(())
                });
                sweep.counts.undecoded += unreadable;
            }
        }
    }

    fn is_match(&mut self, message: &StoredMessage, counts: &mut ScanCounts) -> bool {
        // A stream's message is shown as it is stored, so it needs no conversion.
        if self.kind == SourceKind::Stream {
            if !is_readable(message, &self.principal) {
                return false;
            }
            let decoded = kafka::decode(&message.headers);
            let candidate = Candidate {
                time_ns: message.timestamp_ns.into(),
                address: Some(&message.subject),
                key: decoded.key.as_deref(),
                value: Some(&message.payload),
                headers: &Vec::from_iter(decoded.headers.iter().map(|(name, value)| (&**name, &**value))),
            };
            return self.matcher.examine(&candidate, counts);
        }
        let Some(entry) = Entry::from_stored(self.kind, &self.name, message, &self.principal, &self.clock)
        else {
            return false;
        };
        let headers = entry.headers.iter();
        let headers = headers.map(|(name, value)| (name.as_bytes(), value.as_deref().unwrap_or_default()));
        let properties = entry.properties.iter();
        let properties = properties.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let candidate = Candidate {
            time_ns: entry.time_ns,
            address: Some(entry.address.as_bytes()),
            key: entry.key.as_deref(),
            value: entry.value.as_deref(),
            headers: &Vec::from_iter(headers.chain(properties)),
        };
        self.matcher.examine(&candidate, counts)
    }
}

/// Deep-copies a matching message, because sharing its buffers would keep the whole log entry in memory.
fn copy(message: &StoredMessage) -> Match {
    Match::Message(WireMessage(StoredMessage {
        subject: Bytes::copy_from_slice(&message.subject),
        headers: Bytes::copy_from_slice(&message.headers),
        payload: Bytes::copy_from_slice(&message.payload),
        ..*message
    }))
}
