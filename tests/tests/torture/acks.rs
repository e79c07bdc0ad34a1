//! Checker for the invariants of a consumer's acknowledgements.

use std::collections::{BTreeMap, BTreeSet};

use crate::world::{Findings, Wrong};

/// Logical timestamp that orders pulls and confirmations.
pub type Moment = u64;

/// History of one consumer, as observed by its clients.
#[derive(Default)]
pub struct Acks {
    now: Moment,
    /// Logical time at which the broker confirmed each sequence's acknowledgement.
    confirmed: BTreeMap<u64, Moment>,
    /// Body of each acknowledged publish, by stream sequence.
    stored: BTreeMap<u64, u64>,
    /// Body of the first delivery, by stream sequence.
    delivered: BTreeMap<u64, u64>,
    /// Sequences for which a client sent an acknowledgement, whether or not it arrived.
    acknowledged: BTreeSet<u64>,
    /// The highest ack floor that any client has observed.
    floor: u64,
    pub redelivered: u64,
    findings: Findings,
}

impl Acks {
    pub fn new(findings: Findings) -> Acks {
        Acks {
            findings,
            ..Acks::default()
        }
    }

    pub fn count(&self) -> u64 {
        self.confirmed.len() as u64
    }

    /// Returns the highest sequence acknowledged to a publisher.
    pub fn last(&self) -> Option<u64> {
        self.stored.keys().next_back().copied()
    }

    /// Records an acknowledged publish.
    pub fn store(&mut self, sequence: u64, body: u64) {
        let other = self.stored.insert(sequence, body);
        self.findings.check(other.is_none(), Wrong::Twice, || {
            format!("{sequence} is the sequence of {other:?} and of {body}")
        });
    }

    /// Records the start of a pull request, and returns its logical time.
    pub fn begin_pull(&mut self) -> Moment {
        self.now += 1;
        self.now
    }

    /// Records a delivery for the pull that started at `pull_started`. If the ack was confirmed after that time, the delivery
    /// may already have been in flight, so it is allowed.
    pub fn deliver(&mut self, begun: Moment, sequence: u64, deliveries: u64, body: u64) {
        if let Some(first) = self.delivered.get(&sequence) {
            self.redelivered += 1;
            self.findings.check(*first == body, Wrong::Diverged, || {
                format!("{sequence} is delivered as {first}, and then as {body}")
            });
        } else {
            self.delivered.insert(sequence, body);
        }
        let confirmed = self.confirmed.get(&sequence);
        let is_old = confirmed.is_some_and(|confirmed| *confirmed < begun);
        self.findings.check(!is_old, Wrong::Twice, || {
            format!(
                "{sequence} is delivered ({deliveries}. time) to who asked after its acknowledgement was confirmed"
            )
        });
    }

    /// Records an acknowledgement. Call this before sending it.
    pub fn acknowledge(&mut self, sequence: u64) {
        self.acknowledged.insert(sequence);
    }

    pub fn confirm(&mut self, sequence: u64) {
        self.now += 1;
        self.confirmed.entry(sequence).or_insert(self.now);
    }

    /// Returns the lowest ack floor that a consumer info request starting now may report.
    pub fn begin_look(&self) -> u64 {
        self.floor
    }

    pub fn look(&mut self, begun: u64, floor: u64, reach: u64) {
        self.findings.check(floor >= begun, Wrong::Backwards, || {
            format!("the floor was {begun}, and then {floor}")
        });
        self.findings.check(reach >= floor, Wrong::Backwards, || {
            format!("the floor {floor} is above {reach}")
        });
        let skipped = (self.floor + 1..=floor).find(|sequence| !self.acknowledged.contains(sequence));
        self.findings.check(skipped.is_none(), Wrong::Lost, || {
            format!("the floor {floor} is above {skipped:?}, which nobody acknowledged")
        });
        self.floor = self.floor.max(floor);
    }

    /// Runs the final checks, after the stream has been drained up to sequence `last`.
    pub fn check(&self, last: u64) {
        let missed: Vec<u64> = (1..=last)
            .filter(|sequence| !self.delivered.contains_key(sequence))
            .collect();
        self.findings.check(missed.is_empty(), Wrong::Lost, || {
            format!(
                "{} messages were never delivered, the first: {}",
                missed.len(),
                missed[0]
            )
        });
        for (sequence, body) in &self.stored {
            let delivered = self.delivered.get(sequence);
            let is_it = delivered.is_none_or(|delivered| delivered == body);
            self.findings.check(is_it, Wrong::Lost, || {
                format!("{sequence} was {body}, and is delivered as {delivered:?}")
            });
        }
        // The floor may exceed `last`, because unacknowledged publishes may have been stored since.
        self.findings.check(self.floor >= last, Wrong::Lost, || {
            format!(
                "all was acknowledged up to {last}, and the floor is {}",
                self.floor
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrongs(work: impl FnOnce(&mut Acks)) -> Vec<Wrong> {
        let findings = Findings::default();
        work(&mut Acks::new(findings.clone()));
        findings.kinds()
    }

    #[test]
    fn what_was_on_its_way_may_come() {
        let found = wrongs(|acks| {
            let begun = acks.begin_pull();
            acks.store(1, 7);
            acks.deliver(begun, 1, 1, 7);
            acks.acknowledge(1);
            acks.confirm(1);
            acks.deliver(begun, 1, 2, 7);
            acks.look(acks.begin_look(), 1, 1);
            acks.check(1);
        });
        assert_eq!(found, []);
    }

    #[test]
    fn a_delivery_after_a_confirmed_acknowledgement_is_found() {
        let found = wrongs(|acks| {
            acks.confirm(1);
            let begun = acks.begin_pull();
            acks.deliver(begun, 1, 2, 7);
        });
        assert_eq!(found, [Wrong::Twice]);
    }

    #[test]
    fn a_floor_that_goes_back_is_found() {
        let found = wrongs(|acks| {
            acks.acknowledge(1);
            acks.acknowledge(2);
            acks.look(0, 2, 9);
            let begun = acks.begin_look();
            acks.look(begun, 1, 9);
        });
        assert_eq!(found, [Wrong::Backwards]);
    }

    #[test]
    fn a_floor_above_what_nobody_acknowledged_is_found() {
        let found = wrongs(|acks| {
            for sequence in 1..=3 {
                acks.deliver(0, sequence, 1, 7);
            }
            acks.acknowledge(1);
            acks.acknowledge(3);
            acks.look(0, 1, 3);
            acks.look(0, 3, 3);
        });
        assert_eq!(found, [Wrong::Lost]);
    }

    #[test]
    fn another_message_in_its_place_is_found() {
        let found = wrongs(|acks| {
            acks.store(1, 7);
            acks.store(1, 8);
            acks.deliver(0, 1, 1, 9);
            acks.deliver(0, 1, 2, 8);
        });
        assert_eq!(found, [Wrong::Twice, Wrong::Diverged]);
        let found = wrongs(|acks| {
            acks.store(1, 7);
            acks.deliver(0, 1, 1, 8);
            acks.acknowledge(1);
            acks.look(0, 1, 1);
            acks.check(1);
        });
        assert_eq!(found, [Wrong::Lost]);
    }

    #[test]
    fn what_is_never_delivered_is_found() {
        let found = wrongs(|acks| {
            acks.deliver(0, 1, 1, 7);
            acks.check(2);
        });
        assert_eq!(found, [Wrong::Lost, Wrong::Lost]);
    }
}
