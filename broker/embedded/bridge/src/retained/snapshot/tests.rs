use rumqttc::v5::mqttbytes::QoS;

use super::*;
use crate::retained::rows::SyncRecord;
use crate::wire::Publish;

#[test]
fn a_message_that_may_be_live_is_not_redundant() {
    for (is_subscribed, payload, expected) in [
        (true, "new", RetainedKind::Conflicting),
        (false, "old", RetainedKind::Conflicting),
        (true, "old", RetainedKind::Redundant),
    ] {
        let mut tracker = RetainedTracker::default();
        tracker.record("a", FlowDirection::In, digest(b"old"), Progress::Confirmed, true);
        tracker.expect_topic(
            "a",
            LocalRetained {
                digest: digest(b"ours"),
                ..LocalRetained::default()
            },
            true,
        );
        tracker.on_subscribe_sent(["#"], true, 1);
        if is_subscribed {
            tracker.on_suback();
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
    tracker.expect_topic(
        "a",
        LocalRetained {
            digest: digest(b"ours"),
            ..LocalRetained::default()
        },
        true,
    );
    tracker.on_subscribe_sent(["#"], true, 1);
    tracker.on_suback();
    assert_eq!(
        tracker.observe("a", "a", b"theirs", Arrival::default()),
        RetainedKind::Redundant
    );
}

#[test]
fn the_side_that_changed_wins() {
    for (local, seq, remote, expected) in [
        ("old", 1, "old", RetainedKind::Redundant),
        ("old", 1, "theirs", RetainedKind::Current),
        ("ours", 2, "old", RetainedKind::Redundant),
        ("ours", 2, "theirs", RetainedKind::Conflicting),
        ("", 0, "old", RetainedKind::Redundant),
        ("", 0, "theirs", RetainedKind::Current),
    ] {
        let mut tracker = RetainedTracker::default();
        tracker.rows.insert(
            "a".into(),
            SyncRecord {
                digest: digest(b"old"),
                seq: 1,
                ..SyncRecord::default()
            },
        );
        tracker.expect_topic(
            "a",
            LocalRetained {
                digest: digest(local.as_bytes()),
                seq,
                ..LocalRetained::default()
            },
            true,
        );
        tracker.on_subscribe_sent(["#"], true, 1);
        tracker.on_suback();
        assert_eq!(
            tracker.observe("a", "a", remote.as_bytes(), Arrival::default()),
            expected,
            "{local} {remote}"
        );
        assert_eq!(
            tracker.observe("a", "a", remote.as_bytes(), Arrival::default()),
            RetainedKind::Live
        );
    }
}

fn tracker_expecting(payload: &str) -> RetainedTracker {
    let mut tracker = RetainedTracker::default();
    tracker.expect_topic(
        "a",
        LocalRetained {
            digest: digest(payload.as_bytes()),
            ..LocalRetained::default()
        },
        false,
    );
    tracker
}

#[test]
fn a_live_change_supersedes_the_snapshot_connection() {
    for (live, expected) in [
        (None, RetainedKind::Current),
        (Some("new"), RetainedKind::Redundant),
        (Some(""), RetainedKind::Redundant),
    ] {
        let mut tracker = tracker_expecting("old");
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
    let mut tracker = tracker_expecting("old");
    tracker.record_forwarded(
        FlowDirection::Out,
        "b",
        &Publish::new("b", QoS::AtLeastOnce, "second", None),
    );
    assert_eq!(tracker.observe_stored("b", b"first"), RetainedKind::Redundant);
}

/// Simulates an MQTT 3.1.1 peer with a FIFO queue, which handles SUBSCRIBE after `before` live messages. Returns what local
/// subscribers receive.
fn simulate_delivery(
    stored: &'static str,
    live: &[&'static str],
    before: usize,
    window: usize,
) -> Vec<&'static str> {
    let mut tracker = tracker_expecting("x");
    let mut queue = live.to_vec();
    if !stored.is_empty() {
        tracker.note_stored("a", stored.as_bytes());
    }
    let copy = live[..before].last().unwrap_or(&stored);
    if !copy.is_empty() {
        queue.insert(before, copy);
    }
    tracker.on_subscribe_sent(["#"], true, 1);
    let mut delivered = Vec::new();
    for (index, payload) in queue.into_iter().enumerate() {
        if index == before.min(window) {
            tracker.on_suback();
        }
        tracker.note_inflight(u64::from(index >= window));
        let arrival = Arrival {
            has_snapshot_id: false,
            may_be_live: true,
        };
        if tracker.observe("a", "a", payload.as_bytes(), arrival) != RetainedKind::Redundant {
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
                let mut got = simulate_delivery(stored, &live, before, window);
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
