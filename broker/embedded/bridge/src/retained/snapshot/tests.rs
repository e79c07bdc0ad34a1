use rumqttc::v5::mqttbytes::QoS;

use super::*;
use crate::retained::rows::Row;
use crate::wire::Publish;

#[test]
fn a_message_that_may_be_live_is_not_redundant() {
    for (is_subscribed, payload, expected) in [
        (true, "new", Observed::Conflicting),
        (false, "old", Observed::Conflicting),
        (true, "old", Observed::Redundant),
    ] {
        let mut tracker = RetainedTracker::default();
        tracker.record("a", FlowDirection::In, digest(b"old"), Progress::Confirmed, true);
        tracker.expect(
            "a",
            Local {
                digest: digest(b"ours"),
                ..Local::default()
            },
            true,
        );
        tracker.subscribing(["#"], true, 1);
        if is_subscribed {
            tracker.subscribed();
        }
        assert_eq!(
            tracker.observe("a", "a", payload.as_bytes(), Arrival::default()),
            expected,
            "{payload}"
        );
    }
}

#[test]
fn a_value_from_the_backlog_is_not_delivered_again() {
    let mut tracker = RetainedTracker::default();
    tracker.record("a", FlowDirection::In, digest(b"theirs"), Progress::Sent, true);
    tracker.record("a", FlowDirection::Out, digest(b"ours"), Progress::Sent, true);
    tracker.expect(
        "a",
        Local {
            digest: digest(b"ours"),
            ..Local::default()
        },
        true,
    );
    tracker.subscribing(["#"], true, 1);
    tracker.subscribed();
    assert_eq!(
        tracker.observe("a", "a", b"theirs", Arrival::default()),
        Observed::Redundant
    );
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
        let mut tracker = RetainedTracker::default();
        tracker.rows.insert(
            "a".into(),
            Row {
                digest: digest(b"old"),
                seq: 1,
                ..Row::default()
            },
        );
        tracker.expect(
            "a",
            Local {
                digest: digest(local.as_bytes()),
                seq,
                ..Local::default()
            },
            true,
        );
        tracker.subscribing(["#"], true, 1);
        tracker.subscribed();
        assert_eq!(
            tracker.observe("a", "a", remote.as_bytes(), Arrival::default()),
            expected,
            "{local} {remote}"
        );
        assert_eq!(
            tracker.observe("a", "a", remote.as_bytes(), Arrival::default()),
            Observed::Live
        );
    }
}

fn expecting(payload: &str) -> RetainedTracker {
    let mut tracker = RetainedTracker::default();
    tracker.expect(
        "a",
        Local {
            digest: digest(payload.as_bytes()),
            ..Local::default()
        },
        false,
    );
    tracker
}

#[test]
fn a_live_change_supersedes_the_snapshot_connection() {
    for (live, expected) in [
        (None, Observed::Current),
        (Some("new"), Observed::Redundant),
        (Some(""), Observed::Redundant),
    ] {
        let mut tracker = expecting("old");
        assert!(tracker.note_stored("a", b"new"));
        if let Some(payload) = live {
            tracker.record_forwarded(
                FlowDirection::In,
                "a",
                &Publish::new("a", QoS::AtLeastOnce, payload, None),
            );
        }
        assert_eq!(tracker.observe_stored("a", b"new"), expected, "{live:?}");
    }
}

#[test]
fn a_new_outbound_value_does_not_return_through_the_snapshot_connection() {
    let mut tracker = expecting("old");
    tracker.record_forwarded(
        FlowDirection::Out,
        "b",
        &Publish::new("b", QoS::AtLeastOnce, "second", None),
    );
    assert_eq!(tracker.observe_stored("b", b"first"), Observed::Redundant);
}

/// Simulates an MQTT 3.1.1 peer with a FIFO queue, which handles SUBSCRIBE after `before` live messages. Returns what local
/// subscribers receive.
fn delivered(stored: &'static str, live: &[&'static str], before: usize, window: usize) -> Vec<&'static str> {
    let (mut tracker, mut queue) = (expecting("x"), live.to_vec());
    if !stored.is_empty() {
        tracker.note_stored("a", stored.as_bytes());
    }
    let copy = live[..before].last().unwrap_or(&stored);
    if !copy.is_empty() {
        queue.insert(before, copy);
    }
    tracker.subscribing(["#"], true, 1);
    let mut delivered = Vec::new();
    for (index, payload) in queue.into_iter().enumerate() {
        if index == before.min(window) {
            tracker.subscribed();
        }
        tracker.note_inflight(u64::from(index >= window));
        let arrival = Arrival {
            is_marked: false,
            needs_proof: true,
        };
        if tracker.observe("a", "a", payload.as_bytes(), arrival) != Observed::Redundant {
            tracker.record_forwarded(
                FlowDirection::In,
                "a",
                &Publish::new("a", QoS::ExactlyOnce, payload, None),
            );
            delivered.push(payload);
        }
    }
    delivered
}

#[test]
fn no_interleaving_loses_a_live_message() {
    for number in 0..3_usize.pow(5) {
        let live = [1, 3, 9, 27, 81].map(|digit| ["x", "y", ""][number / digit % 3]);
        for (before, window) in (0..=5).flat_map(|before| (1..=6).map(move |window| (before, window))) {
            for stored in ["x", ""] {
                let mut got = delivered(stored, &live, before, window);
                // The stored retained copy may be delivered as an extra message only if the peer's window was full at the
                // SUBSCRIBE.
                if before >= window && got.len() > live.len() {
                    got.remove(before);
                }
                assert_eq!(got, live, "{stored:?} stored, {before} before, window {window}");
            }
        }
    }
}
