//! Consumer delivery state across idle periods, crashes and message removal.

use std::time::Duration;

use crate::common::{ACCOUNT, Delivered, Harness};
use mainstem_streams::config::{AckPolicy, DeliverPolicy, Retention};
use mainstem_streams::{AckKind, Advisory, PurgeOptions};

/// Advances the clock until the consumer's runtime state is evicted.
pub async fn advance_until_evicted(harness: &Harness, stream: &str, name: &str) {
    // The consumer commits its progress first. Each info request makes the engine observe the new time.
    for _ in 0..4 {
        harness.consumer_info(stream, name).await;
        harness.clock.advance(Duration::from_secs(31));
    }
    harness.consumer_info(stream, name).await;
}

fn seqs_and_counts(got: &[Delivered]) -> Vec<(u64, u64)> {
    got.iter().map(|got| (got.seq, got.delivered)).collect()
}

#[tokio::test]
async fn messages_stored_while_a_consumer_is_idle_are_first_deliveries() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 2).await;
    for (name, max_deliver) in [("c", -1), ("once", 1)] {
        harness
            .create_consumer("S", name, |config| config.max_deliver = max_deliver)
            .await;
        harness.pull("S", name, "inbox", 2);
        for got in harness.recorder.take(2).await {
            harness.ack_sync("S", name, &got).await;
        }
        advance_until_evicted(&harness, "S", name).await;
    }
    harness.fill("S", "S.a", 3).await;
    for name in ["c", "once"] {
        harness.pull("S", name, "inbox", 3);
        assert_eq!(
            seqs_and_counts(&harness.recorder.take(3).await),
            [(3, 1), (4, 1), (5, 1)]
        );
    }
}

#[tokio::test]
async fn a_crash_uses_up_no_delivery() {
    for policy in [DeliverPolicy::All, DeliverPolicy::LastPerSubject] {
        let harness = Harness::new().await;
        harness.create_stream("S", |_| {}).await;
        for subject in ["S.a", "S.b", "S.c"] {
            harness.publish("S", subject, "x").await.unwrap();
        }
        harness
            .create_consumer("S", "c", |config| {
                (config.max_deliver, config.deliver_policy) = (1, policy);
                config.filter_subject = "S.*".into();
            })
            .await;
        harness.publish("S", "S.d", "x").await.unwrap();
        harness.pull("S", "c", "inbox", 4);
        harness.recorder.take(4).await;
        let harness = harness.crash().await;
        harness.consumer_info("S", "c").await;
        harness.clock.advance(Duration::from_secs(31));
        harness.pull("S", "c", "inbox", 5);
        let again = harness.recorder.take(4).await;
        assert_eq!(seqs_and_counts(&again), [(1, 2), (2, 2), (3, 2), (4, 2)]);
        // A client's failure still ends each message.
        for got in &again {
            harness.ack("S", "c", got, AckKind::Nak { delay_ns: 0 });
        }
        assert_eq!(harness.publish("S", "S.e", "x").await.unwrap().seq, 5);
        assert_eq!(seqs_and_counts(&harness.recorder.take(1).await), [(5, 1)]);
        let info = harness.consumer_info("S", "c").await;
        assert_eq!((info.delivered.stream, info.num_pending), (5, 0));
        let rest = harness.recorder.advisories();
        let is_max_deliver = |advisory: &&Advisory| matches!(advisory, Advisory::MaxDeliver { .. });
        assert_eq!(rest.iter().filter(is_max_deliver).count(), 4);
    }
}

#[tokio::test]
async fn num_pending_is_correct_when_a_deletion_offsets_a_skipped_gap() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 10).await;
    let delete = async |seq| {
        harness
            .streams
            .delete_message(ACCOUNT, "S", seq, false)
            .await
            .unwrap()
    };
    delete(2).await;
    for (name, filter) in [("wild", "S.*"), ("literal", "S.a"), ("all", "")] {
        harness
            .create_consumer("S", name, |config| config.filter_subject = filter.into())
            .await;
        harness.pull("S", name, "inbox", 3);
        assert_eq!(harness.recorder.take(3).await[2].pending, 6);
    }
    delete(8).await;
    delete(1).await;
    for name in ["wild", "literal", "all"] {
        harness.pull("S", name, "inbox", 1);
        let got = harness.recorder.take(1).await;
        assert_eq!((got[0].seq, got[0].pending), (5, 4), "{name}");
    }
}

