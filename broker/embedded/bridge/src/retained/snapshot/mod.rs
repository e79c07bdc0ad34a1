//! Distinguishes the retained messages that a SUBSCRIBE returns from live ones. Both have the retain flag, but a filter returns
//! one per topic, after SUBACK and before any later live message. With MQTT 5, a subscription identifier marks them. No I/O.
//!
//! A live message can repeat the stored value. A QoS 1 or 2 message is therefore dropped as the stored copy only if the peer is
//! known to have a value to send, and no live message can be queued ahead of it.

use std::collections::HashMap;

use super::tracker::{ABSENT_DIGEST, Change, LocalRetained, MAX_TOPICS, Progress, RetainedTracker};
use crate::topics::{FlowDirection, matches};
use crate::wire::digest;

/// The classification of an incoming retained message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetainedKind {
    Live,
    /// The peer's stored retained value, which replaces the local one.
    Current,
    /// The peer's stored retained value, which this broker already has or has superseded, so it is dropped.
    Redundant,
    /// The message changes no local value, but may be live, so subscribers get it without the retain flag.
    Conflicting,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// Before SUBACK, most brokers send only live messages.
    #[default]
    Subscribing,
    Receiving,
    /// Waiting for late retained messages, which only a broker that looks them up in the background sends.
    Lingering,
}

/// Packet-level evidence about a retained message on the session.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Arrival {
    /// The packet has the snapshot's subscription identifier.
    pub(crate) has_snapshot_id: bool,
    /// The packet may be a live QoS 1 or 2 message.
    pub(crate) may_be_live: bool,
}

#[derive(Debug)]
struct RetainedRequest {
    filter: String,
    /// The peer's in-flight window was not full at the SUBSCRIBE, so no live message was queued ahead of the retained ones.
    had_capacity: bool,
}

#[derive(Debug, Default)]
pub(super) struct RetainedSnapshot {
    pub(super) topics: HashMap<String, TopicComparison>,
    requests: Vec<RetainedRequest>,
    /// Number of `requests` that were sent before the last SUBSCRIBE packet.
    earlier_requests: usize,
    pub(super) phase: Phase,
    /// At least one of the peer's retained values equals the local one, so the peer has not lost its retained state.
    pub(super) has_match: bool,
    /// The number of the PINGREQ sent directly after the last SUBSCRIBE.
    ping: u64,
    /// No earlier subscription existed, so a topic's first message counts as its stored value.
    pub(super) is_new_session: bool,
}

#[derive(Debug, Default)]
pub(super) struct TopicComparison {
    pub(super) local: LocalRetained,
    /// The same remote topic is bridged in both directions.
    is_bidirectional: bool,
    /// If the value has changed locally, the digest of the peer's previous value.
    superseded: Option<u64>,
    /// The last value that the peer is known to have had. It need not be delivered to local subscribers again.
    at_peer: Option<u64>,
    wins_conflict: bool,
    copies: usize,
    is_seen: bool,
    /// The peer is known to have some value.
    pub(super) is_stored: bool,
}

impl TopicComparison {
    /// Whether the peer has not returned a retained value that this broker has, although no local change explains that.
    pub(super) fn is_missing(&self) -> bool {
        !self.is_seen && self.local.digest != ABSENT_DIGEST && self.superseded.is_none()
    }

    /// Whether the local retained value is kept when the peer sends one with this `digest`. `is_copy` means that the peer sent
    /// its stored value rather than a live message.
    fn local_value_wins(&self, digest: u64, is_copy: bool) -> bool {
        digest == self.local.digest || self.superseded == Some(digest) || (self.wins_conflict && is_copy)
    }
}

impl RetainedSnapshot {
    pub(super) fn is_requested(&self) -> bool {
        !self.requests.is_empty()
    }

    /// The number of topics that the peer has sent.
    pub(super) fn seen_count(&self) -> usize {
        self.topics.values().filter(|expected| expected.is_seen).count()
    }

    /// The last values that the peer is known to have had on two-way topics.
    pub(super) fn into_shared_values(self) -> HashMap<String, u64> {
        let shared = self
            .topics
            .into_iter()
            .filter(|(_, expected)| expected.is_bidirectional);
        shared
            .map(|(topic, expected)| (topic, expected.superseded.unwrap_or(expected.local.digest)))
            .collect()
    }

    fn entry(&mut self, topic: &str) -> Option<&mut TopicComparison> {
        if self.topics.len() < MAX_TOPICS {
            return Some(self.topics.entry(topic.to_owned()).or_default());
        }
        self.topics.get_mut(topic)
    }

    pub(super) fn record_forwarded(&mut self, direction: FlowDirection, topic: &str, digest: u64) {
        let phase = self.phase;
        let Some(expected) = self.entry(topic) else { return };
        (expected.superseded, expected.wins_conflict) = (
            (direction == FlowDirection::Out).then_some(digest),
            direction == FlowDirection::Out,
        );
        if direction == FlowDirection::In {
            (expected.local.digest, expected.is_seen, expected.is_stored) =
                (digest, true, digest != ABSENT_DIGEST);
        }
        if phase == Phase::Lingering {
            expected.copies = usize::MAX;
        }
    }
}

