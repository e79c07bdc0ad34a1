//! Telling the retained messages that a SUBSCRIBE brings from live ones. Both have the retain flag, but a filter brings one for each
//! topic, after SUBACK and before any later live one. With MQTT 5, a subscription identifier marks it. No I/O.

use std::collections::HashMap;

use super::ledger::{ABSENT, Change, Ledger, Local, MAX_TOPICS, Progress};
use crate::subscribe::SMALL_WINDOW;
use crate::topics::{Way, matches};
use crate::wire::digest;

/// What an incoming retained message is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Observed {
    Live,
    /// The peer's current value, which replaces the local one.
    Current,
    /// The peer's current value, which this broker has or has superseded.
    Redundant,
    /// It changes no local value, but may be a live message, so subscribers get it without the retain flag.
    Conflicting,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// Before SUBACK, most brokers send only live messages.
    #[default]
    Subscribing,
    Receiving,
    /// Only a broker that looks up retained messages in the background has more to send.
    Lingering,
}

#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub(super) topics: HashMap<String, Expected>,
    filters: Vec<String>,
    /// How many of them were in earlier packets than the last.
    earlier: usize,
    pub(super) phase: Phase,
    /// The peer still has a value that both brokers had.
    pub(super) has_match: bool,
    /// Live QoS 1 and 2 messages between the last SUBSCRIBE and its SUBACK.
    early: usize,
    /// They may have filled the peer's window, which queues further ones behind the SUBACK.
    is_congested: bool,
}

#[derive(Debug, Default)]
pub(super) struct Expected {
    pub(super) local: Local,
    /// The same remote topic is bridged in both directions.
    is_shared: bool,
    /// If the value has changed locally: what the peer had before.
    superseded: Option<u64>,
    /// The last value that the peer is known to have had. Local subscribers have had it too.
    at_peer: Option<u64>,
    wins_conflict: bool,
    copies: usize,
    is_seen: bool,
}

impl Expected {
    /// Only this broker has a value, and not because of a local change.
    pub(super) fn is_missing(&self) -> bool {
        !self.is_seen && self.local.digest != ABSENT && self.superseded.is_none()
    }
}

impl Snapshot {
    fn entry(&mut self, topic: &str) -> Option<&mut Expected> {
        if self.phase != Phase::Lingering && self.topics.len() < MAX_TOPICS {
            return Some(self.topics.entry(topic.to_owned()).or_default());
        }
        self.topics.get_mut(topic)
    }

    pub(super) fn passed(&mut self, way: Way, topic: &str, digest: u64) {
        if self.phase == Phase::Lingering {
            self.topics.remove(topic);
        } else if (way == Way::In || self.topics.contains_key(topic))
            && let Some(expected) = self.entry(topic)
        {
            (expected.superseded, expected.wins_conflict) =
                ((way == Way::Out).then_some(digest), way == Way::Out);
            if way == Way::In {
                (expected.local.digest, expected.is_seen) = (digest, true);
            }
        }
    }
}

impl Ledger {
    /// Adds a topic to the snapshot that is about to be requested.
    pub(super) fn expect(&mut self, topic: &str, mut local: Local, is_shared: bool) {
        let has_changed = is_shared && self.has_changed(topic, local);
        let change = self.changes.get(topic);
        if let Some(change) =
            change.filter(|change| change.way == Way::In && change.progress == Progress::Sent)
            && !change.may_be_ignored
        {
            local.digest = change.digest;
        }
        let confirmed = change
            .filter(|change| change.progress == Progress::Confirmed)
            .map(|change| change.digest);
        let before = confirmed.or_else(|| self.rows.get(topic).map(|row| row.digest));
        let expected = Expected {
            local,
            is_shared,
            superseded: has_changed.then(|| before.unwrap_or(ABSENT)),
            at_peer: change.and_then(Change::at_peer).or(before),
            // A value may be absent because it expired, so a deletion removes only what the bridge knows.
            wins_conflict: has_changed
                && (local.digest != ABSENT || change.is_some_and(|change| change.way == Way::Out)),
            ..Expected::default()
        };
        self.snapshot
            .get_or_insert_default()
            .topics
            .insert(topic.to_owned(), expected);
    }

