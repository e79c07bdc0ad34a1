//! Atomic batches and fast ingest. An open batch exists only in the memory of its publisher's node, so it survives leader
//! changes and stream moves.

mod atomic;
mod fast;
mod fast_reply;
mod open;

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::{Injection, Node};
use mainstem_routing::{Ingest, Message};
use mainstem_streams::{Stored, TrustedClock};
use parking_lot::Mutex;
use serde::Serialize;

use self::open::OpenBatches;
use super::error::ApiError;
use super::events::PubAckWriter;
use super::json::is_default;
use super::tap::REQUIRED_API_LEVEL;
use super::{JetStreamConfig, RequestLimits, headers};

/// Ends the reply subject of a publish that belongs to a fast batch.
pub(super) const FAST_SUFFIX: &[u8] = b".$FI";

const MAX_ID_BYTES: usize = 64;
const DEFAULT_TIMEOUT_NS: u64 = 10_000_000_000;

pub(super) struct Batches {
    node: Arc<Node>,
    clock: Arc<TrustedClock>,
    domain: Option<Box<str>>,
    limits: RequestLimits,
    atomic: Mutex<atomic::Staging>,
    fast: Mutex<OpenBatches<fast::Inbox>>,
}

#[derive(Serialize)]
struct PubAck<'a> {
    stream: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<&'a str>,
    seq: u64,
    #[serde(skip_serializing_if = "is_default")]
    duplicate: bool,
    batch: &'a str,
    count: u64,
}

impl Batches {
    pub(super) fn new(node: &Arc<Node>, clock: &Arc<TrustedClock>, config: &JetStreamConfig) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            clock: Arc::clone(clock),
            domain: config.domain.clone(),
            limits: config.limits,
            atomic: Mutex::default(),
            fast: Mutex::default(),
        })
    }

    /// Handles the message if it belongs to a kind of batch that the stream allows, and returns whether it did.
    pub(super) fn try_accept(self: &Arc<Self>, ingest: &Ingest, message: &Message<'_>, reply: &[u8]) -> bool {
        let accepted = if reply.ends_with(FAST_SUFFIX) {
            ingest
                .stream()
                .allows_batched()
                .then(|| self.accept_fast(ingest, message, reply))
        } else if ingest.stream().allows_atomic() {
            atomic::BatchHeaders::parse(message.headers)
                .map(|headers| self.accept_atomic(ingest, message, &headers, reply))
        } else {
            None
        };
        if let Some(Err(error)) = &accepted {
            self.refuse(ingest, reply, error);
        }
        accepted.is_some()
    }

    fn timeout(&self) -> Duration {
        Duration::from_nanos(limit_or_default(
            self.limits.max_batch_timeout_ns,
            DEFAULT_TIMEOUT_NS,
        ))
    }

    fn refuse(&self, ingest: &Ingest, reply: &[u8], error: &ApiError) {
        if !reply.is_empty() && !ingest.stream().is_no_ack() && error.should_respond() {
            let mut pub_acks = PubAckWriter::new(ingest.account());
            pub_acks.push_refused(reply, ingest.stream().name(), error);
            pub_acks.send(&self.node);
        }
    }

    fn acknowledge(&self, ingest: &Ingest, reply: &[u8], (id, count): (&[u8], u64), stored: Stored) {
        let ack = PubAck {
            stream: ingest.stream().name(),
            domain: self.domain.as_deref(),
            seq: stored.seq,
            duplicate: stored.duplicate,
            batch: &String::from_utf8_lossy(id),
            count,
        };
        self.send(ingest, reply, &serde_json::to_vec(&ack).unwrap_or_default());
    }

    fn send(&self, ingest: &Ingest, reply: &[u8], payload: &[u8]) {
        if !reply.is_empty() && !ingest.stream().is_no_ack() {
            let mut injection = Injection::new(ingest.account());
            injection.push(reply, reply, b"", b"", payload);
            self.node.inject(injection);
        }
    }
}

fn limit_or_default(configured: i64, default: u64) -> u64 {
    if configured > 0 {
        configured.unsigned_abs()
    } else {
        default
    }
}

fn parse_number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text)
        .ok()
        .filter(|text| !text.starts_with('+'))?
        .parse()
        .ok()
}

/// Removes the `Nats-Required-Api-Level` header, which is not stored.
fn strip_api_level_header(block: &[u8]) -> Vec<u8> {
    let mut kept = headers::lines(block)
        .filter(|(name, _)| *name != REQUIRED_API_LEVEL.as_bytes())
        .peekable();
    if kept.peek().is_none() {
        return Vec::new();
    }
    kept.fold(headers::Builder::from(b""), |block, (name, value)| {
        block.line(&String::from_utf8_lossy(name), value)
    })
    .finish()
}
