//! Batch records, read whole and message by message; and write chains.

use std::time::Duration;

use futures_util::future::join;
use mainstem_record::{Native, Record};
use mainstem_streams::command::{Conditions, Publish};
use mainstem_streams::config::{DeliverPolicy, StreamConfig};
use mainstem_streams::{AccountLimits, AckKind, CAPTURES_KEY, Error, Fetched, GetMessage, Kept, Stored};

use crate::common::{ACCOUNT, Bench};

const ALL: u64 = 1 << 20;

async fn fetch(bench: &Bench, from: u64, bytes: u64) -> Vec<Fetched> {
    bench.streams.fetch(ACCOUNT, "S", from, bytes).await.unwrap()
}

/// Returns each record's first and last sequence, content and deleted sequences.
fn shown(fetched: &[Fetched]) -> Vec<(u64, u64, String, Vec<u64>)> {
    let one = |record: &Fetched| {
        let held = match &record.kept {
            Kept::Message { payload, .. } => payload,
            Kept::Batch { data, .. } => data,
        };
        let held = String::from_utf8(held.to_vec()).unwrap();
        (record.first_seq, record.last_seq, held, record.gone.clone())
    };
    fetched.iter().map(one).collect()
}

async fn delete(bench: &Bench, seq: u64) {
    let deleted = bench.streams.delete_message(ACCOUNT, "S", seq, false).await;
    deleted.unwrap();
}

#[tokio::test]
async fn records_are_read_whole_from_any_sequence_in_them() {
    let bench = Bench::new().await;
    bench.stream("S", |_| {}).await;
    assert_eq!(fetch(&bench, 1, ALL).await, []);
    assert_eq!(bench.publish_whole("S", "S.a", "a b c").await, 3);
    bench.publish("S", "S.b", "d").await.unwrap();
    assert_eq!(bench.publish_whole("S", "S.a", "e f").await, 6);
    let record = |first, last, held: &str| (first, last, held.to_owned(), vec![]);
    let all = [record(1, 3, "a b c"), record(4, 4, "d"), record(5, 6, "e f")];
    assert_eq!(shown(&fetch(&bench, 1, ALL).await), all);
    assert_eq!(shown(&fetch(&bench, 3, ALL).await), all);
    assert_eq!(shown(&fetch(&bench, 3, 1).await), all[..1]);
    assert_eq!(shown(&fetch(&bench, 6, ALL).await), all[2..]);
    assert_eq!(fetch(&bench, 7, ALL).await, []);
    let ends = bench.streams.ends(ACCOUNT, "S").unwrap();
    assert_eq!((ends.start_seq, ends.stable_seq, ends.last_seq), (1, 6, 6));
    let missing = bench.streams.fetch(ACCOUNT, "T", 1, ALL).await;
    assert_eq!(missing, Err(Error::StreamNotFound));
    // Reading from disk gives the same result.
    let bench = bench.restart().await;
    assert_eq!(shown(&fetch(&bench, 1, ALL).await), all);
    bench.stop().await;
}

#[tokio::test]
async fn removed_messages_are_named() {
    let bench = Bench::new().await;
    bench.stream("S", |config| config.max_msgs = 6).await;
    bench.publish_whole("S", "S.a", "a b c d").await;
    delete(&bench, 3).await;
    let left = shown(&fetch(&bench, 3, ALL).await);
    assert_eq!(left, [(1, 4, "a b c d".to_owned(), vec![3])]);
    // `max_msgs` removes the first two messages.
    bench.publish_whole("S", "S.a", "e f g h i").await;
    let left = shown(&fetch(&bench, 1, ALL).await);
    assert_eq!(left[0], (1, 4, "a b c d".to_owned(), vec![1, 2, 3]));
    delete(&bench, 4).await;
    assert_eq!(shown(&fetch(&bench, 1, ALL).await)[0].0, 5);
    bench.stop().await;
}

#[tokio::test]
async fn who_waits_for_a_stream_hears_that_it_has_grown() {
    let bench = Bench::new().await;
    bench.stream("S", |_| {}).await;
    let mut growth = bench.streams.growth(ACCOUNT, "S").unwrap();
    let waited = tokio::time::timeout(Duration::from_millis(5), growth.reaches(1)).await;
    assert!(waited.is_err());
    join(growth.reaches(2), bench.publish_whole("S", "S.a", "a b")).await;
    growth.reaches(1).await;
    let deleted = async { bench.streams.delete_stream(ACCOUNT, "S").await.unwrap() };
    join(growth.reaches(9), deleted).await;
    bench.stop().await;
}

