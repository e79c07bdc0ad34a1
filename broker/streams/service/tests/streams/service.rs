//! The service end to end, on a real store.

use std::time::Duration;

use crate::common::{ACCOUNT, Harness};
use mainstem_streams::command::Conditions;
use mainstem_streams::config::{AckPolicy, DeliverPolicy, Discard, Retention, Storage};
use mainstem_streams::{AckKind, Advisory, Error, GetMessage, PurgeOptions, Status};

#[tokio::test]
async fn published_messages_survive_a_restart() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    assert_eq!(harness.recorder.captured_subjects("S"), Some(vec!["S.>".into()]));
    for number in 1..=3 {
        let stored = harness.publish("S", "S.a", &number.to_string()).await.unwrap();
        assert_eq!(stored.seq, number);
    }
    let before = harness.info("S").await;
    let harness = harness.restart().await;
    assert_eq!(harness.recorder.captured_subjects("S"), Some(vec!["S.>".into()]));
    let after = harness.info("S").await;
    assert_eq!((after.state, after.created_ns), (before.state, before.created_ns));
    let message = harness
        .streams
        .reads()
        .get_message(ACCOUNT, "S", GetMessage::Seq(2))
        .await
        .unwrap();
    assert_eq!(&message.payload[..], b"2");
    assert_eq!(harness.publish("S", "S.a", "4").await.unwrap().seq, 4);
}

#[tokio::test]
async fn stream_creation_is_idempotent_and_refuses_conflicts() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.create_stream("S", |_| {}).await;
    let differs = harness.try_create_stream("S", |config| config.max_msgs = 5).await;
    assert_eq!(differs.unwrap_err(), Error::StreamNameInUse);
    let overlaps = harness
        .try_create_stream("T", |config| config.subjects = vec!["S.*".into()])
        .await;
    assert_eq!(overlaps.unwrap_err(), Error::SubjectsOverlap);
}

#[tokio::test]
async fn a_deleted_stream_is_gone_and_its_name_is_free() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.publish("S", "S.a", "x").await.unwrap();
    harness.streams.delete_stream(ACCOUNT, "S").await.unwrap();
    assert_eq!(harness.recorder.captured_subjects("S"), Some(vec![]));
    assert_eq!(
        harness.streams.delete_stream(ACCOUNT, "S").await,
        Err(Error::StreamNotFound)
    );
    let harness = harness.restart().await;
    let info = harness.create_stream("S", |config| config.max_msgs = 7).await;
    assert_eq!(info.state.msgs, 0);
}

#[tokio::test]
async fn a_memory_stream_is_gone_after_a_restart() {
    let harness = Harness::new().await;
    harness
        .create_stream("M", |config| config.storage = Storage::Memory)
        .await;
    harness.create_stream("F", |_| {}).await;
    harness.publish("M", "M.a", "x").await.unwrap();
    assert_eq!(harness.info("M").await.state.msgs, 1);
    let harness = harness.restart().await;
    let names = harness.streams.stream_names(ACCOUNT, None, 0, 10).items;
    assert_eq!(names, ["F".into()]);
}

#[tokio::test]
async fn a_message_id_is_stored_once() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    let id = Conditions {
        msg_id: b"one",
        ..Conditions::default()
    };
    let first = harness.publish_if("S", "S.a", "x", id).await.unwrap();
    let second = harness.publish_if("S", "S.a", "x", id).await.unwrap();
    assert!(!first.duplicate && second.duplicate);
    assert_eq!(second.seq, first.seq);
}

#[tokio::test]
async fn failed_conditions_and_full_streams_refuse_publishes() {
    let harness = Harness::new().await;
    harness
        .create_stream("S", |config| {
            (config.max_msgs, config.discard) = (1, Discard::New)
        })
        .await;
    let wrong = Conditions {
        expected_last_seq: Some(9),
        ..Conditions::default()
    };
    let refused = harness.publish_if("S", "S.a", "x", wrong).await;
    assert_eq!(refused, Err(Error::WrongLastSequence { last: 0 }));
    harness.publish("S", "S.a", "x").await.unwrap();
    assert!(matches!(
        harness.publish("S", "S.a", "x").await,
        Err(Error::StoreFailed(_))
    ));
}

