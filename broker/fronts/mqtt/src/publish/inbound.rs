//! Messages of QoS 1 and 2 that come from a client, until it has its answers.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use mainstem_mqtt_store::resends::{Attempt, Resends};
use mainstem_routing::{Committed, Copies};
use mainstem_streams::Pipeline;
use mainstem_streams::command::StreamId;
use wire_mqtt::{QoS, ReasonCode, Version, encode};

use crate::publish::retain::Deferred;
use crate::publish::storing::Incoming;

/// Publishes that wait for their answers, at most; then the client is not read from.
const MAX_AWAITED: usize = 4_096;
/// The same limit for the payloads that are kept until then.
const MAX_KEPT_BYTES: usize = 32 << 20;

/// What the client has sent, and was not answered for.
#[derive(Default)]
pub(crate) struct Inbound {
    /// Answers go out in the order of the publishes.
    awaited: VecDeque<Awaited>,
    /// Number of the first of them.
    first: u64,
    /// Packet ids of QoS 2 that the client has not released, each with a number that is new each time: a message that is
    /// stored again has the same one.
    pub(crate) received: HashMap<u16, u32, foldhash::fast::RandomState>,
    /// Those that came again on this connection: a client sends a message again when it is back, and not before.
    repeated: HashSet<u16, foldhash::fast::RandomState>,
    /// Those of an earlier connection: nobody knows whether their messages were stored.
    unsure: HashSet<u16, foldhash::fast::RandomState>,
    kept_bytes: usize,
    /// Only in a cluster.
    pub(crate) pipeline: Option<Pipeline>,
    pub(crate) deferred: Option<Box<Deferred>>,
    /// Exceeding Receive Maximum at QoS 2 ends the connection. Clients that replay a backlog often ignore the limit, and would
    /// do so again after each reconnect, so this applies only to new, temporary sessions that have resent nothing.
    pub(crate) enforces_maximum: bool,
    /// The client resends a message that a full destination refused, under the same packet ID.
    retries_when_full: bool,
    /// Refused QoS 1 publishes that have not been resent yet.
    pub(crate) resends: Resends,
    /// A refusal is ending the connection.
    pub(crate) is_refused: bool,
}

struct Awaited {
    id: u16,
    qos: QoS,
    /// Streams that have not said yet that they have it.
    parts: u8,
    code: ReasonCode,
    /// Kept if it may have to be set aside or recognized again, or is a retransmission.
    message: Option<Arc<Incoming>>,
    /// Set once a QoS 1 message has been routed.
    copies: Option<Copies>,
}

