//! Length limits of queues, which count only the bodies of ready messages (format 5).
//!
//! The index records only one size per message. To make the body size derivable from it, a queue with a byte limit accounts for
//! each message as its body plus [`MESSAGE_PADDING_BYTES`], or as its real size if that is larger.

use mainstem_storage::StorageError;

use super::rows::Rows;
use super::stream::StreamState;
use crate::config::{Retention, StreamConfig};
use crate::error::StoreRefusal;

/// Stream metadata: the first sequence with a padded size. It must never change.
pub const PADDED_FROM_KEY: &str = "mainstem.queue.padded_from";
/// Stream metadata: with `Discard::New`, the limits on ready messages and their bodies.
pub const MAX_READY_KEY: &str = "mainstem.queue.max_ready";
pub const MAX_READY_BYTES_KEY: &str = "mainstem.queue.max_ready_bytes";

const MESSAGE_PADDING_BYTES: u64 = 1024;
/// Maximum unacknowledged messages that a publish to a full queue checks for having been requeued. The others are assumed to be
/// with clients, and of average size.
const MAX_EXAMINED_PENDING: usize = 64;

fn queue_setting(config: &StreamConfig, key: &str) -> Option<u64> {
    if config.retention != Retention::WorkQueue {
        return None;
    }
    config.metadata.get(key)?.parse().ok()
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Padding {
    first_padded_seq: Option<u64>,
}

impl Padding {
    #[inline]
    pub fn from_config(config: &StreamConfig) -> Self {
        Self {
            first_padded_seq: queue_setting(config, PADDED_FROM_KEY),
        }
    }

    pub(super) fn bytes(self, seq: u64) -> u64 {
        if self
            .first_padded_seq
            .is_some_and(|first_padded_seq| seq >= first_padded_seq)
        {
            MESSAGE_PADDING_BYTES
        } else {
            0
        }
    }

    /// The bytes that a stored message counts toward the queue's byte limit.
    #[inline]
    pub fn weight(self, seq: u64, size: u32) -> u32 {
        size.saturating_sub(self.bytes(seq) as u32)
    }
}

impl StreamState {
    /// The sum of the [weights](Padding::weight) of all messages.
    pub(super) fn weight(&self, rows: &Rows) -> Result<u64, StorageError> {
        let padded = Padding::from_config(&self.config)
            .first_padded_seq
            .map_or(Ok(0), |from| self.count_from(rows, from))?;
        Ok(self.bytes.saturating_sub(padded * MESSAGE_PADDING_BYTES))
    }

    fn next_weight(&self, size: u64) -> u64 {
        size.saturating_sub(Padding::from_config(&self.config).bytes(self.last_seq + 1))
    }

    /// Whether even an empty queue would refuse a message of this size.
    pub(super) fn exceeds_ready_bytes(&self, size: u64) -> bool {
        queue_setting(&self.config, MAX_READY_BYTES_KEY).is_some_and(|max| self.next_weight(size) > max)
    }

    /// Whether a message of this size would exceed the limits on ready messages.
    pub(super) fn check_ready(
        &mut self,
        rows: &Rows,
        size: u64,
        now_ns: u64,
    ) -> Result<Option<StoreRefusal>, StorageError> {
        let [max_msgs, max_bytes] = [MAX_READY_KEY, MAX_READY_BYTES_KEY]
            .map(|key| queue_setting(&self.config, key).unwrap_or(u64::MAX));
        let weight = self.weight(rows)?;
        let mut msgs = self.msgs;
        let mut bytes = weight + self.next_weight(size);
        if (msgs >= max_msgs || bytes > max_bytes)
            && let Some(consumer) = self.consumers.values().next()
        {
            // A requeued message is recorded as one whose acknowledgement timeout has passed.
            let since_ns = now_ns.saturating_sub(consumer.config.ack_wait_ns.unsigned_abs() / 2);
            let examined = consumer.pending.values().take(MAX_EXAMINED_PENDING);
            let held: Vec<u64> = examined
                .filter(|pending| pending.delivered_ns > since_ns)
                .map(|pending| pending.stream_seq)
                .collect();
            let others = consumer.pending.len().saturating_sub(MAX_EXAMINED_PENDING) as u64;
            msgs = msgs.saturating_sub(held.len() as u64 + others);
            bytes = bytes.saturating_sub(others * (weight / self.msgs.max(1)));
            let padding = Padding::from_config(&self.config);
            for seq in held {
                if bytes > max_bytes
                    && let Some(position) = self.position(rows, seq)?
                {
                    bytes = bytes.saturating_sub(padding.weight(seq, position.size).into());
                }
            }
        }
        Ok(if msgs >= max_msgs {
            Some(StoreRefusal::MaxMsgs)
        } else {
            (bytes > max_bytes).then_some(StoreRefusal::MaxBytes)
        })
    }
}