impl RetainedTracker {
    /// Records a topic's local retained value, for comparison with the one that the peer is about to be asked for.
    pub(super) fn expect_topic(
        &mut self,
        topic: &str,
        mut local: LocalRetained,
        is_shared: bool,
    ) -> &mut TopicComparison {
        let has_changed = is_shared && self.has_changed(topic, local);
        let change = self.changes.get(topic);
        if let Some(change) =
            change.filter(|change| change.direction == FlowDirection::In && change.progress == Progress::Sent)
            && !change.may_be_ignored
        {
            local.digest = change.digest;
        }
        let confirmed = change
            .filter(|change| change.progress == Progress::Confirmed)
            .map(|change| change.digest);
        let before = confirmed.or_else(|| self.rows.get(topic).map(|row| row.digest));
        let expected = TopicComparison {
            local,
            is_bidirectional: is_shared,
            superseded: has_changed.then(|| before.unwrap_or(ABSENT_DIGEST)),
            at_peer: change.and_then(Change::digest_at_peer).or(before),
            // The local value may be absent only because it expired, so an absence wins a conflict only if the bridge recorded
            // an outbound change.
            wins_conflict: has_changed
                && (local.digest != ABSENT_DIGEST
                    || change.is_some_and(|change| change.direction == FlowDirection::Out)),
            ..TopicComparison::default()
        };
        self.snapshot
            .get_or_insert_default()
            .topics
            .entry(topic.to_owned())
            .insert_entry(expected)
            .into_mut()
    }