#[tokio::test]
async fn consumers_get_the_messages_of_a_record_one_by_one() {
    let bench = Bench::new().await;
    bench.stream("S", |_| {}).await;
    bench.publish("S", "S.b", "first").await.unwrap();
    let many: Vec<String> = (0..1000).map(|number| number.to_string()).collect();
    bench.publish_whole("S", "S.a", &many.join(" ")).await;
    bench.publish_whole("S", "S.a", "x ? z").await;
    bench.publish("S", "S.b", "last").await.unwrap();
    let words = many.iter().map(String::as_str);
    let words = std::iter::once("first").chain(words).chain(["x", "z", "last"]);
    let expected: Vec<(u64, &str)> = (1..=1005).filter(|seq| *seq != 1003).zip(words).collect();
    bench
        .consumer("S", "c", |config| config.max_ack_pending = -1)
        .await;
    bench.pull("S", "c", "inbox", 2000);
    let got = bench.outlet.take(expected.len()).await;
    let told: Vec<_> = got.iter().map(|got| (got.seq, &*got.payload)).collect();
    assert_eq!(told, expected);
    assert_eq!((&*got[1].subject, got[1].pending), ("S.a", 1003));
    // A message from the middle of a record can be redelivered.
    bench.ack("S", "c", &got[500], AckKind::Nak { delay_ns: 0 });
    let again = bench.outlet.take(1).await.remove(0);
    assert_eq!((again.seq, &*again.payload, again.delivered), (501, "499", 2));
    // A consumer can also start in the middle of a record.
    let from = |config: &mut mainstem_streams::config::ConsumerConfig| {
        config.deliver_policy = DeliverPolicy::ByStartSequence;
        config.opt_start_seq = 700;
        config.filter_subject = "S.a".into();
    };
    bench.consumer("S", "later", from).await;
    bench.pull("S", "later", "inbox", 1);
    assert_eq!(bench.outlet.take(1).await[0].payload, "698");
    bench.stop().await;
}

#[tokio::test]
async fn single_messages_and_tails_see_them_as_well() {
    let bench = Bench::new().await;
    bench.stream("S", |_| {}).await;
    bench.publish_whole("S", "S.a", "a ? c").await;
    bench.publish("S", "S.b", "d").await.unwrap();
    for (get, expected) in [
        (GetMessage::Seq(1), Some("a")),
        (GetMessage::Seq(2), None),
        (GetMessage::Seq(3), Some("c")),
        (GetMessage::LastBySubject("S.a".into()), Some("c")),
    ] {
        let got = bench.streams.get_message(ACCOUNT, "S", get).await.ok();
        let payload = got.as_ref().map(|message| &*message.payload);
        assert_eq!(payload, expected.map(str::as_bytes));
    }
    let mut tail = bench.streams.tail(ACCOUNT, "S", 1).unwrap();
    let mut read = Vec::new();
    while tail.position() <= 4 {
        let messages = tail.next(9).await.unwrap();
        read.extend(messages.into_iter().map(|message| (message.seq, message.payload)));
    }
    let read: Vec<_> = read.iter().map(|(seq, payload)| (*seq, &**payload)).collect();
    assert_eq!(read, [(1, &b"a"[..]), (3, b"c"), (4, b"d")]);
    bench.stop().await;
}

#[tokio::test]
async fn a_stream_that_captures_nothing_is_one_all_the_same() {
    let bench = Bench::new().await;
    let config = StreamConfig {
        name: "S".into(),
        metadata: [(CAPTURES_KEY.into(), "nothing".into())].into(),
        ..StreamConfig::default()
    };
    bench.streams.create_stream(ACCOUNT, config, false).await.unwrap();
    assert_eq!(bench.publish_whole("S", "a.b", "a b").await, 2);
    let bench = bench.restart().await;
    assert_eq!(bench.streams.subjects(ACCOUNT, "S"), Some(Vec::new()));
    assert_eq!(bench.publish_whole("S", "a.b", "c").await, 3);
    bench.consumer("S", "c", |_| {}).await;
    bench.pull("S", "c", "inbox", 3);
    let got = bench.outlet.take(3).await;
    assert!(got.iter().map(|got| &*got.payload).eq(["a", "b", "c"]));
    // The stream's name is not captured as a default subject, so another stream can use it.
    assert!(
        bench
            .try_stream("T", |config| config.subjects = vec!["S".into()])
            .await
            .is_ok()
    );
    bench.stop().await;
}

#[tokio::test]
async fn nothing_overtakes_what_a_chain_has_lost() {
    let bench = Bench::new().await;
    bench.stream("S", |_| {}).await;
    let stream = bench.streams.find(ACCOUNT, "S").unwrap();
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
    let chain = bench.streams.chain(&stream).unwrap();
    let next = |payload| bench.streams.store_next(&chain, &stream, &publish(payload));
    let (one, two) = (next(b"1"), next(b"2"));
    assert_eq!((two.await, one.await), (stored(2), stored(1)));
    assert!(bench.streams.may_go_on(&chain, &stream));
    bench
        .streams
        .set_account_limits(AccountLimits::default(), &[(ACCOUNT.into(), limit(500))]);
    let (long, short) = (next(&[b'x'; 1000]), next(b"3"));
    assert_eq!(short.await, Err(Error::NotAvailable));
    assert_eq!(long.await, Err(Error::AccountResourcesExceeded));
    assert!(!bench.streams.may_go_on(&chain, &stream));
    let chain = bench.streams.chain(&stream).unwrap();
    let next = bench.streams.store_next(&chain, &stream, &publish(b"4"));
    assert_eq!(next.await, stored(3));
    bench.stop().await;
}
