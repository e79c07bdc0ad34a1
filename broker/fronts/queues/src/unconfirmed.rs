//! A connection's acknowledgements that are not yet confirmed as committed.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstem_queues::DeliveryId;
use mainstem_streams::command::StreamId;
use mainstem_streams::{AckKind, StreamRef, Streams};

use crate::reader::Reader;

/// An unconfirmed acknowledgement is resent at this interval, and its outcome is reported as unknown after the timeout.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// An acknowledgement that awaits confirmation.
struct PendingAck {
    /// The number of the client frame that waits for the confirmation.
    frame: u64,
    stream: StreamRef,
    delivery_id: DeliveryId,
    kind: AckKind,
    /// The subject on which the confirmation arrives.
    reply: Bytes,
    first_sent: Instant,
    /// The time of the last send.
    last_sent: Instant,
}

/// A connection's pending acknowledgements, by confirmation number.
#[derive(Default)]
pub struct UnconfirmedAcks {
    pending: BTreeMap<u64, PendingAck>,
    /// The messages whose pending acknowledgement is a positive one.
    acknowledged: HashSet<(StreamId, u64), foldhash::fast::RandomState>,
    last_number: u64,
}

impl UnconfirmedAcks {
    /// Sends an acknowledgement for `frame`, which [`confirmed`](Self::confirmed) later returns.
    pub fn send(
        &mut self,
        streams: &Streams,
        reader: &Reader,
        (delivery_id, kind): (DeliveryId, AckKind),
        frame: u64,
    ) {
        self.last_number += 1;
        // The reply subject extends the inbox of the reader that has the message.
        let reply: Bytes = [&reader.inbox()[..], format!(".{}", self.last_number).as_bytes()]
            .concat()
            .into();
        reader.send_ack(streams, delivery_id, kind.clone(), Some(reply.clone()));
        if kind == AckKind::Ack {
            self.acknowledged.insert((reader.stream().id(), delivery_id.seq));
        }
        let now = Instant::now();
        let ack = PendingAck {
            frame,
            stream: reader.stream().clone(),
            delivery_id,
            kind,
            reply,
            first_sent: now,
            last_sent: now,
        };
        self.pending.insert(self.last_number, ack);
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Removes a confirmed acknowledgement and returns its frame.
    pub fn confirmed(&mut self, number: u64) -> Option<u64> {
        let ack = self.pending.remove(&number)?;
        self.acknowledged.remove(&(ack.stream.id(), ack.delivery_id.seq));
        Some(ack.frame)
    }

    /// Whether the message has an unconfirmed positive acknowledgement.
    pub fn is_acknowledged(&self, stream: &StreamRef, seq: u64) -> bool {
        self.acknowledged.contains(&(stream.id(), seq))
    }

    /// The confirmation numbers whose queues were deleted. They will never be confirmed, and need not be.
    pub fn for_deleted_queues(&self, streams: &Streams) -> Vec<u64> {
        let pending = self.pending.iter();
        let deleted = pending.filter(|(_, pending)| streams.by_id(pending.stream.id()).is_none());
        deleted.map(|(&number, _)| number).collect()
    }

    /// Resends overdue acknowledgements, since the leader may have changed or redelivered the message. Returns the frame of one
    /// that has timed out, if any.
    pub fn resend(&mut self, streams: &Streams) -> Option<u64> {
        for ack in self.pending.values_mut() {
            if ack.first_sent.elapsed() >= CONFIRM_TIMEOUT {
                return Some(ack.frame);
            }
            if ack.last_sent.elapsed() >= RESEND_INTERVAL {
                ack.last_sent = Instant::now();
                let reply = Some(ack.reply.clone());
                ack.delivery_id
                    .acknowledge(streams, &ack.stream, ack.kind.clone(), reply);
            }
        }
        None
    }
}