impl Awaited {
    fn attempt(&self, sessions: StreamId) -> Option<Attempt> {
        let copies = self.copies.as_ref()?;
        let is_stored = self.parts == 0 && !self.code.is_error();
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

    /// A message that `parts` streams have to take, and its answer if they do; returns its number.
    pub(crate) fn expect(&mut self, id: u16, qos: QoS, parts: u8, code: ReasonCode) -> u64 {
        self.awaited.push_back(Awaited {
            id,
            qos,
            parts,
            code,
            message: None,
            copies: None,
        });
        self.first + self.awaited.len() as u64 - 1
    }

    fn awaited(&mut self, number: u64) -> Option<&mut Awaited> {
        let at = usize::try_from(number.checked_sub(self.first)?).ok()?;
        self.awaited.get_mut(at)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.awaited.len() >= MAX_AWAITED || self.kept_bytes >= MAX_KEPT_BYTES
    }

    /// The answer waits for one more write.
    pub(crate) fn add_part(&mut self, number: u64) {
        if let Some(awaited) = self.awaited(number) {
            awaited.parts += 1;
        }
    }

    /// Keeps a message until it is answered.
    pub(crate) fn keep(&mut self, message: &Arc<Incoming>) {
        if let Some(awaited) = self.awaited(message.number) {
            awaited.message = Some(Arc::clone(message));
            self.kept_bytes += message.payload.len();
        }
    }

    pub(crate) fn kept(&mut self, number: u64) -> Option<Arc<Incoming>> {
        self.awaited(number)?.message.clone()
    }

    /// Starts tracking the destinations of a QoS 1 message.
    pub(crate) fn track(&mut self, number: u64, committed: Committed) -> Option<Copies> {
        Some(self.awaited(number)?.copies.insert(committed.into()).clone())
    }

    /// Prepares for the retry of a QoS 1 message that gets a negative PUBACK, if this client makes one.
    pub(crate) fn expect_retry(&mut self, number: u64, sessions: StreamId) {
        if self.retries_when_full
            && let Some(awaited) = self.awaited(number)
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
        for awaited in self.awaited.iter().filter(|_| self.is_refused) {
            if let Some(attempt) = awaited.attempt(sessions) {
                resends.insert(awaited.id, attempt);
            }
        }
        resends
    }

    /// What the session knows of an earlier connection.
    pub(crate) fn resume(&mut self, received: Vec<(u16, u32)>) {
        self.received = received.into_iter().collect();
        self.unsure = self.received.keys().copied().collect();
    }

    /// A message of QoS 2 has come again, and may not have been stored: then its number.
    pub(crate) fn take_unsure(&mut self, id: u16) -> Option<u32> {
        self.unsure
            .remove(&id)
            .then(|| self.received.get(&id).copied())
            .flatten()
    }

    /// A message of QoS 2 has come again; false: not for the first time.
    pub(crate) fn may_repeat(&mut self, id: u16) -> bool {
        self.repeated.insert(id)
    }

    /// The client forgets a packet id.
    pub(crate) fn release(&mut self, id: u16) {
        self.received.remove(&id);
        self.repeated.remove(&id);
        self.unsure.remove(&id);
    }

    /// Frees the packet ID of a refused QoS 2 message. Returns whether the session changed.
    pub(crate) fn release_refused(&mut self, number: u64, code: ReasonCode) -> bool {
        let is_retried = code == ReasonCode::QUOTA_EXCEEDED && self.retries_when_full;
        let refused = self
            .awaited(number)
            .filter(|awaited| awaited.qos == QoS::ExactlyOnce && !is_retried);
        refused
            .map(|awaited| awaited.id)
            .is_some_and(|id| self.received.remove(&id).is_some())
    }

    /// The answer for the packet id is still to come.
    pub(crate) fn awaits(&self, id: u16) -> bool {
        self.awaited.iter().any(|awaited| awaited.id == id)
    }

    /// A stream has taken a message, or not.
    pub(crate) fn done(&mut self, number: u64, code: ReasonCode) {
        if let Some(awaited) = self.awaited(number) {
            awaited.parts = awaited.parts.saturating_sub(1);
            if code.is_error() {
                awaited.code = code;
            }
        }
    }

    /// Appends the answers that are due.
    pub(crate) fn answer(&mut self, out: &mut Vec<u8>, version: Version) {
        while self.awaited.front().is_some_and(|awaited| awaited.parts == 0)
            && let Some(Awaited {
                id,
                qos,
                code,
                message,
                ..
            }) = self.awaited.pop_front()
        {
            self.first += 1;
            self.kept_bytes -= message.map_or(0, |message| message.payload.len());
            if qos == QoS::ExactlyOnce {
                if code == ReasonCode::QUOTA_EXCEEDED && self.retries_when_full {
                    self.unsure.insert(id);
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
    fn answers_keep_the_order_of_the_publishes() {
        let mut inbound = Inbound::default();
        let first = inbound.expect(7, QoS::AtLeastOnce, 2, ReasonCode::SUCCESS);
        let second = inbound.expect(8, QoS::AtLeastOnce, 1, ReasonCode::SUCCESS);
        let mut out = Vec::new();
        inbound.done(second, ReasonCode::SUCCESS);
        inbound.done(first, ReasonCode::SUCCESS);
        inbound.answer(&mut out, Version::V3_1_1);
        assert!(out.is_empty());
        inbound.done(first, ReasonCode::SUCCESS);
        inbound.answer(&mut out, Version::V3_1_1);
        assert_eq!(out, [0x40, 2, 0, 7, 0x40, 2, 0, 8]);
    }
}