#[tokio::test]
async fn num_pending_tracks_publishes_and_removals() {
    let harness = Harness::new().await;
    harness
        .create_stream("S", |config| config.max_msgs_per_subject = 40)
        .await;
    harness.fill("S", "S.a", 30).await;
    harness.fill("S", "S.b", 20).await;
    let names = [("wild", "S.*"), ("literal", "S.a"), ("other", "S.b")];
    for (name, filter) in names {
        harness
            .create_consumer("S", name, |config| config.filter_subject = filter.into())
            .await;
    }
    for round in 0..12_u64 {
        for (name, _) in names {
            harness.pull("S", name, "inbox", 3);
            let got = harness.recorder.take(3).await;
            let info = harness.consumer_info("S", name).await;
            assert_eq!(got[2].pending, info.num_pending);
            let fresh = format!("{name}{round}");
            let recounted = harness
                .create_consumer("S", &fresh, |config| {
                    config.filter_subject = names.iter().find(|entry| entry.0 == name).unwrap().1.into();
                    config.deliver_policy = DeliverPolicy::ByStartSequence;
                    config.opt_start_seq = got[2].seq + 1;
                })
                .await;
            assert_eq!(info.num_pending, recounted.num_pending, "{name} in round {round}");
            harness
                .streams
                .consumers()
                .delete(ACCOUNT, "S", &fresh)
                .await
                .unwrap();
        }
        harness
            .fill("S", if round % 2 == 0 { "S.a" } else { "S.b" }, 6)
            .await;
    }
}

#[tokio::test]
async fn pull_requests_are_served_round_robin() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.create_consumer("S", "c", |_| {}).await;
    for inbox in ["one", "two", "three"] {
        harness.pull("S", "c", inbox, 10);
    }
    let mut turns = Vec::new();
    for _ in 0..6 {
        harness.publish("S", "S.a", "x").await.unwrap();
        turns.extend(harness.recorder.take(1).await.into_iter().map(|got| got.to));
    }
    assert_eq!(turns, ["one", "two", "three", "one", "two", "three"]);
}

#[tokio::test]
async fn inboxes_without_interest_get_no_deliveries() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.create_consumer("S", "c", |_| {}).await;
    for inbox in ["one", "two", "three", "four"] {
        harness.pull("S", "c", inbox, 2);
    }
    harness
        .until("they wait", || async {
            harness.consumer_info("S", "c").await.num_waiting == 4
        })
        .await;
    harness.recorder.set_unsubscribed("one", true);
    harness.recorder.set_unsubscribed("three", true);
    harness.fill("S", "S.a", 4).await;
    let mut to: Vec<_> = harness
        .recorder
        .take(4)
        .await
        .into_iter()
        .map(|got| got.to)
        .collect();
    to.sort();
    assert_eq!(to, ["four", "four", "two", "two"]);
}

#[tokio::test]
async fn replaced_messages_stop_counting_as_ack_pending() {
    let harness = Harness::new().await;
    harness
        .create_stream("S", |config| config.max_msgs_per_subject = 1)
        .await;
    for subject in ["S.first", "S.a"] {
        harness.publish("S", subject, "x").await.unwrap();
    }
    harness
        .create_consumer("S", "c", |config| config.max_ack_pending = 2)
        .await;
    harness.pull("S", "c", "inbox", 10_000);
    assert_eq!(seqs_and_counts(&harness.recorder.take(2).await), [(1, 1), (2, 1)]);
    for seq in 3..20 {
        harness.publish("S", "S.a", "x").await.unwrap();
        assert_eq!(seqs_and_counts(&harness.recorder.take(1).await), [(seq, 1)]);
    }
    // Too many deletions to be tracked individually.
    harness.fill("S", "S.a", 3_000).await;
    let mut last = 0;
    while last < 3_019 {
        last = harness.recorder.take(1).await[0].seq;
    }
    assert_eq!(harness.consumer_info("S", "c").await.num_ack_pending, 2);
}

