//! Tracks a client's QoS 1 and 2 publishes until they are acknowledged.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use mainstem_mqtt_store::resends::{Attempt, Resends};
use mainstem_routing::{Committed, Copies};
use mainstem_streams::Pipeline;
use mainstem_streams::command::StreamId;
use wire_mqtt::{QoS, ReasonCode, Version, encode};

use crate::publish::retain::Deferred;
use crate::publish::storing::Incoming;

/// Maximum number of unacknowledged publishes. At the limit, the socket is not read.
const MAX_PENDING_ACKS: usize = 4_096;
/// Maximum total size of the payloads kept until acknowledgement. At the limit, the socket is not read.
const MAX_KEPT_BYTES: usize = 32 << 20;

/// A client's unacknowledged publishes and unreleased packet IDs.
#[derive(Default)]
pub(crate) struct Inbound {
    /// Pending acknowledgements, which are sent in the order of the publishes.
    pending_acks: VecDeque<PendingAck>,
    /// The publish number of the front of `pending_acks`.
    first_number: u64,
    /// Unreleased QoS 2 packet IDs, each with a random nonce for its deduplication ID. A retransmission reuses the nonce.
    pub(crate) received: HashMap<u16, u32, foldhash::fast::RandomState>,
    /// Packet IDs retransmitted on this connection. A client may retransmit only once, after reconnecting.
    repeated: HashSet<u16, foldhash::fast::RandomState>,
    /// Packet IDs whose messages may or may not be stored, such as those from an earlier connection.
    unconfirmed: HashSet<u16, foldhash::fast::RandomState>,
    kept_bytes: usize,
    /// Keeps this connection's publishes in order at their destinations. Set only in a cluster.
    pub(crate) pipeline: Option<Pipeline>,
    pub(crate) deferred: Option<Box<Deferred>>,
    /// The number of retained values that may yet be committed. Counted only in a cluster.
    pub(crate) unresolved_retained: u32,
    /// Exceeding Receive Maximum at QoS 2 ends the connection. Clients that replay a backlog often ignore the limit, and would
    /// do so again after each reconnect, so this applies only to new, temporary sessions that have resent nothing.
    pub(crate) enforces_maximum: bool,
    /// Whether the client resends a message that a full destination refused, under the same packet ID.
    retries_when_full: bool,
    /// Refused QoS 1 publishes that have not been resent yet.
    pub(crate) resends: Resends,
    /// Whether the connection is closing because a publish was refused.
    pub(crate) is_refused: bool,
}

struct PendingAck {
    id: u16,
    qos: QoS,
    /// Number of writes whose outcome is still pending.
    pending_writes: u8,
    code: ReasonCode,
    /// The message, kept if it may have to be quarantined or recognized when resent, or is itself a retransmission.
    message: Option<Arc<Incoming>>,
    /// Tracks which destinations have stored the message. Set once a QoS 1 message has been routed.
    copies: Option<Copies>,
}

impl PendingAck {
    fn attempt(&self, sessions: StreamId) -> Option<Attempt> {
        let copies = self.copies.as_ref()?;
        let is_stored = self.pending_writes == 0 && !self.code.is_error();
        Some(Attempt {
            fingerprint: self.message.as_ref()?.fingerprint(sessions),
            committed: if is_stored {
                Committed::All
            } else {
                copies.committed()
            },
        })
    }
}

impl Inbound {
    pub(crate) fn new(is_clustered: bool, enforces_maximum: bool, retries_when_full: bool) -> Self {
        Self {
            pipeline: is_clustered.then(Pipeline::default),
            enforces_maximum,
            retries_when_full,
            ..Self::default()
        }
    }

    /// Registers a publish that needs `pending_writes` writes, and is acknowledged with `code` if they succeed. Returns its
    /// publish number.
    pub(crate) fn expect_ack(&mut self, id: u16, qos: QoS, pending_writes: u8, code: ReasonCode) -> u64 {
        self.pending_acks.push_back(PendingAck {
            id,
            qos,
            pending_writes,
            code,
            message: None,
            copies: None,
        });
        self.first_number + self.pending_acks.len() as u64 - 1
    }

    fn pending_ack(&mut self, number: u64) -> Option<&mut PendingAck> {
        let index = usize::try_from(number.checked_sub(self.first_number)?).ok()?;
        self.pending_acks.get_mut(index)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.pending_acks.len() >= MAX_PENDING_ACKS || self.kept_bytes >= MAX_KEPT_BYTES
    }

    /// Makes the acknowledgement wait for one more write.
    pub(crate) fn add_write(&mut self, number: u64) {
        if let Some(awaited) = self.pending_ack(number) {
            awaited.pending_writes += 1;
        }
    }

    /// Keeps a message until it is acknowledged.
    pub(crate) fn keep(&mut self, message: &Arc<Incoming>) {
        if let Some(awaited) = self.pending_ack(message.number) {
            awaited.message = Some(Arc::clone(message));
            self.kept_bytes += message.payload.len();
        }
    }

    pub(crate) fn kept_message(&mut self, number: u64) -> Option<Arc<Incoming>> {
        self.pending_ack(number)?.message.clone()
    }

