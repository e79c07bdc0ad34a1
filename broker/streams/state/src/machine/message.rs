//! A stored message, as read from the log.

use bytes::Bytes;
use mainstem_record::Record;

use super::Position;
use super::context::record_at_position;

/// A stored message. Its fields are slices of its log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub seq: u64,
    /// Nanoseconds since the Unix epoch.
    pub timestamp_ns: u64,
    pub subject: Bytes,
    /// Header block in NATS format; empty if there is none.
    pub headers: Bytes,
    pub payload: Bytes,
}

impl Message {
    /// Extracts the message from its log entry; `None` if it is no longer there. For a batch record, the payload is the whole
    /// batch.
    #[inline]
    pub fn read(entry: &Bytes, position: &Position) -> Option<Self> {
        let (subject, headers, payload) = match record_at_position(entry, position)? {
            Record::Native(native) => (native.subject, native.headers, native.payload),
            Record::Batch(batch) => (batch.subject, &[][..], batch.data),
            Record::Reference(_) => return None,
        };
        Some(Self {
            seq: position.seq,
            timestamp_ns: position.timestamp_ns,
            subject: entry.slice_ref(subject),
            headers: entry.slice_ref(headers),
            payload: entry.slice_ref(payload),
        })
    }
}