#[tokio::test]
async fn pull_consumer_delivers_the_requested_batch() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 5).await;
    assert_eq!(harness.create_consumer("S", "c", |_| {}).await.num_pending, 5);
    harness.pull("S", "c", "inbox", 3);
    let got = harness.recorder.take(3).await;
    let seqs: Vec<_> = got
        .iter()
        .map(|got| (got.seq, got.consumer_seq, got.pending))
        .collect();
    assert_eq!(seqs, [(1, 1, 4), (2, 2, 3), (3, 3, 2)]);
    let info = harness.consumer_info("S", "c").await;
    assert_eq!(
        (info.num_ack_pending, info.num_pending, info.num_waiting),
        (3, 2, 0)
    );
    harness.ack_sync("S", "c", &got[0]).await;
    let info = harness.consumer_info("S", "c").await;
    assert_eq!((info.ack_floor.stream, info.num_ack_pending), (1, 2));
    harness.pull("S", "c", "inbox", 10);
    assert_eq!(harness.recorder.take(2).await[1].seq, 5);
    harness.publish("S", "S.a", "6").await.unwrap();
    assert_eq!(harness.recorder.take(1).await[0].payload, "6");
}

#[tokio::test]
async fn waiting_pulls_share_new_messages() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.create_consumer("S", "c", |_| {}).await;
    harness.pull("S", "c", "one", 10);
    harness.pull("S", "c", "two", 10);
    harness
        .until("both wait", || async {
            harness.consumer_info("S", "c").await.num_waiting == 2
        })
        .await;
    harness.fill("S", "S.a", 4).await;
    let got = harness.recorder.take(4).await;
    assert!(got.iter().any(|got| got.to == "one") && got.iter().any(|got| got.to == "two"));
}

#[tokio::test]
async fn no_wait_pulls_end_with_no_messages() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.create_consumer("S", "c", |_| {}).await;
    harness.pull_with("S", "c", "inbox", |request| request.no_wait = true);
    assert_eq!(harness.recorder.status().await.1, Status::NoMessages);
    harness.publish("S", "S.a", "x").await.unwrap();
    harness.pull_with("S", "c", "inbox", |request| {
        (request.no_wait, request.batch) = (true, 5)
    });
    harness.recorder.take(1).await;
    assert_eq!(harness.recorder.status().await.1, Status::NoMessages);
}

#[tokio::test]
async fn pull_request_expires() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.create_consumer("S", "c", |_| {}).await;
    harness.pull_with("S", "c", "inbox", |request| {
        (request.batch, request.expires_ns) = (7, 1_000_000_000)
    });
    harness
        .until("it waits", || async {
            harness.consumer_info("S", "c").await.num_waiting == 1
        })
        .await;
    harness.clock.advance(Duration::from_secs(2));
    let timeout = Status::RequestTimeout {
        messages: 7,
        bytes: 0,
    };
    assert_eq!(harness.recorder.status().await, ("inbox".into(), timeout));
}

#[tokio::test]
async fn unacked_messages_are_redelivered() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 2).await;
    harness
        .create_consumer("S", "c", |config| config.ack_wait_ns = 1_000_000_000)
        .await;
    harness.pull("S", "c", "inbox", 10);
    let got = harness.recorder.take(2).await;
    harness.ack_sync("S", "c", &got[1]).await;
    harness.clock.advance(Duration::from_secs(2));
    let again = harness.recorder.take(1).await;
    assert_eq!(
        (again[0].seq, again[0].delivered, again[0].consumer_seq),
        (1, 2, 3)
    );
    harness.ack("S", "c", &again[0], AckKind::Nak { delay_ns: 0 });
    assert_eq!(harness.recorder.take(1).await[0].delivered, 3);
    assert_eq!(harness.consumer_info("S", "c").await.num_redelivered, 1);
}