#[tokio::test]
async fn last_per_subject_messages_survive_an_idle_period() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    for subject in ["S.a", "S.b", "S.a", "S.b", "S.c"] {
        harness.publish("S", subject, "x").await.unwrap();
    }
    harness
        .create_consumer("S", "c", |config| {
            config.deliver_policy = DeliverPolicy::LastPerSubject;
            config.filter_subject = "S.>".into();
        })
        .await;
    harness.publish("S", "S.a", "x").await.unwrap();
    harness.pull("S", "c", "inbox", 1);
    let got = harness.recorder.take(1).await;
    assert_eq!(got[0].seq, 3);
    harness.ack_sync("S", "c", &got[0]).await;
    for _ in 0..100 {
        harness.clock.advance(Duration::from_secs(1));
        harness.consumer_info("S", "c").await;
    }
    harness.pull("S", "c", "inbox", 10);
    assert_eq!(
        seqs_and_counts(&harness.recorder.take(3).await),
        [(4, 1), (5, 1), (6, 1)]
    );
}

#[tokio::test]
async fn consumer_skips_purged_messages() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 5).await;
    harness.create_consumer("S", "c", |_| {}).await;
    harness.pull("S", "c", "inbox", 1);
    harness.recorder.take(1).await;
    harness
        .streams
        .purge(ACCOUNT, "S", PurgeOptions::default())
        .await
        .unwrap();
    let info = harness.consumer_info("S", "c").await;
    assert_eq!(
        (info.delivered.stream, info.ack_floor.stream, info.num_ack_pending),
        (5, 5, 0)
    );
    harness.fill("S", "S.a", 1).await;
    harness.pull("S", "c", "inbox", 1);
    assert_eq!(seqs_and_counts(&harness.recorder.take(1).await), [(6, 1)]);
}

#[tokio::test]
async fn deleted_message_stops_counting_as_ack_pending() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 4).await;
    harness.create_consumer("S", "c", |_| {}).await;
    harness.pull("S", "c", "inbox", 3);
    let got = harness.recorder.take(3).await;
    for (seq, pending, floor) in [(2, 2, 0), (1, 1, 2)] {
        harness
            .streams
            .delete_message(ACCOUNT, "S", seq, false)
            .await
            .unwrap();
        let info = harness.consumer_info("S", "c").await;
        assert_eq!(
            (info.num_ack_pending, info.ack_floor.stream, info.delivered.stream),
            (pending, floor, 3)
        );
    }
    harness.ack("S", "c", &got[2], AckKind::Nak { delay_ns: 0 });
    harness.pull("S", "c", "inbox", 1);
    assert_eq!(seqs_and_counts(&harness.recorder.take(1).await), [(3, 2)]);
}

#[tokio::test]
async fn push_consumer_resumes_after_a_restart() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness
        .create_consumer("S", "c", |config| config.deliver_subject = "d".into())
        .await;
    // Startup deletes this memory consumer before streams are registered, so the engine loads the group's consumers early.
    harness
        .create_consumer("S", "m", |config| config.mem_storage = true)
        .await;
    let harness = harness.restart().await;
    harness.fill("S", "S.a", 1).await;
    assert_eq!(harness.recorder.take(1).await[0].to, "d");
}

#[tokio::test]
async fn messages_stored_after_a_crash_are_first_deliveries() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness
        .create_consumer("S", "once", |config| config.max_deliver = 1)
        .await;
    harness.publish("S", "S.a", "x").await.unwrap();
    harness.pull("S", "once", "inbox", 1);
    harness.recorder.take(1).await;
    let harness = harness.crash().await;
    // The consumer is active once an info request returns, and is evicted later.
    advance_until_evicted(&harness, "S", "once").await;
    harness.fill("S", "S.a", 2).await;
    harness.pull("S", "once", "inbox", 3);
    assert_eq!(
        seqs_and_counts(&harness.recorder.take(3).await),
        [(1, 2), (2, 1), (3, 1)]
    );
}