    pub(crate) fn subscribing<'a>(&mut self, filters: impl IntoIterator<Item = &'a str>) {
        let snapshot = self.snapshot.get_or_insert_default();
        snapshot.earlier = snapshot.filters.len();
        snapshot.filters.extend(filters.into_iter().map(str::to_owned));
        (snapshot.phase, snapshot.early) = (Phase::Subscribing, 0);
    }

    /// Reviews an unmarked QoS 1 or 2 message. After a burst, an apparent copy may be a live message, and must not be dropped.
    pub(crate) fn review_unmarked(&mut self, observed: Observed) -> Observed {
        let Some(snapshot) = self
            .snapshot
            .as_mut()
            .filter(|snapshot| !snapshot.filters.is_empty())
        else {
            return observed;
        };
        snapshot.early += usize::from(observed == Observed::Live && snapshot.phase == Phase::Subscribing);
        snapshot.is_congested |= snapshot.early >= SMALL_WINDOW;
        match observed {
            Observed::Redundant if snapshot.is_congested => Observed::Conflicting,
            _ => observed,
        }
    }

    pub(crate) fn subscribed(&mut self) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.phase = Phase::Receiving;
        }
    }

    pub(crate) fn observe(
        &mut self,
        remote_topic: &str,
        topic: &str,
        payload: &[u8],
        is_marked: bool,
    ) -> Observed {
        self.peer_marks |= is_marked;
        let lacks_mark = self.peer_marks && !is_marked;
        let Some(snapshot) = self.snapshot.as_mut().filter(|_| !payload.is_empty()) else {
            return Observed::Live;
        };
        let is_match = |filter: &&String| matches(remote_topic, filter);
        let due = snapshot.filters.iter().filter(is_match).count();
        let phase = snapshot.phase;
        let acknowledged = match phase {
            Phase::Subscribing => snapshot
                .filters
                .iter()
                .take(snapshot.earlier)
                .filter(is_match)
                .count(),
            _ => due,
        };
        let Some(expected) = snapshot.entry(topic).filter(|expected| expected.copies < due) else {
            return Observed::Live;
        };
        let is_copy = is_marked || (!lacks_mark && expected.copies < acknowledged);
        let is_certain = is_marked || (is_copy && phase != Phase::Lingering);
        let digest = digest(payload);
        let (is_equal, is_shared) = (digest == expected.local.digest, expected.is_shared);
        let is_redundant =
            is_equal || expected.superseded == Some(digest) || (expected.wins_conflict && is_certain);
        let is_known =
            is_certain && (is_equal || [expected.superseded, expected.at_peer].contains(&Some(digest)));
        let is_repeated = is_equal && expected.superseded.is_none();
        expected.copies += usize::from(is_copy);
        expected.is_seen = true;
        snapshot.has_match |= is_equal;
        let is_recorded =
            !self.changes.contains_key(topic) && self.rows.get(topic).is_some_and(|row| row.is_visible);
        if is_equal && is_shared && !is_recorded && !self.is_in_transit(topic) {
            self.record(topic, Way::In, digest, Progress::Confirmed, false);
        }
        if is_redundant && !is_equal && is_shared && !self.refusals.contains_key(topic) {
            // The local value wins, so it must be sent. If it was, the peer's may be the later one.
            if self.is_in_transit(topic) {
                self.contested.insert(topic.to_owned());
            } else {
                self.repair(topic);
            }
        }
        match (is_redundant, is_known) {
            (true, true) => Observed::Redundant,
            (true, false) if is_repeated => Observed::Live,
            (true, false) => Observed::Conflicting,
            (false, _) if lacks_mark => Observed::Live,
            (false, _) => Observed::Current,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::retained::rows::Row;

    #[test]
    fn a_message_that_may_be_live_is_not_redundant() {
        for (is_subscribed, payload, expected) in [
            (true, "new", Observed::Conflicting),
            (false, "old", Observed::Conflicting),
            (true, "old", Observed::Redundant),
        ] {
            let mut ledger = Ledger::default();
            ledger.record("a", Way::In, digest(b"old"), Progress::Confirmed, true);
            ledger.expect(
                "a",
                Local {
                    digest: digest(b"ours"),
                    ..Local::default()
                },
                true,
            );
            ledger.subscribing(["#"]);
            if is_subscribed {
                ledger.subscribed();
            }
            assert_eq!(
                ledger.observe("a", "a", payload.as_bytes(), false),
                expected,
                "{payload}"
            );
        }
    }

    #[test]
    fn a_value_from_the_backlog_is_not_delivered_again() {
        let mut ledger = Ledger::default();
        ledger.record("a", Way::In, digest(b"theirs"), Progress::Sent, true);
        ledger.record("a", Way::Out, digest(b"ours"), Progress::Sent, true);
        ledger.expect(
            "a",
            Local {
                digest: digest(b"ours"),
                ..Local::default()
            },
            true,
        );
        ledger.subscribing(["#"]);
        ledger.subscribed();
        assert_eq!(ledger.observe("a", "a", b"theirs", false), Observed::Redundant);
    }

    #[test]
    fn the_side_that_changed_wins() {
        for (local, seq, remote, expected) in [
            ("old", 1, "old", Observed::Redundant),
            ("old", 1, "theirs", Observed::Current),
            ("ours", 2, "old", Observed::Redundant),
            ("ours", 2, "theirs", Observed::Conflicting),
            ("", 0, "old", Observed::Redundant),
            ("", 0, "theirs", Observed::Current),
        ] {
            let mut ledger = Ledger::default();
            ledger.rows.insert(
                "a".into(),
                Row {
                    digest: digest(b"old"),
                    seq: 1,
                    ..Row::default()
                },
            );
            ledger.expect(
                "a",
                Local {
                    digest: digest(local.as_bytes()),
                    seq,
                    is_from_peer: false,
                },
                true,
            );
            ledger.subscribing(["#"]);
            ledger.subscribed();
            assert_eq!(
                ledger.observe("a", "a", remote.as_bytes(), false),
                expected,
                "{local} {remote}"
            );
            assert_eq!(ledger.observe("a", "a", remote.as_bytes(), false), Observed::Live);
        }
    }
}
