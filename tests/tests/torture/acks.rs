//! Checker for the invariants of a consumer's acknowledgements.

use std::collections::{BTreeMap, BTreeSet};

use crate::torture::run_state::{Findings, Violation};

/// Logical timestamp that orders pulls and confirmations.
pub type LogicalTime = u64;

/// History of one consumer, as observed by its clients.
#[derive(Default)]
pub struct AckHistory {
    now: LogicalTime,
    /// Logical time at which the broker confirmed each sequence's acknowledgement.
    confirmed: BTreeMap<u64, LogicalTime>,
    /// Body of each acknowledged publish, by stream sequence.
    stored: BTreeMap<u64, u64>,
    /// Body of the first delivery, by stream sequence.
    delivered: BTreeMap<u64, u64>,
    /// Sequences for which a client sent an acknowledgement, whether or not it arrived.
    acknowledged: BTreeSet<u64>,
    /// The highest ack floor that any client has observed.
    ack_floor: u64,
    pub redelivered: u64,
    findings: Findings,
}

impl AckHistory {
    pub fn new(findings: Findings) -> AckHistory {
        AckHistory {
            findings,
            ..AckHistory::default()
        }
    }

    pub fn confirmed_count(&self) -> u64 {
        self.confirmed.len() as u64
    }

    /// Returns the highest sequence acknowledged to a publisher.
    pub fn last_stored_sequence(&self) -> Option<u64> {
        self.stored.keys().next_back().copied()
    }

    /// Records an acknowledged publish.
    pub fn record_publish(&mut self, sequence: u64, body: u64) {
        let other = self.stored.insert(sequence, body);
        self.findings.check(other.is_none(), Violation::Twice, || {
            format!("{sequence} is the sequence of {other:?} and of {body}")
        });
    }

    /// Records the start of a pull request, and returns its logical time.
    pub fn begin_pull(&mut self) -> LogicalTime {
        self.now += 1;
        self.now
    }

    /// Records a delivery for the pull that started at `pull_started`. If the ack was confirmed after that time, the delivery
    /// may already have been in flight, so it is allowed.
    pub fn record_delivery(&mut self, pull_started: LogicalTime, sequence: u64, deliveries: u64, body: u64) {
        if let Some(first) = self.delivered.get(&sequence) {
            self.redelivered += 1;
            self.findings.check(*first == body, Violation::Diverged, || {
                format!("{sequence} is delivered as {first}, and then as {body}")
            });
        } else {
            self.delivered.insert(sequence, body);
        }
        let confirmed = self.confirmed.get(&sequence);
        let was_confirmed = confirmed.is_some_and(|confirmed| *confirmed < pull_started);
        self.findings.check(!was_confirmed, Violation::Twice, || {
            format!(
                "{sequence} is delivered ({deliveries}. time) to who asked after its acknowledgement was confirmed"
            )
        });
    }

    /// Records that a client acknowledges `sequence`. Call this before sending the ack.
    pub fn record_ack_sent(&mut self, sequence: u64) {
        self.acknowledged.insert(sequence);
    }

    pub fn record_ack_confirmed(&mut self, sequence: u64) {
        self.now += 1;
        self.confirmed.entry(sequence).or_insert(self.now);
    }

    /// Returns the lowest ack floor that a consumer info request starting now may report.
    pub fn begin_info(&self) -> u64 {
        self.ack_floor
    }

    pub fn on_info(&mut self, min_floor: u64, ack_floor: u64, last_delivered: u64) {
        self.findings
            .check(ack_floor >= min_floor, Violation::Backwards, || {
                format!("the floor was {min_floor}, and then {ack_floor}")
            });
        self.findings
            .check(last_delivered >= ack_floor, Violation::Backwards, || {
                format!("the floor {ack_floor} is above {last_delivered}")
            });
        let skipped = (self.ack_floor + 1..=ack_floor).find(|sequence| !self.acknowledged.contains(sequence));
        self.findings.check(skipped.is_none(), Violation::Lost, || {
            format!("the floor {ack_floor} is above {skipped:?}, which nobody acknowledged")
        });
        self.ack_floor = self.ack_floor.max(ack_floor);
    }