#[tokio::test]
async fn a_message_is_not_delivered_more_often_than_allowed() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 1).await;
    harness
        .create_consumer("S", "c", |config| {
            (config.ack_wait_ns, config.max_deliver) = (1_000_000_000, 2)
        })
        .await;
    harness.pull("S", "c", "inbox", 10);
    harness.recorder.take(1).await;
    harness.clock.advance(Duration::from_secs(2));
    harness.recorder.take(1).await;
    harness.clock.advance(Duration::from_secs(2));
    let exceeded = |advisory: &Advisory| {
        matches!(
            advisory,
            Advisory::MaxDeliver {
                stream_seq: 1,
                deliveries: 2,
                ..
            }
        )
    };
    harness.recorder.advisory(exceeded).await;
    assert_eq!(harness.consumer_info("S", "c").await.num_ack_pending, 0);
    assert!(harness.recorder.is_quiet());
}

#[tokio::test]
async fn consumer_resumes_after_a_restart() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 6).await;
    harness.create_consumer("S", "c", |_| {}).await;
    harness.pull("S", "c", "inbox", 4);
    let got = harness.recorder.take(4).await;
    harness.ack_sync("S", "c", &got[0]).await;
    harness.ack_sync("S", "c", &got[2]).await;
    let before = harness.consumer_info("S", "c").await;
    let harness = harness.restart().await;
    let after = harness.consumer_info("S", "c").await;
    assert_eq!(
        (
            after.delivered.stream,
            after.delivered.consumer,
            after.ack_floor.stream,
            after.num_ack_pending
        ),
        (
            before.delivered.stream,
            before.delivered.consumer,
            before.ack_floor.stream,
            before.num_ack_pending
        ),
    );
    harness.pull("S", "c", "inbox", 10);
    let seqs: Vec<_> = harness
        .recorder
        .take(2)
        .await
        .iter()
        .map(|got| (got.seq, got.delivered))
        .collect();
    assert_eq!(seqs, [(5, 1), (6, 1)]);
    harness.clock.advance(Duration::from_secs(40));
    let mut seqs: Vec<_> = harness.recorder.take(4).await.iter().map(|got| got.seq).collect();
    seqs.sort_unstable();
    assert_eq!(seqs, [2, 4, 5, 6]);
}

#[tokio::test]
async fn push_consumer_waits_for_a_subscriber() {
    let harness = Harness::new().await;
    harness.recorder.set_unsubscribed("d", true);
    harness.create_stream("S", |_| {}).await;
    harness
        .create_consumer("S", "c", |config| {
            config.deliver_subject = "d".into();
            config.ack_policy = AckPolicy::None;
        })
        .await;
    harness.fill("S", "S.a", 3).await;
    harness.clock.advance(Duration::from_secs(1));
    assert!(!harness.consumer_info("S", "c").await.push_bound);
    assert!(harness.recorder.is_quiet());
    harness.recorder.set_unsubscribed("d", false);
    harness.clock.advance(Duration::from_secs(1));
    let got = harness.recorder.take(3).await;
    assert_eq!((got[2].to.as_str(), got[2].pending), ("d", 0));
    assert!(harness.consumer_info("S", "c").await.push_bound);
}

#[tokio::test]
async fn an_unused_ephemeral_consumer_is_removed() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness
        .create_consumer("S", "e", |config| {
            config.durable = "".into();
            config.inactive_threshold_ns = 1_000_000_000;
        })
        .await;
    harness.clock.advance(Duration::from_secs(2));
    harness
        .until("it is gone", || async {
            harness.clock.advance(Duration::from_millis(10));
            harness
                .streams
                .consumers()
                .names(ACCOUNT, "S", 0, 10)
                .unwrap()
                .items
                .is_empty()
        })
        .await;
}