#[tokio::test]
async fn crash_before_a_pull_loses_nothing_with_max_deliver_one() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness
        .create_consumer("S", "once", |config| config.max_deliver = 1)
        .await;
    harness.fill("S", "S.a", 5).await;
    let harness = harness.crash().await;
    harness.pull("S", "once", "inbox", 2);
    assert_eq!(seqs_and_counts(&harness.recorder.take(2).await), [(1, 1), (2, 1)]);
    let harness = harness.crash().await;
    harness.consumer_info("S", "once").await;
    harness.clock.advance(Duration::from_secs(31));
    harness.consumer_info("S", "once").await;
    harness.pull("S", "once", "inbox", 5);
    assert_eq!(
        seqs_and_counts(&harness.recorder.take(5).await),
        [(1, 2), (2, 2), (3, 1), (4, 1), (5, 1)]
    );
}

#[tokio::test]
async fn push_consumer_create_response_reports_initial_num_pending() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 3).await;
    for name in ["a", "b", "c"] {
        let info = harness
            .create_consumer("S", name, |config| config.deliver_subject = name.into())
            .await;
        assert_eq!((info.num_pending, info.delivered.consumer), (3, 0));
        harness.recorder.take(3).await;
        let info = harness.consumer_info("S", name).await;
        assert_eq!((info.num_pending, info.delivered.consumer), (0, 3));
    }
}

#[tokio::test]
async fn lowered_ack_wait_applies_to_pending_deliveries() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 1).await;
    let waits = async |seconds: i64| {
        harness
            .create_consumer("S", "c", |config| config.ack_wait_ns = seconds * 1_000_000_000)
            .await
    };
    waits(3600).await;
    harness.pull("S", "c", "inbox", 2);
    assert_eq!(seqs_and_counts(&harness.recorder.take(1).await), [(1, 1)]);
    waits(1).await;
    harness.clock.advance(Duration::from_secs(2));
    assert_eq!(seqs_and_counts(&harness.recorder.take(1).await), [(1, 2)]);
}

#[tokio::test]
async fn changing_the_deliver_subject_redelivers_unacked_messages() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 1).await;
    for (subject, count) in [("one", 1), ("other", 2)] {
        harness
            .create_consumer("S", "c", |config| config.deliver_subject = subject.into())
            .await;
        let got = harness.recorder.take(1).await;
        assert_eq!((got[0].to.as_str(), got[0].delivered), (subject, count));
        harness.recorder.set_unsubscribed(subject, true);
    }
}

#[tokio::test]
async fn last_per_subject_num_pending_excludes_deleted_messages() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    for subject in ["S.a", "S.b", "S.c"] {
        harness.publish("S", subject, "x").await.unwrap();
    }
    harness
        .create_consumer("S", "c", |config| {
            config.deliver_policy = DeliverPolicy::LastPerSubject;
            config.filter_subject = "S.*".into();
        })
        .await;
    for (seq, left) in [(3, 2), (1, 1)] {
        let deleted = harness.streams.delete_message(ACCOUNT, "S", seq, false);
        deleted.await.unwrap();
        assert_eq!(harness.consumer_info("S", "c").await.num_pending, left);
    }
}

#[tokio::test]
async fn reaching_max_deliver_frees_an_ack_pending_slot() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 2).await;
    harness
        .create_consumer("S", "c", |config| {
            (config.max_deliver, config.max_ack_pending) = (1, 1);
        })
        .await;
    harness.pull("S", "c", "inbox", 2);
    let got = harness.recorder.take(1).await;
    harness.ack("S", "c", &got[0], AckKind::Nak { delay_ns: 0 });
    assert_eq!(seqs_and_counts(&harness.recorder.take(1).await), [(2, 1)]);
}

#[tokio::test]
async fn ack_after_max_deliver_removes_the_message() {
    for retention in [Retention::WorkQueue, Retention::Interest] {
        let harness = Harness::new().await;
        harness
            .create_stream("S", |config| config.retention = retention)
            .await;
        harness
            .create_consumer("S", "c", |config| config.max_deliver = 1)
            .await;
        harness.fill("S", "S.a", 1).await;
        harness.pull("S", "c", "inbox", 1);
        let got = harness.recorder.take(1).await;
        harness.ack("S", "c", &got[0], AckKind::Nak { delay_ns: 0 });
        let is_max_deliver = |advisory: &Advisory| matches!(advisory, Advisory::MaxDeliver { .. });
        harness.recorder.advisory(is_max_deliver).await;
        assert_eq!(harness.info("S").await.state.msgs, 1);
        harness.ack_sync("S", "c", &got[0]).await;
        assert_eq!(harness.info("S").await.state.msgs, 0);
    }
}