    /// Runs the final checks, after the stream has been drained up to sequence `last`.
    pub fn check(&self, last_stored_sequence: u64) {
        let missed: Vec<u64> = (1..=last_stored_sequence)
            .filter(|sequence| !self.delivered.contains_key(sequence))
            .collect();
        self.findings.check(missed.is_empty(), Violation::Lost, || {
            format!(
                "{} messages were never delivered, the first: {}",
                missed.len(),
                missed[0]
            )
        });
        for (sequence, body) in &self.stored {
            let delivered = self.delivered.get(sequence);
            let is_same = delivered.is_none_or(|delivered| delivered == body);
            self.findings.check(is_same, Violation::Lost, || {
                format!("{sequence} was {body}, and is delivered as {delivered:?}")
            });
        }
        // The floor may exceed `last`, because unacknowledged publishes may have been stored since.
        self.findings
            .check(self.ack_floor >= last_stored_sequence, Violation::Lost, || {
                format!(
                    "all was acknowledged up to {last_stored_sequence}, and the floor is {}",
                    self.ack_floor
                )
            });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(scenario: impl FnOnce(&mut AckHistory)) -> Vec<Violation> {
        let findings = Findings::default();
        scenario(&mut AckHistory::new(findings.clone()));
        findings.kinds()
    }

    #[test]
    fn an_in_flight_redelivery_is_allowed() {
        let found = violations(|acks| {
            let begun = acks.begin_pull();
            acks.record_publish(1, 7);
            acks.record_delivery(begun, 1, 1, 7);
            acks.record_ack_sent(1);
            acks.record_ack_confirmed(1);
            acks.record_delivery(begun, 1, 2, 7);
            acks.on_info(acks.begin_info(), 1, 1);
            acks.check(1);
        });
        assert_eq!(found, []);
    }

    #[test]
    fn a_delivery_after_a_confirmed_acknowledgement_is_found() {
        let found = violations(|acks| {
            acks.record_ack_confirmed(1);
            let begun = acks.begin_pull();
            acks.record_delivery(begun, 1, 2, 7);
        });
        assert_eq!(found, [Violation::Twice]);
    }

    #[test]
    fn a_decreasing_ack_floor_is_found() {
        let found = violations(|acks| {
            acks.record_ack_sent(1);
            acks.record_ack_sent(2);
            acks.on_info(0, 2, 9);
            let begun = acks.begin_info();
            acks.on_info(begun, 1, 9);
        });
        assert_eq!(found, [Violation::Backwards]);
    }

    #[test]
    fn an_ack_floor_above_an_unacknowledged_message_is_found() {
        let found = violations(|acks| {
            for sequence in 1..=3 {
                acks.record_delivery(0, sequence, 1, 7);
            }
            acks.record_ack_sent(1);
            acks.record_ack_sent(3);
            acks.on_info(0, 1, 3);
            acks.on_info(0, 3, 3);
        });
        assert_eq!(found, [Violation::Lost]);
    }

    #[test]
    fn conflicting_messages_at_one_sequence_are_found() {
        let found = violations(|acks| {
            acks.record_publish(1, 7);
            acks.record_publish(1, 8);
            acks.record_delivery(0, 1, 1, 9);
            acks.record_delivery(0, 1, 2, 8);
        });
        assert_eq!(found, [Violation::Twice, Violation::Diverged]);
        let found = violations(|acks| {
            acks.record_publish(1, 7);
            acks.record_delivery(0, 1, 1, 8);
            acks.record_ack_sent(1);
            acks.on_info(0, 1, 1);
            acks.check(1);
        });
        assert_eq!(found, [Violation::Lost]);
    }

    #[test]
    fn an_undelivered_message_is_found() {
        let found = violations(|acks| {
            acks.record_delivery(0, 1, 1, 7);
            acks.check(2);
        });
        assert_eq!(found, [Violation::Lost, Violation::Lost]);
    }
}
