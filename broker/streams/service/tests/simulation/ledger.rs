//! What the clients of one stream have observed, checked against the guarantees as each observation is recorded.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_streams::{Error, Stored};

/// Identifies a message within its stream's ledger. It is the message's payload.
pub type MessageId = usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Pending { node: u64 },
    Acknowledged,
    Refused,
    Unknown,
}

#[derive(Debug)]
struct Message {
    /// The outcome of the latest attempt to publish the message.
    outcome: Outcome,
    was_retried: bool,
    /// The node that received the first attempt.
    first_node: u64,
    /// The highest sequence that any client had seen before the first attempt.
    after_seq: u64,
    seq: Option<u64>,
}

#[derive(Default)]
pub struct Ledger {
    messages: Vec<Message>,
    by_seq: BTreeMap<u64, MessageId>,
    /// The sequences whose acknowledgement by the consumer the broker has confirmed.
    consumed: BTreeSet<u64>,
    /// The sequences for which the consumer has sent an acknowledgement.
    acked: BTreeSet<u64>,
}

impl Ledger {
    pub fn record_publish(&mut self, node: u64) -> MessageId {
        self.messages.push(Message {
            outcome: Outcome::Pending { node },
            was_retried: false,
            first_node: node,
            after_seq: self.last_seq(),
            seq: None,
        });
        self.messages.len() - 1
    }

    /// Picks a message whose outcome is unknown, if there is one, and records another attempt to publish it.
    pub fn record_retry(&mut self, node: u64) -> Option<MessageId> {
        let id = self
            .messages
            .iter()
            .position(|message| message.outcome == Outcome::Unknown)?;
        self.messages[id].outcome = Outcome::Pending { node };
        self.messages[id].was_retried = true;
        Some(id)
    }

    pub fn record_outcome(&mut self, id: MessageId, result: &Result<Stored, Error>) {
        let message = &mut self.messages[id];
        assert!(
            matches!(message.outcome, Outcome::Pending { .. }),
            "message {id} got two responses"
        );
        match result {
            Ok(stored) => {
                assert!(
                    message.was_retried || !stored.duplicate,
                    "message {id} is no duplicate"
                );
                message.outcome = Outcome::Acknowledged;
                self.record_stored(id, stored.seq);
            }
            Err(error) if !matches!(error, Error::OutcomeUnknown | Error::NotAvailable) => {
                panic!("message {id} got a permanent error: {error}")
            }
            Err(error) if *error == Error::OutcomeUnknown || message.was_retried => {
                message.outcome = Outcome::Unknown
            }
            Err(_) => message.outcome = Outcome::Refused,
        }
    }

    /// Records that the publishes in flight on a node will get no response.
    pub fn record_crash(&mut self, node: u64) {
        for message in &mut self.messages {
            if message.outcome == (Outcome::Pending { node }) {
                message.outcome = Outcome::Unknown;
            }
        }
    }

    /// Records that an acknowledgement, a delivery or a read showed a message at a sequence.
    pub fn record_stored(&mut self, id: MessageId, seq: u64) {
        let message = &mut self.messages[id];
        assert_eq!(
            *self.by_seq.entry(seq).or_insert(id),
            id,
            "data loss: sequence {seq} was reused"
        );
        assert_eq!(
            *message.seq.get_or_insert(seq),
            seq,
            "message {id} was stored twice"
        );
        assert!(
            seq > message.after_seq,
            "data loss: the sequence went back for {message:?}"
        );
    }

    pub fn record_delivery(&mut self, id: MessageId, seq: u64) {
        self.record_stored(id, seq);
        assert!(
            !self.consumed.contains(&seq),
            "data loss: sequence {seq} was delivered after its confirmed acknowledgement"
        );
    }

    pub fn record_ack(&mut self, seq: u64) {
        self.acked.insert(seq);
    }

    pub fn record_ack_confirmation(&mut self, seq: u64) {
        self.consumed.insert(seq);
    }

    pub fn last_seq(&self) -> u64 {
        self.by_seq.last_key_value().map_or(0, |(seq, _)| *seq)
    }

    pub fn count(&self, outcome: Outcome) -> usize {
        self.messages
            .iter()
            .filter(|message| message.outcome == outcome)
            .count()
    }

    /// Returns the messages from `first` on that failed or have an unknown outcome, except those published on `faulty_node`.
    pub fn failures(&self, first: MessageId, faulty_node: u64) -> Vec<MessageId> {
        let has_failed = |message: &Message| {
            message.first_node != faulty_node
                && matches!(message.outcome, Outcome::Refused | Outcome::Unknown)
        };
        (first..self.next_id())
            .filter(|id| has_failed(&self.messages[*id]))
            .collect()
    }

    pub fn next_id(&self) -> MessageId {
        self.messages.len()
    }

    /// Checks the whole history, once the consumer has drained a stream that ends at `last_seq`.
    pub fn check_complete(&self, last_seq: u64) {
        assert!(
            last_seq >= self.last_seq(),
            "data loss: the stream ends at {last_seq}"
        );
        let mut latest_by_node = BTreeMap::new();
        for seq in 1..=last_seq {
            assert!(
                self.acked.contains(&seq),
                "data loss: the consumer skipped sequence {seq}"
            );
            let id = self.by_seq[&seq];
            let message = &self.messages[id];
            assert_ne!(
                message.outcome,
                Outcome::Refused,
                "message {id} was refused, but stored"
            );
            if message.outcome == Outcome::Acknowledged && !message.was_retried {
                let previous = latest_by_node.insert(message.first_node, id);
                assert!(
                    previous < Some(id),
                    "message {previous:?} overtook message {id} of the same publisher"
                );
            }
        }
    }
}