#[tokio::test]
async fn ack_all_advances_a_last_per_subject_consumer() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    for subject in ["S.a", "S.b"] {
        harness.publish("S", subject, "x").await.unwrap();
    }
    harness
        .create_consumer("S", "c", |config| {
            config.ack_policy = AckPolicy::All;
            config.deliver_policy = DeliverPolicy::LastPerSubject;
            config.filter_subject = "S.*".into();
        })
        .await;
    for seq in [1, 2] {
        harness.pull("S", "c", "inbox", 1);
        let got = harness.recorder.take(1).await;
        harness.ack_sync("S", "c", &got[0]).await;
        let info = harness.consumer_info("S", "c").await;
        assert_eq!((info.num_ack_pending, info.ack_floor.stream), (0, seq));
    }
}

#[tokio::test]
async fn deleting_a_stream_announces_its_consumers_deletion() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.create_consumer("S", "c", |_| {}).await;
    harness.streams.delete_stream(ACCOUNT, "S").await.unwrap();
    let gone = |advisory: &Advisory| matches!(advisory, Advisory::ConsumerDeleted { .. });
    harness.recorder.advisory(gone).await;
}

#[tokio::test]
async fn work_queue_removes_messages_acked_after_a_filter_change() {
    let harness = Harness::new().await;
    harness
        .create_stream("W", |config| config.retention = Retention::WorkQueue)
        .await;
    for subject in ["W.a", "W.b"] {
        harness.publish("W", subject, "x").await.unwrap();
    }
    harness
        .create_consumer("W", "c", |config| config.filter_subject = "W.*".into())
        .await;
    harness.pull("W", "c", "inbox", 2);
    let got = harness.recorder.take(2).await;
    harness
        .create_consumer("W", "c", |config| config.filter_subject = "W.a".into())
        .await;
    for got in &got {
        harness.ack_sync("W", "c", got).await;
    }
    assert_eq!(harness.info("W").await.state.msgs, 0);
}

#[tokio::test]
async fn nak_delays_and_progress_acks_survive_a_restart() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 3).await;
    harness
        .create_consumer("S", "c", |config| config.ack_wait_ns = 30_000_000_000)
        .await;
    harness.pull("S", "c", "inbox", 3);
    let got = harness.recorder.take(3).await;
    let delay_ns = 3_600_000_000_000;
    harness.ack("S", "c", &got[0], AckKind::Nak { delay_ns });
    harness.clock.advance(Duration::from_secs(20));
    harness.ack("S", "c", &got[1], AckKind::Progress);
    // The response shows that both acknowledgements were processed.
    harness.consumer_info("S", "c").await;
    let harness = harness.restart().await;
    harness.pull("S", "c", "inbox", 3);
    for (seconds, seq) in [(15, 3), (20, 2), (3_600, 1)] {
        harness.clock.advance(Duration::from_secs(seconds));
        let again = harness.recorder.take(1).await;
        assert_eq!(seqs_and_counts(&again), [(seq, 2)]);
        harness.ack_sync("S", "c", &again[0]).await;
    }
}

#[tokio::test]
async fn last_active_times_survive_an_idle_period() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.create_consumer("S", "c", |_| {}).await;
    harness.fill("S", "S.a", 1).await;
    harness.pull("S", "c", "inbox", 1);
    let got = harness.recorder.take(1).await;
    harness.ack_sync("S", "c", &got[0]).await;
    let before = harness.consumer_info("S", "c").await;
    assert!(before.delivered.last_active_ns > 0 && before.ack_floor.last_active_ns > 0);
    advance_until_evicted(&harness, "S", "c").await;
    let after = harness.consumer_info("S", "c").await;
    assert_eq!(
        (after.delivered, after.ack_floor),
        (before.delivered, before.ack_floor)
    );
}

