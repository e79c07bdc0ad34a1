//! Batch records, read whole and message by message; and write chains, in which a refused write fails all later ones.

use std::time::Duration;

use futures_util::future::join;
use mainstem_record::{Native, Record};
use mainstem_streams::command::{Conditions, Publish};
use mainstem_streams::config::{DeliverPolicy, StreamConfig};
use mainstem_streams::{
    AccountLimits, AckKind, CAPTURES_KEY, Error, FetchedRecord, GetMessage, RecordContent, Stored,
};

use crate::common::{ACCOUNT, Harness};

const LARGE_FETCH_BYTES: u64 = 1 << 20;

async fn fetch(harness: &Harness, from: u64, bytes: u64) -> Vec<FetchedRecord> {
    harness
        .streams
        .reads()
        .fetch(ACCOUNT, "S", from, bytes)
        .await
        .unwrap()
}

/// Returns each record's first and last sequence, content and deleted sequences.
fn summarize(fetched: &[FetchedRecord]) -> Vec<(u64, u64, String, Vec<u64>)> {
    let one = |record: &FetchedRecord| {
        let content = match &record.content {
            RecordContent::Message { payload, .. } => payload,
            RecordContent::Batch { data, .. } => data,
        };
        let content = String::from_utf8(content.to_vec()).unwrap();
        (record.first_seq, record.last_seq, content, record.deleted.clone())
    };
    fetched.iter().map(one).collect()
}

async fn delete(harness: &Harness, seq: u64) {
    let deleted = harness.streams.delete_message(ACCOUNT, "S", seq, false).await;
    deleted.unwrap();
}

#[tokio::test]
async fn records_are_read_whole_from_any_sequence_in_them() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    assert_eq!(fetch(&harness, 1, LARGE_FETCH_BYTES).await, []);
    assert_eq!(harness.publish_batch("S", "S.a", "a b c").await, 3);
    harness.publish("S", "S.b", "d").await.unwrap();
    assert_eq!(harness.publish_batch("S", "S.a", "e f").await, 6);
    let record = |first, last, content: &str| (first, last, content.to_owned(), vec![]);
    let all = [record(1, 3, "a b c"), record(4, 4, "d"), record(5, 6, "e f")];
    assert_eq!(summarize(&fetch(&harness, 1, LARGE_FETCH_BYTES).await), all);
    assert_eq!(summarize(&fetch(&harness, 3, LARGE_FETCH_BYTES).await), all);
    assert_eq!(summarize(&fetch(&harness, 3, 1).await), all[..1]);
    assert_eq!(summarize(&fetch(&harness, 6, LARGE_FETCH_BYTES).await), all[2..]);
    assert_eq!(fetch(&harness, 7, LARGE_FETCH_BYTES).await, []);
    let bounds = harness.streams.reads().bounds(ACCOUNT, "S").unwrap();
    assert_eq!((bounds.start_seq, bounds.stable_seq, bounds.last_seq), (1, 6, 6));
    let missing = harness
        .streams
        .reads()
        .fetch(ACCOUNT, "T", 1, LARGE_FETCH_BYTES)
        .await;
    assert_eq!(missing, Err(Error::StreamNotFound));
    // Reading from disk gives the same result.
    let harness = harness.restart().await;
    assert_eq!(summarize(&fetch(&harness, 1, LARGE_FETCH_BYTES).await), all);
    harness.stop().await;
}

#[tokio::test]
async fn fetch_lists_deleted_sequences() {
    let harness = Harness::new().await;
    harness.create_stream("S", |config| config.max_msgs = 6).await;
    harness.publish_batch("S", "S.a", "a b c d").await;
    delete(&harness, 3).await;
    let left = summarize(&fetch(&harness, 3, LARGE_FETCH_BYTES).await);
    assert_eq!(left, [(1, 4, "a b c d".to_owned(), vec![3])]);
    // `max_msgs` removes the first two messages.
    harness.publish_batch("S", "S.a", "e f g h i").await;
    let left = summarize(&fetch(&harness, 1, LARGE_FETCH_BYTES).await);
    assert_eq!(left[0], (1, 4, "a b c d".to_owned(), vec![1, 2, 3]));
    delete(&harness, 4).await;
    assert_eq!(summarize(&fetch(&harness, 1, LARGE_FETCH_BYTES).await)[0].0, 5);
    harness.stop().await;
}

#[tokio::test]
async fn growth_watch_wakes_on_new_messages_and_deletion() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    let mut growth = harness.streams.reads().watch_growth(ACCOUNT, "S").unwrap();
    let waited = tokio::time::timeout(Duration::from_millis(5), growth.wait_for_seq(1)).await;
    assert!(waited.is_err());
    join(growth.wait_for_seq(2), harness.publish_batch("S", "S.a", "a b")).await;
    growth.wait_for_seq(1).await;
    let deleted = async { harness.streams.delete_stream(ACCOUNT, "S").await.unwrap() };
    join(growth.wait_for_seq(9), deleted).await;
    harness.stop().await;
}

