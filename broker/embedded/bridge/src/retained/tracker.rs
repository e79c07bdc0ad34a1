//! Tracks what the bridge knows about the peer's retained values, by local topic. No I/O.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::QoS;

use super::rows::SyncRecord;
use super::snapshot::RetainedSnapshot;
use crate::flow::suspects::RETEST_INTERVAL;
use crate::topics::FlowDirection;
use crate::wire::{Publish, digest};

/// Maximum number of tracked topics. Further topics are forwarded, but not reconciled.
pub(super) const MAX_TOPICS: usize = 1_000_000;
/// The digest of an empty payload, which is a deletion.
pub(super) const ABSENT_DIGEST: u64 = 0;
/// A digest that matches no payload, used when the receiver may have any of several values.
const AMBIGUOUS_DIGEST: u64 = u64::MAX;
/// The local broker stores a retained value before it routes the message. The bridge waits this long for that message before it
/// sends the value itself, to avoid a duplicate.
const ROUTING_DELAY: Duration = Duration::from_secs(1);
/// The routing delay at QoS 2, long enough to cover a failover between storing and routing.
const QOS_2_ROUTING_DELAY: Duration = Duration::from_secs(15);

/// A local retained value; the default if there is none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LocalRetained {
    pub(super) digest: u64,
    pub(super) seq: u64,
    pub(super) is_from_peer: bool,
    /// Whether its message is forwarded at QoS 2.
    pub(super) is_exactly_once: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// Sent on this connection.
    Sent,
    Confirmed,
    /// The receiver may have another value.
    Unknown,
}

/// The last retained value forwarded on a topic since the topic was last reconciled.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    pub(super) direction: FlowDirection,
    pub(super) digest: u64,
    pub(super) progress: Progress,
    /// The value came through a session's queue, so it is acknowledged, but a newer value may have overtaken it.
    was_queued: bool,
    /// A resent QoS 2 message, which its receiver does not apply a second time.
    pub(super) may_be_ignored: bool,
    /// The digest of the value that the peer was known to have before this change; see [`Change::digest_at_peer`].
    earlier_digest: Option<u64>,
    /// The sequence of the local value whose repair is deferred, and the start of the deferral.
    deferred: Option<(u64, Instant)>,
    round: u64,
}

impl Change {
    /// Returns the digest of the last value that the peer is known to have had since the topic was last reconciled.
    pub(super) fn digest_at_peer(&self) -> Option<u64> {
        (self.direction == FlowDirection::In || self.progress == Progress::Confirmed)
            .then_some(self.digest)
            .or(self.earlier_digest)
    }
}

/// The action that reconciling a topic requires: send the local value to the peer, or save or remove the topic's sync record.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Push,
    Save,
    Remove(u64),
}

#[derive(Debug, Default)]
pub(crate) struct RetainedTracker {
    pub(crate) rows: HashMap<String, SyncRecord>,
    pub(crate) is_loaded: bool,
    /// The peer has lost its session since the last comparison, and perhaps its retained values too.
    pub(crate) is_peer_reset: bool,
    /// The peer has been seen to put the subscription identifier on retained messages.
    pub(crate) peer_sends_subscription_ids: bool,
    /// The snapshot connection is disabled, so a stored value is assumed to exist without proof.
    pub(super) assumes_stored: bool,
    /// Number of unchanged values that were forwarded because they may have been live messages.
    pub(super) repeated_count: usize,
    pub(super) changes: HashMap<String, Change>,
    /// Topics whose rows must be stored before their first values are sent, or a crash could hide that the peer has them.
    pub(super) new_topics: Vec<String>,
    /// Topics forwarded in both directions at about the same time, so the brokers may have swapped values. True if the outbound
    /// one was a deletion.
    pub(super) crossed_topics: HashMap<String, bool>,
    /// Values that the peer refused. They are not repaired for a while, since each attempt may cost the connection.
    pub(super) refusals: HashMap<String, (u64, Instant)>,
    pub(super) snapshot: Option<RetainedSnapshot>,
    /// Digests, by topic, of bidirectional retained values that an interrupted SUBSCRIBE may have left in the peer's queue.
    pub(super) stale_copies: HashMap<String, u64>,
    round: u64,
}