#[tokio::test]
async fn filters_and_deliver_policies_set_the_start() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    for subject in ["S.a", "S.b", "S.a", "S.c", "S.b"] {
        harness.publish("S", subject, subject).await.unwrap();
    }
    let filtered = harness
        .create_consumer("S", "f", |config| config.filter_subject = "S.b".into())
        .await;
    assert_eq!(filtered.num_pending, 2);
    let last = harness
        .create_consumer("S", "l", |config| {
            (config.deliver_policy, config.filter_subject) = (DeliverPolicy::LastPerSubject, "S.>".into())
        })
        .await;
    assert_eq!(last.num_pending, 3);
    harness.pull("S", "l", "inbox", 10);
    let seqs: Vec<_> = harness
        .recorder
        .take(3)
        .await
        .iter()
        .map(|got| (got.seq, got.pending))
        .collect();
    assert_eq!(seqs, [(3, 2), (4, 1), (5, 0)]);
    harness.publish("S", "S.a", "new").await.unwrap();
    assert_eq!(harness.recorder.take(1).await[0].seq, 6);
    let new = harness
        .create_consumer("S", "n", |config| config.deliver_policy = DeliverPolicy::New)
        .await;
    assert_eq!(new.num_pending, 0);
    let from = harness
        .create_consumer("S", "s", |config| {
            config.deliver_policy = DeliverPolicy::ByStartSequence;
            config.opt_start_seq = 4;
        })
        .await;
    assert_eq!(from.num_pending, 3);
}

#[tokio::test]
async fn work_queue_removes_acknowledged_messages() {
    let harness = Harness::new().await;
    harness
        .create_stream("W", |config| config.retention = Retention::WorkQueue)
        .await;
    harness.fill("W", "W.a", 3).await;
    harness.create_consumer("W", "c", |_| {}).await;
    harness.pull("W", "c", "inbox", 3);
    let got = harness.recorder.take(3).await;
    harness.ack_sync("W", "c", &got[1]).await;
    let info = harness.info("W").await;
    assert_eq!((info.state.msgs, info.state.first_seq), (2, 1));
}

#[tokio::test]
async fn too_many_unacknowledged_messages_stop_deliveries() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 5).await;
    harness
        .create_consumer("S", "c", |config| config.max_ack_pending = 2)
        .await;
    harness.pull("S", "c", "inbox", 5);
    let got = harness.recorder.take(2).await;
    harness.ack_sync("S", "c", &got[0]).await;
    assert_eq!(harness.recorder.take(1).await[0].seq, 3);
    assert!(harness.recorder.is_quiet());
}

#[tokio::test]
async fn messages_expire_at_max_age() {
    let harness = Harness::new().await;
    harness
        .create_stream("S", |config| config.max_age_ns = 10_000_000_000)
        .await;
    harness.fill("S", "S.a", 3).await;
    harness.clock.advance(Duration::from_secs(5));
    harness.fill("S", "S.a", 1).await;
    harness.clock.advance(Duration::from_secs(6));
    harness
        .until("the old ones are gone", || async {
            harness.clock.advance(Duration::from_millis(20));
            harness.info("S").await.state.msgs == 1
        })
        .await;
    assert_eq!(harness.info("S").await.state.first_seq, 4);
}

#[tokio::test]
async fn purge_clears_pending_and_unacked_messages() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 5).await;
    harness.create_consumer("S", "c", |_| {}).await;
    harness.pull("S", "c", "inbox", 2);
    harness.recorder.take(2).await;
    let purged = harness
        .streams
        .purge(ACCOUNT, "S", PurgeOptions::default())
        .await
        .unwrap();
    assert_eq!(purged, 5);
    harness
        .until("nothing is pending", || async {
            let info = harness.consumer_info("S", "c").await;
            (info.num_pending, info.num_ack_pending) == (0, 0)
        })
        .await;
}

#[tokio::test]
async fn pull_respects_max_bytes() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    for _ in 0..3 {
        harness.publish("S", "S.a", &"x".repeat(97)).await.unwrap();
    }
    harness.create_consumer("S", "c", |_| {}).await;
    harness.pull_with("S", "c", "inbox", |request| {
        (request.batch, request.max_bytes) = (3, 250)
    });
    harness.recorder.take(2).await;
    let too_large = Status::MessageTooLarge {
        messages: 1,
        bytes: 50,
    };
    assert_eq!(harness.recorder.status().await.1, too_large);
}

#[tokio::test]
async fn pull_on_a_missing_consumer_gets_a_status() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.pull("S", "nobody", "inbox", 1);
    assert_eq!(
        harness.recorder.status().await.1,
        Status::NoConsumer { requester: "".into() }
    );
}