#[tokio::test]
async fn consumers_get_the_messages_of_a_record_one_by_one() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.publish("S", "S.b", "first").await.unwrap();
    let many: Vec<String> = (0..1000).map(|number| number.to_string()).collect();
    harness.publish_batch("S", "S.a", &many.join(" ")).await;
    harness.publish_batch("S", "S.a", "x ? z").await;
    harness.publish("S", "S.b", "last").await.unwrap();
    let words = many.iter().map(String::as_str);
    let words = std::iter::once("first").chain(words).chain(["x", "z", "last"]);
    let expected: Vec<(u64, &str)> = (1..=1005).filter(|seq| *seq != 1003).zip(words).collect();
    harness
        .create_consumer("S", "c", |config| config.max_ack_pending = -1)
        .await;
    harness.pull("S", "c", "inbox", 2000);
    let got = harness.recorder.take(expected.len()).await;
    let delivered: Vec<_> = got.iter().map(|got| (got.seq, &*got.payload)).collect();
    assert_eq!(delivered, expected);
    assert_eq!((&*got[1].subject, got[1].pending), ("S.a", 1003));
    // A message from the middle of a record can be redelivered.
    harness.ack("S", "c", &got[500], AckKind::Nak { delay_ns: 0 });
    let again = harness.recorder.take(1).await.remove(0);
    assert_eq!((again.seq, &*again.payload, again.delivered), (501, "499", 2));
    // A consumer can also start in the middle of a record.
    let from = |config: &mut mainstem_streams::config::ConsumerConfig| {
        config.deliver_policy = DeliverPolicy::ByStartSequence;
        config.opt_start_seq = 700;
        config.filter_subject = "S.a".into();
    };
    harness.create_consumer("S", "later", from).await;
    harness.pull("S", "later", "inbox", 1);
    assert_eq!(harness.recorder.take(1).await[0].payload, "698");
    harness.stop().await;
}

#[tokio::test]
async fn gets_and_tails_unpack_batch_records() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.publish_batch("S", "S.a", "a ? c").await;
    harness.publish("S", "S.b", "d").await.unwrap();
    for (get, expected) in [
        (GetMessage::Seq(1), Some("a")),
        (GetMessage::Seq(2), None),
        (GetMessage::Seq(3), Some("c")),
        (GetMessage::LastBySubject("S.a".into()), Some("c")),
    ] {
        let got = harness.streams.reads().get_message(ACCOUNT, "S", get).await.ok();
        let payload = got.as_ref().map(|message| &*message.payload);
        assert_eq!(payload, expected.map(str::as_bytes));
    }
    let mut tail = harness.streams.reads().tail(ACCOUNT, "S", 1).unwrap();
    let mut read = Vec::new();
    while tail.position() <= 4 {
        let messages = tail.next(9).await.unwrap();
        read.extend(messages.into_iter().map(|message| (message.seq, message.payload)));
    }
    let read: Vec<_> = read.iter().map(|(seq, payload)| (*seq, &**payload)).collect();
    assert_eq!(read, [(1, &b"a"[..]), (3, b"c"), (4, b"d")]);
    harness.stop().await;
}

#[tokio::test]
async fn stream_without_subjects_stores_and_delivers() {
    let harness = Harness::new().await;
    let config = StreamConfig {
        name: "S".into(),
        metadata: [(CAPTURES_KEY.into(), "nothing".into())].into(),
        ..StreamConfig::default()
    };
    harness
        .streams
        .create_stream(ACCOUNT, config, false)
        .await
        .unwrap();
    assert_eq!(harness.publish_batch("S", "a.b", "a b").await, 2);
    let harness = harness.restart().await;
    assert_eq!(harness.streams.subjects(ACCOUNT, "S"), Some(Vec::new()));
    assert_eq!(harness.publish_batch("S", "a.b", "c").await, 3);
    harness.create_consumer("S", "c", |_| {}).await;
    harness.pull("S", "c", "inbox", 3);
    let got = harness.recorder.take(3).await;
    assert!(got.iter().map(|got| &*got.payload).eq(["a", "b", "c"]));
    // The stream's name is not captured as a default subject, so another stream can use it.
    assert!(
        harness
            .try_create_stream("T", |config| config.subjects = vec!["S".into()])
            .await
            .is_ok()
    );
    harness.stop().await;
}

#[tokio::test]
async fn write_chain_refuses_everything_after_a_refusal() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    let stream = harness.streams.find(ACCOUNT, "S").unwrap();
    let publish = |payload| Publish {
        conditions: Conditions::default(),
        record: Record::Native(Native {
            subject: b"S.a",
            payload,
            ..Native::default()
        }),
    };
    let limit = |max_store_bytes| AccountLimits {
        max_store_bytes,
        ..AccountLimits::default()
    };
    let stored = |seq| {
        Ok(Stored {
            seq,
            duplicate: false,
        })
    };
    let chain = harness.streams.publishing().start_chain(&stream).unwrap();
    let next = |payload| {
        harness
            .streams
            .publishing()
            .store_next(&chain, &stream, &publish(payload))
    };
    let one = next(b"1");
    let two = next(b"2");
    assert_eq!((two.await, one.await), (stored(2), stored(1)));
    assert!(harness.streams.publishing().is_chain_valid(&chain, &stream));
    harness
        .streams
        .set_account_limits(AccountLimits::default(), &[(ACCOUNT.into(), limit(500))]);
    let long = next(&[b'x'; 1000]);
    let short = next(b"3");
    assert_eq!(short.await, Err(Error::NotAvailable));
    assert_eq!(long.await, Err(Error::AccountResourcesExceeded));
    assert!(!harness.streams.publishing().is_chain_valid(&chain, &stream));
    let chain = harness.streams.publishing().start_chain(&stream).unwrap();
    let next = harness
        .streams
        .publishing()
        .store_next(&chain, &stream, &publish(b"4"));
    assert_eq!(next.await, stored(3));
    harness.stop().await;
}