impl RetainedTracker {
    pub(crate) fn has_new_topics(&self) -> bool {
        !self.new_topics.is_empty()
    }

    pub(super) fn record(
        &mut self,
        topic: &str,
        direction: FlowDirection,
        digest: u64,
        progress: Progress,
        was_queued: bool,
    ) {
        let change = Change {
            direction,
            digest,
            progress,
            was_queued,
            may_be_ignored: false,
            earlier_digest: None,
            deferred: None,
            round: self.round,
        };
        if let Some(known) = self.changes.get_mut(topic) {
            *known = Change {
                earlier_digest: known.digest_at_peer(),
                deferred: known.deferred.filter(|_| progress == Progress::Unknown),
                ..change
            };
        } else if self.changes.len() < MAX_TOPICS {
            self.changes.insert(topic.to_owned(), change);
        }
    }

    /// Records that a retained message is being forwarded.
    pub(crate) fn record_forwarded(&mut self, direction: FlowDirection, topic: &str, message: &Publish) {
        let digest = digest(&message.payload);
        if let Some(change) = self.changes.get(topic)
            && change.direction != direction
            && change.progress == Progress::Sent
        {
            let outbound = if direction == FlowDirection::Out {
                digest
            } else {
                change.digest
            };
            self.crossed_topics
                .insert(topic.to_owned(), outbound == ABSENT_DIGEST);
        }
        let is_resent = message.dup && message.qos == QoS::ExactlyOnce;
        // An older QoS 1 value that was resent ahead of this one is applied again, so the peer may end up with either.
        let is_ambiguous = is_resent
            && direction == FlowDirection::Out
            && self.changes.get(topic).is_some_and(|change| {
                change.direction == direction && change.progress == Progress::Sent && !change.may_be_ignored
            });
        self.record(
            topic,
            direction,
            digest,
            Progress::Sent,
            message.qos != QoS::AtMostOnce,
        );
        if is_resent && let Some(change) = self.changes.get_mut(topic) {
            if is_ambiguous {
                change.digest = AMBIGUOUS_DIGEST;
            } else {
                change.may_be_ignored = true;
            }
        }
        if direction == FlowDirection::Out
            && digest != ABSENT_DIGEST
            && self.rows.len() < MAX_TOPICS
            && !self.rows.contains_key(topic)
        {
            self.rows.insert(topic.to_owned(), SyncRecord::default());
            self.new_topics.push(topic.to_owned());
        }
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.record_forwarded(direction, topic, digest);
        }
    }

    /// Records that a retained message was undeliverable.
    pub(crate) fn record_refused(&mut self, direction: FlowDirection, topic: &str, payload: &[u8]) {
        match self.changes.get_mut(topic) {
            // The value's local absence must not look like a local deletion.
            Some(change) if direction == FlowDirection::In && change.direction == direction => {
                change.progress = Progress::Unknown
            }
            Some(_) if direction == FlowDirection::Out && self.refusals.len() < MAX_TOPICS => {
                self.refusals
                    .insert(topic.to_owned(), (digest(payload), Instant::now()));
            }
            _ => {}
        }
    }

    /// Marks a topic so that the next reconciliation sends its local retained value to the peer.
    pub(crate) fn schedule_resend(&mut self, topic: &str) {
        self.record(topic, FlowDirection::Out, ABSENT_DIGEST, Progress::Unknown, false);
    }

    pub(super) fn is_in_transit(&self, topic: &str) -> bool {
        self.changes
            .get(topic)
            .is_some_and(|change| change.progress == Progress::Sent)
    }

    /// Records that the connection ended with these messages unacknowledged.
    pub(crate) fn on_disconnect<'a>(&mut self, unfinished: impl Iterator<Item = &'a Publish>) {
        let unfinished: HashSet<_> = unfinished
            .filter(|message| message.retain)
            .map(|message| digest(&message.payload))
            .collect();
        for change in self
            .changes
            .values_mut()
            .filter(|change| change.progress == Progress::Sent)
        {
            let is_acknowledged = change.was_queued && !unfinished.contains(&change.digest);
            change.progress = if is_acknowledged {
                Progress::Confirmed
            } else {
                Progress::Unknown
            };
        }
        if let Some(snapshot) = self.snapshot.take().filter(RetainedSnapshot::is_requested) {
            self.stale_copies = snapshot.into_shared_values();
        }
    }

    /// Whether a local client has changed the value since the peer last had it.
    pub(super) fn has_changed(&self, topic: &str, local: LocalRetained) -> bool {
        match self.changes.get(topic) {
            Some(change) if change.progress == Progress::Confirmed => {
                !local.is_from_peer && change.digest != local.digest
            }
            Some(change) => change.direction == FlowDirection::Out,
            None => {
                !local.is_from_peer
                    && self
                        .rows
                        .get(topic)
                        .is_some_and(|row| row.seq == 0 || row.seq != local.seq)
            }
        }
    }

    /// Starts a reconciliation round, and returns the topics changed so far.
    pub(super) fn begin_round(&mut self) -> Vec<String> {
        self.round += 1;
        self.changes.keys().cloned().collect()
    }

    pub(super) fn is_quiet(&self, topic: &str) -> bool {
        self.changes
            .get(topic)
            .is_some_and(|change| change.round < self.round)
    }

    /// Keeps a change for the next round while the local value's own message may still come. Returns whether it did.
    fn defer(&mut self, topic: &str, mut change: Change, local: LocalRetained, now: Instant) -> bool {
        let has_changed = self.rows.get(topic).is_some_and(|row| row.seq != local.seq);
        let delay = match change.progress {
            _ if local.is_from_peer => return false,
            _ if local.is_exactly_once && has_changed => QOS_2_ROUTING_DELAY,
            Progress::Unknown => return false,
            _ => ROUTING_DELAY,
        };
        change.deferred.take_if(|(seq, _)| *seq != local.seq);
        let is_deferred = now < change.deferred.get_or_insert((local.seq, now)).1 + delay;
        if is_deferred {
            self.changes.insert(topic.to_owned(), change);
        }
        is_deferred
    }

    /// Compares a quiet topic's last change, which has arrived by now, with the local value.
    pub(super) fn reconcile(&mut self, topic: &str, local: LocalRetained, now: Instant) -> Option<Action> {
        let change = self.is_quiet(topic).then(|| self.changes.remove(topic))??;
        if self
            .refusals
            .get(topic)
            .is_some_and(|(digest, at)| *digest == local.digest && at.elapsed() < RETEST_INTERVAL)
            && change.direction == FlowDirection::Out
        {
            return None;
        }
        self.refusals.remove(topic);
        let is_equal = change.digest == local.digest;
        let (digest, seq) = match change.direction {
            FlowDirection::Out
                if change.progress == Progress::Unknown || (change.was_queued && !is_equal) =>
            {
                return (!self.defer(topic, change, local, now)).then_some(Action::Push);
            }
            // A live message can be forwarded before its value is stored locally. Sequence 0 makes the next connection compare
            // the values again.
            FlowDirection::Out if !is_equal => (change.digest, 0),
            _ if local.digest == ABSENT_DIGEST => {
                return self.rows.remove(topic).map(|row| Action::Remove(row.version));
            }
            _ => (local.digest, local.seq),
        };
        if self.rows.len() >= MAX_TOPICS && !self.rows.contains_key(topic) {
            return None;
        }
        let row = self.rows.entry(topic.to_owned()).or_default();
        (row.digest, row.seq) = (digest, seq);
        row.is_visible |= change.direction == FlowDirection::In;
        Some(Action::Save)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::retained::{Arrival, RetainedKind};

    fn local(payload: &str) -> LocalRetained {
        LocalRetained {
            digest: digest(payload.as_bytes()),
            ..LocalRetained::default()
        }
    }

    fn reconcile(tracker: &mut RetainedTracker, topic: &str, local: LocalRetained) -> Option<Action> {
        let now = Instant::now();
        tracker
            .reconcile(topic, local, now)
            .or_else(|| tracker.reconcile(topic, local, now + ROUTING_DELAY))
    }

    #[test]
    fn a_repair_waits_for_the_message_of_a_stored_value() {
        for (is_routed, expected) in [(true, Action::Save), (false, Action::Push)] {
            let mut tracker = RetainedTracker::default();
            let start = Instant::now();
            let message = |payload| Publish::new("a", QoS::ExactlyOnce, payload, None);
            let stored = LocalRetained {
                seq: 2,
                is_exactly_once: true,
                ..local("new")
            };
            tracker.record_forwarded(FlowDirection::Out, "a", &message("old"));
            for now in [start, start + ROUTING_DELAY] {
                tracker.begin_round();
                assert_eq!(tracker.reconcile("a", stored, now), None);
                // A reconnect neither ends nor restarts the wait.
                tracker.schedule_resend("a");
            }
            if is_routed {
                tracker.record_forwarded(FlowDirection::Out, "a", &message("new"));
            }
            tracker.begin_round();
            assert_eq!(
                tracker.reconcile("a", stored, start + QOS_2_ROUTING_DELAY),
                Some(expected)
            );
        }
    }

    #[test]
    fn a_resent_qos_2_value_is_not_assumed_to_be_applied() {
        let mut tracker = RetainedTracker::default();
        for (qos, payload) in [(QoS::AtLeastOnce, "old"), (QoS::ExactlyOnce, "new")] {
            let mut message = Publish::new("a", qos, payload, None);
            message.dup = true;
            tracker.record_forwarded(FlowDirection::In, "in", &message);
            tracker.record_forwarded(FlowDirection::Out, "out", &message);
        }
        tracker.expect_topic("in", local("old"), false);
        tracker.on_subscribe_sent(["#"], true, 1);
        tracker.on_suback();
        assert_eq!(
            tracker.observe("in", "in", b"new", Arrival::default()),
            RetainedKind::Current
        );
        tracker.begin_round();
        assert_eq!(reconcile(&mut tracker, "out", local("new")), Some(Action::Push));
    }

    #[test]
    fn a_value_that_crossed_a_deletion_is_repaired() {
        let mut tracker = RetainedTracker::default();
        for (direction, payload) in [(FlowDirection::In, ""), (FlowDirection::Out, "ours")] {
            tracker.record_forwarded(direction, "a", &Publish::new("a", QoS::AtMostOnce, payload, None));
        }
        tracker.begin_round();
        assert_eq!(reconcile(&mut tracker, "a", local("")), Some(Action::Save));
        tracker.expect_topic("a", local(""), true);
        tracker.on_subscribe_sent(["a"], true, 1);
        tracker.on_suback();
        assert_eq!(
            tracker.observe("a", "a", b"ours", Arrival::default()),
            RetainedKind::Redundant
        );
        tracker.begin_round();
        assert_eq!(reconcile(&mut tracker, "a", local("")), Some(Action::Push));
    }

    #[test]
    fn only_a_value_that_the_peer_may_lack_is_pushed() {
        let local = LocalRetained {
            digest: digest(b"new"),
            seq: 2,
            ..LocalRetained::default()
        };
        for (direction, qos, payload, is_interrupted, expected) in [
            (FlowDirection::Out, QoS::AtLeastOnce, "old", false, Action::Push),
            (FlowDirection::Out, QoS::AtLeastOnce, "new", true, Action::Save),
            (FlowDirection::Out, QoS::AtMostOnce, "new", true, Action::Push),
            (FlowDirection::Out, QoS::AtMostOnce, "newer", false, Action::Save),
            (
                FlowDirection::In,
                QoS::AtLeastOnce,
                "refused",
                false,
                Action::Save,
            ),
        ] {
            let mut tracker = RetainedTracker::default();
            tracker.record_forwarded(direction, "a", &Publish::new("a", qos, payload, None));
            assert_eq!(reconcile(&mut tracker, "a", local), None);
            if is_interrupted {
                tracker.on_disconnect(std::iter::empty());
            }
            tracker.begin_round();
            assert_eq!(
                reconcile(&mut tracker, "a", local),
                Some(expected),
                "{direction:?} {qos:?} {payload}"
            );
        }
    }
}
