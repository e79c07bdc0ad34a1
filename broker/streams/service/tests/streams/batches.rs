//! Batch gets.

use std::time::Duration;

use crate::common::{ACCOUNT, Harness};
use mainstem_streams::{BatchEnd, Clock, Error, GetBatch, StoredMessage};

/// Reads a whole batch. Returns its messages, its trailer, and the payload size of its largest piece.
async fn read(harness: &Harness, get: &GetBatch) -> (Vec<StoredMessage>, BatchEnd, usize) {
    let mut batch = harness
        .streams
        .reads()
        .get_batch(ACCOUNT, "S", get)
        .await
        .unwrap();
    let mut all = Vec::new();
    let mut largest = 0;
    loop {
        let piece = batch.read().await.unwrap();
        if piece.is_empty() {
            return (all, batch.end().await.unwrap(), largest);
        }
        largest = largest.max(piece.iter().map(|message| message.payload.len()).sum());
        all.extend(piece);
    }
}

fn seqs(messages: &[StoredMessage]) -> Vec<u64> {
    messages.iter().map(|message| message.seq).collect()
}

#[tokio::test]
async fn batch_returns_the_requested_message_count() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 2500).await;
    harness.publish("S", "S.b", "x").await.unwrap();
    harness.fill("S", "S.a", 2).await;
    for subjects in [vec![], vec!["S.a".into()], vec!["S.*".into()]] {
        let skipped = u64::from(subjects == ["S.a".into()]);
        let get = GetBatch {
            subjects,
            seq: 2,
            batch: 2501,
            ..GetBatch::default()
        };
        let (messages, end, _) = read(&harness, &get).await;
        assert_eq!(messages.len(), 2501);
        assert_eq!(messages[2500].seq, 2502 + skipped);
        for (number, message) in messages.iter().enumerate() {
            assert_eq!(message.pending, 2502 - skipped - 1 - number as u64);
            let before = number.checked_sub(1).map_or(0, |before| messages[before].seq);
            assert_eq!(message.last_seq, before);
        }
        assert_eq!((end.pending, end.last_seq), (1 - skipped, 2502 + skipped));
    }
}

#[tokio::test]
async fn batch_is_read_in_pieces_and_stops_at_max_bytes() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    let payload = "x".repeat(100_000);
    for _ in 0..40 {
        harness.publish("S", "S.a", &payload).await.unwrap();
    }
    let all = GetBatch {
        seq: 1,
        batch: 100,
        max_bytes: usize::MAX,
        ..GetBatch::default()
    };
    let (messages, end, largest) = read(&harness, &all).await;
    assert_eq!((messages.len(), end.pending), (40, 0));
    assert!(largest < 1 << 20, "{largest}");
    // The message that reaches the limit is the last one.
    for (max_bytes, expected) in [(1, 1), (1_000_030, 10), (1_000_031, 11)] {
        let get = GetBatch {
            max_bytes,
            ..all.clone()
        };
        let (messages, end, _) = read(&harness, &get).await;
        assert_eq!((messages.len(), end.pending), (expected, 40 - expected as u64));
    }
}

#[tokio::test]
async fn batch_excludes_messages_published_while_it_is_read() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 300).await;
    let get = GetBatch {
        seq: 1,
        batch: 1000,
        ..GetBatch::default()
    };
    let mut batch = harness
        .streams
        .reads()
        .get_batch(ACCOUNT, "S", &get)
        .await
        .unwrap();
    let mut count = batch.read().await.unwrap().len();
    harness
        .streams
        .delete_message(ACCOUNT, "S", 300, false)
        .await
        .unwrap();
    harness.fill("S", "S.a", 5).await;
    loop {
        let piece = batch.read().await.unwrap();
        if piece.is_empty() {
            break;
        }
        count += piece.len();
    }
    assert_eq!(count, 299);
    let end = batch.end().await.unwrap();
    assert_eq!((end.pending, end.last_seq), (5, 299));
}