    /// Records that a SUBSCRIBE was written, followed by `ping`. `is_idle`: all of the peer's earlier messages had been
    /// acknowledged.
    pub(crate) fn on_subscribe_sent<'a>(
        &mut self,
        filters: impl IntoIterator<Item = &'a str>,
        is_idle: bool,
        ping: u64,
    ) {
        let snapshot = self.snapshot.get_or_insert_default();
        snapshot.earlier_requests = snapshot.requests.len();
        snapshot
            .requests
            .extend(filters.into_iter().map(|filter| RetainedRequest {
                filter: filter.to_owned(),
                had_capacity: is_idle,
            }));
        (snapshot.phase, snapshot.ping) = (Phase::Subscribing, ping);
    }

    /// Updates which topics the peer is known to have a retained value for, from the outbound values and deletions written ahead
    /// of the SUBSCRIBE.
    pub(crate) fn apply_outbound(&mut self) {
        for (topic, expected) in self.snapshot.iter_mut().flat_map(|snapshot| &mut snapshot.topics) {
            if let Some(change) = self.changes.get(topic)
                && change.direction == FlowDirection::Out
                && change.progress == Progress::Sent
            {
                expected.is_stored = change.digest != ABSENT_DIGEST;
            }
        }
    }

    /// Records the arrival of a QoS 1 or 2 message. Before SUBACK, it may have filled the peer's window, whose size is unknown.
    /// Between SUBACK and PINGRESP, it proves that the window was not full, because no acknowledgement was written between the
    /// two requests.
    pub(crate) fn note_inflight(&mut self, pongs: u64) {
        if let Some(snapshot) = &mut self.snapshot
            && (snapshot.phase == Phase::Subscribing || pongs < snapshot.ping)
        {
            for request in snapshot.requests.iter_mut().skip(snapshot.earlier_requests) {
                request.had_capacity = snapshot.phase != Phase::Subscribing;
            }
        }
    }

    /// Ends the snapshot requests: all further messages on the session are live.
    pub(super) fn end_requests(&mut self) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.requests.clear();
        }
    }

    pub(crate) fn on_suback(&mut self) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.phase = Phase::Receiving;
        }
    }

    /// Returns a topic's comparison state, or `None` if a retained value has already arrived for it; the session then delivers
    /// every later one.
    fn unseen_topic(&mut self, topic: &str) -> Option<&mut TopicComparison> {
        self.snapshot
            .as_mut()?
            .entry(topic)
            .filter(|expected| !expected.is_seen)
    }

    /// Notes a value from the snapshot connection. Returns whether it differs, and must be kept for [`Self::observe_stored`].
    pub(super) fn note_stored(&mut self, topic: &str, payload: &[u8]) -> bool {
        let Some(expected) = self.unseen_topic(topic) else {
            return false;
        };
        let digest = digest(payload);
        let differs = digest != expected.local.digest;
        if !differs {
            self.record_seen(topic, digest, true);
        }
        differs
    }

    /// Records that the peer's value came from this bridge. If a local client has since written another value, the peer lost
    /// that one in a crash.
    pub(crate) fn note_own(&mut self, topic: &str) {
        if let Some(expected) = self.unseen_topic(topic) {
            expected.wins_conflict |= expected.is_bidirectional
                && !expected.local.is_from_peer
                && expected.local.digest != ABSENT_DIGEST;
        }
    }

    /// Classifies a value from the snapshot connection, once the session has caught up with it.
    pub(crate) fn observe_stored(&mut self, topic: &str, payload: &[u8]) -> RetainedKind {
        let Some(expected) = self.unseen_topic(topic) else {
            return RetainedKind::Redundant;
        };
        let digest = digest(payload);
        let is_redundant = expected.local_value_wins(digest, true);
        expected.at_peer = Some(digest);
        self.record_seen(topic, digest, is_redundant);
        if is_redundant {
            RetainedKind::Redundant
        } else {
            RetainedKind::Current
        }
    }

    /// Classifies a retained message from the session.
    pub(crate) fn observe(
        &mut self,
        remote_topic: &str,
        topic: &str,
        payload: &[u8],
        arrival: Arrival,
    ) -> RetainedKind {
        let Arrival {
            has_snapshot_id: is_marked,
            may_be_live: needs_proof,
        } = arrival;
        self.peer_sends_subscription_ids |= is_marked;
        let lacks_mark = self.peer_sends_subscription_ids && !is_marked;
        if let Some(stale) = self.stale_copies.get(topic) {
            if *stale == digest(payload) && !payload.is_empty() && needs_proof && !lacks_mark {
                self.repeated_count += 1;
                // The message must not undo a local change. If it is the newer value, the comparison that follows applies it.
                return RetainedKind::Conflicting;
            }
            self.stale_copies.remove(topic);
        }
        let Some(snapshot) = self.snapshot.as_mut().filter(|_| !payload.is_empty()) else {
            return RetainedKind::Live;
        };
        let phase = snapshot.phase;
        let is_new_session = snapshot.is_new_session;
        if phase == Phase::Lingering && !snapshot.topics.contains_key(topic) {
            return RetainedKind::Live;
        }
        let mut due = 0;
        let mut acknowledged = 0;
        let mut had_capacity = true;
        for (index, request) in snapshot.requests.iter().enumerate() {
            if matches(remote_topic, &request.filter) {
                due += 1;
                acknowledged += usize::from(phase != Phase::Subscribing || index < snapshot.earlier_requests);
                had_capacity &= request.had_capacity;
            }
        }
        let Some(expected) = snapshot.entry(topic).filter(|expected| expected.copies < due) else {
            return RetainedKind::Live;
        };
        let is_copy = is_marked || (!lacks_mark && expected.copies < acknowledged);
        let is_certain = is_marked || (is_copy && phase != Phase::Lingering);
        let may_drop = !needs_proof
            || (is_new_session && !expected.is_seen)
            || ((expected.is_stored || self.assumes_stored) && (is_marked || had_capacity));
        let digest = digest(payload);
        let is_equal = digest == expected.local.digest;
        let is_redundant = expected.local_value_wins(digest, is_certain);
        let is_known =
            is_certain && (is_equal || [expected.superseded, expected.at_peer].contains(&Some(digest)));
        let is_repeated = is_equal && expected.superseded.is_none();
        expected.copies += usize::from(is_copy);
        self.repeated_count += usize::from(is_known && !may_drop);
        self.record_seen(topic, digest, is_redundant);
        match (is_redundant, is_known && may_drop) {
            (true, true) => RetainedKind::Redundant,
            (true, false) if is_repeated => RetainedKind::Live,
            (true, false) => RetainedKind::Conflicting,
            (false, _) if lacks_mark => RetainedKind::Live,
            (false, _) => RetainedKind::Current,
        }
    }

    /// Records that the peer has the retained value with this `digest`. If `is_redundant`, the local value is kept.
    fn record_seen(&mut self, topic: &str, digest: u64, is_redundant: bool) {
        let Some(snapshot) = &mut self.snapshot else {
            return;
        };
        let Some(expected) = snapshot.topics.get_mut(topic) else {
            return;
        };
        let is_equal = digest == expected.local.digest;
        let is_shared = expected.is_bidirectional;
        (expected.is_seen, expected.is_stored) = (true, true);
        snapshot.has_match |= is_equal;
        let is_recorded =
            !self.changes.contains_key(topic) && self.rows.get(topic).is_some_and(|row| row.is_visible);
        if is_equal && is_shared && !is_recorded && !self.is_in_transit(topic) {
            self.record(topic, FlowDirection::In, digest, Progress::Confirmed, false);
        }
        if is_redundant && !is_equal && is_shared && !self.refusals.contains_key(topic) {
            // The local value wins, so it must be sent. If it already was, the peer's value may be the later one.
            if self.is_in_transit(topic) {
                self.crossed_topics.entry(topic.to_owned()).or_default();
            } else {
                self.schedule_resend(topic);
            }
        }
    }
}

#[cfg(test)]
mod tests;