    /// Starts tracking the destinations of a QoS 1 message.
    pub(crate) fn track(&mut self, number: u64, committed: Committed) -> Option<Copies> {
        Some(self.pending_ack(number)?.copies.insert(committed.into()).clone())
    }

    /// Remembers a QoS 1 message that gets a negative PUBACK, so that a resend is recognized. Only for clients that retry when a
    /// destination is full.
    pub(crate) fn expect_retry(&mut self, number: u64, sessions: StreamId) {
        if self.retries_when_full
            && let Some(awaited) = self.pending_ack(number)
            && let Some(attempt) = awaited.attempt(sessions)
        {
            let packet_id = awaited.id;
            self.resends.insert(packet_id, attempt);
        }
    }

    /// The publishes that the client will resend because of a refusal: the refused ones, and all whose PUBACKs wait behind them.
    pub(crate) fn unacknowledged(&self, sessions: StreamId) -> Resends {
        if !self.is_refused && !self.retries_when_full {
            return Resends::default();
        }
        let mut resends = self.resends.clone();
        for awaited in self.pending_acks.iter().filter(|_| self.is_refused) {
            if let Some(attempt) = awaited.attempt(sessions) {
                resends.insert(awaited.id, attempt);
            }
        }
        resends
    }

    /// Restores the unreleased packet IDs of a resumed session.
    pub(crate) fn resume(&mut self, received: Vec<(u16, u32)>) {
        self.received = received.into_iter().collect();
        self.unconfirmed = self.received.keys().copied().collect();
    }

    /// Returns the nonce of a retransmitted QoS 2 message, if its first attempt may not have been stored.
    pub(crate) fn take_unconfirmed(&mut self, id: u16) -> Option<u32> {
        self.unconfirmed
            .remove(&id)
            .then(|| self.received.get(&id).copied())
            .flatten()
    }

    /// Records a QoS 2 retransmission. Returns false if it is not the first on this connection.
    pub(crate) fn record_retransmission(&mut self, id: u16) -> bool {
        self.repeated.insert(id)
    }

    /// Frees a packet ID on PUBREL.
    pub(crate) fn release(&mut self, id: u16) {
        self.received.remove(&id);
        self.repeated.remove(&id);
        self.unconfirmed.remove(&id);
    }

    /// Frees the packet ID of a refused QoS 2 message. Returns whether the session changed.
    pub(crate) fn release_refused(&mut self, number: u64, code: ReasonCode) -> bool {
        let is_retried = code == ReasonCode::QUOTA_EXCEEDED && self.retries_when_full;
        let refused = self
            .pending_ack(number)
            .filter(|awaited| awaited.qos == QoS::ExactlyOnce && !is_retried);
        refused
            .map(|awaited| awaited.id)
            .is_some_and(|id| self.received.remove(&id).is_some())
    }

    /// Whether the acknowledgement for the packet ID is still pending.
    pub(crate) fn is_ack_pending(&self, id: u16) -> bool {
        self.pending_acks.iter().any(|awaited| awaited.id == id)
    }

    /// Records the outcome of one of a publish's writes.
    pub(crate) fn on_write_done(&mut self, number: u64, code: ReasonCode) {
        if let Some(awaited) = self.pending_ack(number) {
            awaited.pending_writes = awaited.pending_writes.saturating_sub(1);
            if code.is_error() {
                awaited.code = code;
            }
        }
    }

    /// Appends the acknowledgements that are due.
    pub(crate) fn write_due_acks(&mut self, out: &mut Vec<u8>, version: Version) {
        while self
            .pending_acks
            .front()
            .is_some_and(|awaited| awaited.pending_writes == 0)
            && let Some(PendingAck {
                id,
                qos,
                code,
                message,
                ..
            }) = self.pending_acks.pop_front()
        {
            self.first_number += 1;
            self.kept_bytes -= message.map_or(0, |message| message.payload.len());
            if qos == QoS::ExactlyOnce {
                if code == ReasonCode::QUOTA_EXCEEDED && self.retries_when_full {
                    self.unconfirmed.insert(id);
                } else if code.is_error() {
                    self.received.remove(&id);
                }
                encode::pubrec(out, version, id, code);
            } else {
                encode::puback(out, version, id, code);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_keep_the_order_of_the_publishes() {
        let mut inbound = Inbound::default();
        let first_number = inbound.expect_ack(7, QoS::AtLeastOnce, 2, ReasonCode::SUCCESS);
        let second = inbound.expect_ack(8, QoS::AtLeastOnce, 1, ReasonCode::SUCCESS);
        let mut out = Vec::new();
        inbound.on_write_done(second, ReasonCode::SUCCESS);
        inbound.on_write_done(first_number, ReasonCode::SUCCESS);
        inbound.write_due_acks(&mut out, Version::V3_1_1);
        assert!(out.is_empty());
        inbound.on_write_done(first_number, ReasonCode::SUCCESS);
        inbound.write_due_acks(&mut out, Version::V3_1_1);
        assert_eq!(out, [0x40, 2, 0, 7, 0x40, 2, 0, 8]);
    }
}