#[tokio::test]
async fn multi_last_reads_the_state_before_a_time() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    let mut times = Vec::new();
    for subject in ["S.a", "S.b", "S.a"] {
        harness.clock.advance(Duration::from_secs(1));
        times.push(harness.clock.wall_ns());
        harness.publish("S", subject, "x").await.unwrap();
    }
    let up_to = |up_to_ns| GetBatch {
        subjects: vec!["S.>".into()],
        multi_last: true,
        up_to_ns: Some(up_to_ns),
        ..GetBatch::default()
    };
    // A message stored at exactly that time is excluded.
    for (at_ns, expected) in [
        (times[0] - 1, vec![]),
        (times[0], vec![]),
        (times[0] + 1, vec![1]),
        (times[2], vec![1, 2]),
        (times[2] + 1, vec![2, 3]),
    ] {
        let (messages, ..) = read(&harness, &up_to(at_ns)).await;
        assert_eq!(seqs(&messages), expected, "{at_ns}");
    }
}

#[tokio::test]
async fn multi_last_refuses_too_many_subjects() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    for number in 0..1024 {
        harness.send("S", &format!("S.{number}"), "x", Default::default());
    }
    let get = GetBatch {
        subjects: vec!["S.*".into()],
        multi_last: true,
        max_subjects: 1024,
        ..GetBatch::default()
    };
    harness.publish("S", "S.0", "x").await.unwrap();
    let (messages, end, _) = read(&harness, &get).await;
    assert_eq!((messages.len(), end.up_to_seq), (1024, 1025));
    harness.publish("S", "S.more", "x").await.unwrap();
    let refused = harness.streams.reads().get_batch(ACCOUNT, "S", &get).await;
    assert_eq!(refused.err(), Some(Error::TooManySubjects));
}

#[tokio::test]
async fn message_matching_several_filters_is_returned_once() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    for subject in ["S.a.1", "S.b.1", "S.a.2", "S.a.1", "S.c", "S.b.1"] {
        harness.publish("S", subject, "x").await.unwrap();
    }
    for (subjects, all, last) in [
        (
            &["S.a.*", "S.a.1", "S.*.1"][..],
            &[1, 2, 3, 4, 6][..],
            &[3, 4, 6][..],
        ),
        (&["S.>", "S.a.>", "S.c"], &[1, 2, 3, 4, 5, 6], &[3, 4, 5, 6]),
        (&["S.a.1", "S.a.1", "S.c"], &[1, 4, 5], &[4, 5]),
    ] {
        for (multi_last, expected) in [(false, all), (true, last)] {
            let get = GetBatch {
                subjects: subjects.iter().map(|subject| (*subject).into()).collect(),
                multi_last,
                ..GetBatch::default()
            };
            let (messages, end, _) = read(&harness, &get).await;
            assert_eq!((&*seqs(&messages), end.pending), (expected, 0), "{subjects:?}");
        }
    }
}

#[tokio::test]
async fn the_last_messages_of_any_number_of_subjects_are_read_piece_by_piece() {
    const SUBJECTS: u64 = 100_000;
    let harness = Harness::new().await;
    harness
        .create_stream("S", |config| config.max_msgs_per_subject = 1)
        .await;
    for from in (0..SUBJECTS).step_by(5_000) {
        let numbers: Vec<_> = (from..from + 5_000)
            .map(|number| harness.send("S", &format!("S.{number}"), "x", Default::default()))
            .collect();
        for number in numbers {
            harness.recorder.outcome(number).await.unwrap();
        }
    }
    let harness = harness.restart().await;
    // The subject's cached state is now newer than its stored row.
    harness.publish("S", "S.0", "y").await.unwrap();
    let get = GetBatch {
        subjects: vec!["S.*".into()],
        multi_last: true,
        ..GetBatch::default()
    };
    let mut batch = harness
        .streams
        .reads()
        .get_batch(ACCOUNT, "S", &get)
        .await
        .unwrap();
    // A subject that is overwritten meanwhile is skipped: its new message is past the end, and the old one is removed.
    harness.publish("S", "S.50000", "y").await.unwrap();
    let mut all = Vec::new();
    let mut largest = 0;
    loop {
        let piece = batch.read().await.unwrap();
        if piece.is_empty() {
            break;
        }
        largest = largest.max(piece.len());
        all.extend(seqs(&piece));
    }
    let expected = (2..=SUBJECTS + 1).filter(|seq| *seq != 50_001);
    assert!(all.into_iter().eq(expected));
    assert!(largest < 2000, "{largest}");
    harness.stop().await;
}