#[tokio::test]
async fn exhausted_messages_count_as_redelivered_until_acked() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness
        .create_consumer("S", "c", |config| config.max_deliver = 2)
        .await;
    harness.fill("S", "S.a", 2).await;
    harness.pull("S", "c", "inbox", 4);
    let mut got = harness.recorder.take(2).await;
    for _ in 0..2 {
        for got in &got {
            harness.ack("S", "c", got, AckKind::Nak { delay_ns: 0 });
        }
        if harness.consumer_info("S", "c").await.num_ack_pending > 0 {
            got = harness.recorder.take(2).await;
        }
    }
    let redelivered = async || harness.consumer_info("S", "c").await.num_redelivered;
    assert_eq!(redelivered().await, 2);
    harness.ack_sync("S", "c", &got[0]).await;
    assert_eq!(redelivered().await, 1);
    harness
        .streams
        .purge(ACCOUNT, "S", PurgeOptions::default())
        .await
        .unwrap();
    assert_eq!(redelivered().await, 0);
}

#[tokio::test]
async fn removing_an_unacked_message_sends_a_terminated_advisory() {
    let harness = Harness::new().await;
    harness.create_stream("S", |config| config.max_msgs = 3).await;
    harness.create_consumer("S", "c", |_| {}).await;
    harness.fill("S", "S.a", 3).await;
    harness.pull("S", "c", "inbox", 3);
    harness.recorder.take(3).await;
    let lost = |seq: u64| move |advisory: &Advisory| matches!(advisory, Advisory::Terminated { stream_seq, .. } if *stream_seq == seq);
    harness.fill("S", "S.a", 1).await;
    harness.recorder.advisory(lost(1)).await;
    harness
        .streams
        .delete_message(ACCOUNT, "S", 3, false)
        .await
        .unwrap();
    harness.recorder.advisory(lost(3)).await;
    harness
        .streams
        .purge(ACCOUNT, "S", PurgeOptions::default())
        .await
        .unwrap();
    assert_eq!(harness.consumer_info("S", "c").await.num_ack_pending, 0);
    assert!(!harness.recorder.advisories().iter().any(lost(2)));
}

#[tokio::test]
async fn delivery_just_before_a_clock_correction_keeps_its_ack_wait_across_a_restart() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| ()).await;
    harness
        .create_consumer("S", "C", |config| config.ack_wait_ns = 30_000_000_000)
        .await;
    harness.clock.set_wall_lead(Duration::from_secs(3600));
    harness.fill("S", "S.a", 1).await;
    harness.pull("S", "C", "inbox", 1);
    harness.recorder.take(1).await;
    harness.clock.set_wall_lead(Duration::ZERO);
    harness.consumer_info("S", "C").await;

    let harness = harness.restart().await;
    assert_eq!(harness.consumer_info("S", "C").await.num_ack_pending, 1);
    harness.clock.advance(Duration::from_secs(31));
    harness.pull("S", "C", "inbox", 1);
    assert_eq!(harness.recorder.take(1).await[0].delivered, 2);
    harness.stop().await;
}

#[tokio::test]
async fn a_restart_keeps_failures_and_does_not_charge_the_delivery_that_it_interrupts() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness
        .create_consumer("S", "c", |config| config.max_deliver = 1)
        .await;
    harness.fill("S", "S.a", 3).await;
    harness.pull("S", "c", "inbox", 3);
    let got = harness.recorder.take(3).await;
    harness.ack(
        "S",
        "c",
        &got[0],
        AckKind::Nak {
            delay_ns: 5_000_000_000,
        },
    );
    harness.consumer_info("S", "c").await;

    let harness = harness.restart().await;
    // The client shows that it has the second message, and then lets it time out.
    harness.ack("S", "c", &got[1], AckKind::Progress);
    harness.consumer_info("S", "c").await;
    harness.clock.advance(Duration::from_secs(31));
    harness.pull("S", "c", "inbox", 3);
    assert_eq!(seqs_and_counts(&harness.recorder.take(1).await), [(3, 2)]);
    assert_eq!(harness.consumer_info("S", "c").await.num_ack_pending, 1);
}
