//! Reads of old messages must not block publishes. Each test stalls the disk until a publish to another stream is acknowledged.

use std::sync::{Arc, OnceLock};

use futures_util::future::join;
use mainstem_storage::{GroupId, LogStore};
use mainstem_streams::command::Conditions;
use mainstem_streams::config::{ConsumerConfig, DeliverPolicy};
use mainstem_streams::{Error, GetBatch, GetMessage, InfoOptions};

use crate::common::gate::GatedLog;
use crate::common::{ACCOUNT, Harness};

/// A standalone node's group for fsynced streams.
const GROUP: GroupId = GroupId(1);

/// Starts a service with a stream of old messages on two subjects, and a second stream.
async fn setup() -> (Harness, Arc<GatedLog>) {
    let gate = OnceLock::new();
    let harness =
        Harness::simulated(|log| Arc::clone(gate.get_or_init(|| GatedLog::new(log))) as Arc<dyn LogStore>);
    let harness = harness.await;
    harness
        .create_stream("S", |config| config.allow_direct = true)
        .await;
    harness.create_stream("T", |_| {}).await;
    for number in 1..=20 {
        let subject = if number % 4 == 0 { "S.b" } else { "S.a" };
        harness.publish("S", subject, &number.to_string()).await.unwrap();
    }
    (harness, gate.into_inner().unwrap())
}

/// Runs `read`, and publishes while it is blocked on the disk. The disk is released once the publish is acknowledged.
async fn read_and_publish<R>(harness: &Harness, gate: &GatedLog, read: impl Future<Output = R>) -> R {
    gate.close(GROUP);
    let publish = async {
        gate.wait_for_read().await;
        harness.publish("T", "T.a", "x").await.unwrap();
        gate.open();
    };
    let (read, ()) = join(read, publish).await;
    assert!(!gate.timed_out(), "the publish waited for the disk");
    read
}

#[tokio::test]
async fn consumer_disk_reads_do_not_block_publishes() {
    let (harness, gate) = setup().await;
    for (name, filter, seqs) in [
        ("all", "", [1, 2, 3, 4]),
        ("one", "S.b", [4, 8, 12, 16]),
        ("wild", "*.b", [4, 8, 12, 16]),
    ] {
        harness
            .create_consumer("S", name, |config| config.filter_subject = filter.into())
            .await;
        let read = async {
            harness.pull("S", name, "inbox", 4);
            harness.recorder.take(4).await
        };
        let got = read_and_publish(&harness, &gate, read).await;
        let got: Vec<_> = got.iter().map(|got| (got.seq, got.payload.clone())).collect();
        assert_eq!(got, seqs.map(|seq| (seq, seq.to_string())), "{name}");
    }
    harness.stop().await;
}

#[tokio::test]
async fn direct_get_disk_reads_do_not_block_publishes() {
    let (harness, gate) = setup().await;
    let streams = &harness.streams;
    for get in [
        GetMessage::Seq(8),
        GetMessage::NextBySubject {
            subject: "*.b".into(),
            seq: 5,
        },
    ] {
        let read = streams.reads().get_message(ACCOUNT, "S", get.clone());
        let message = read_and_publish(&harness, &gate, read).await.unwrap();
        assert_eq!((message.seq, &message.payload[..]), (8, &b"8"[..]));
        let read = streams.reads().get_message_local(ACCOUNT, "S", &get);
        let message = read_and_publish(&harness, &gate, read).await.unwrap();
        assert_eq!((message.seq, &message.payload[..]), (8, &b"8"[..]));
    }
    let get = GetBatch {
        subjects: vec!["*.b".into()],
        batch: 3,
        ..GetBatch::default()
    };
    let read = async {
        let mut batch = streams.reads().get_batch(ACCOUNT, "S", &get).await.unwrap();
        batch.read().await.unwrap()
    };
    let messages = read_and_publish(&harness, &gate, read).await;
    assert_eq!(
        messages.iter().map(|message| message.seq).collect::<Vec<_>>(),
        [4, 8, 12]
    );
    let options = InfoOptions {
        subjects_filter: Some(">".into()),
        ..InfoOptions::default()
    };
    let info = streams.stream_info(ACCOUNT, "S", &options).await.unwrap();
    assert_eq!(info.subjects.unwrap().total, 2);
    harness.stop().await;
}

/// More subjects than a read visits under the state lock.
const MANY: u64 = 2100;

/// Stores a message on each of `S.1.a` to `S.2100.a`, then on `S.1.a`, `S.1.b` and `S.2.b`, then 300 on `S.c`.
async fn with_many_subjects() -> Harness {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    for number in 1..=MANY {
        harness.send("S", &format!("S.{number}.a"), "", Conditions::default());
    }
    for subject in ["S.1.a", "S.1.b", "S.2.b"] {
        harness.publish("S", subject, "").await.unwrap();
    }
    harness.fill("S", "S.c", 300).await;
    // Only stored subjects count, and a shutdown stores them.
    harness.restart().await
}

async fn take_seqs_and_pending(harness: &Harness, count: usize) -> Vec<(u64, u64)> {
    let got = harness.recorder.take(count).await;
    got.iter().map(|got| (got.seq, got.pending)).collect()
}

#[tokio::test]
async fn wildcard_reads_of_many_subjects_are_exact() {
    let harness = with_many_subjects().await;
    let get = |filter: &str| GetBatch {
        subjects: vec![filter.into()],
        multi_last: true,
        max_subjects: 10,
        ..GetBatch::default()
    };
    let streams = &harness.streams;
    let mut batch = streams
        .reads()
        .get_batch(ACCOUNT, "S", &get("S.*.b"))
        .await
        .unwrap();
    let messages = batch.read().await.unwrap();
    let seqs: Vec<u64> = messages.iter().map(|message| message.seq).collect();
    assert_eq!(seqs, [MANY + 2, MANY + 3]);
    // It would keep the store open during the restart.
    drop(batch);
    let refused = streams.reads().get_batch(ACCOUNT, "S", &get("S.*.a")).await;
    assert!(matches!(refused, Err(Error::TooManySubjects)));

    let sparse = |config: &mut ConsumerConfig| config.filter_subject = "S.*.b".into();
    assert_eq!(
        harness.create_consumer("S", "sparse", sparse).await.num_pending,
        2
    );
    let last = |config: &mut ConsumerConfig| {
        sparse(config);
        config.deliver_policy = DeliverPolicy::Last;
    };
    assert_eq!(harness.create_consumer("S", "last", last).await.num_pending, 1);
    let keys = |config: &mut ConsumerConfig| {
        config.filter_subject = "S.*.a".into();
        config.deliver_policy = DeliverPolicy::LastPerSubject;
    };
    assert_eq!(harness.create_consumer("S", "keys", keys).await.num_pending, MANY);

    // A restart loses what the scans found.
    let harness = harness.restart().await;
    harness.pull("S", "sparse", "inbox", 2);
    assert_eq!(
        take_seqs_and_pending(&harness, 2).await,
        [(MANY + 2, 1), (MANY + 3, 0)]
    );
    let listed = harness.streams.consumers().local_list(ACCOUNT, "S", 0, 10).await;
    let pending: Vec<u64> = listed
        .unwrap()
        .items
        .iter()
        .map(|info| info.num_pending)
        .collect();
    assert_eq!(pending, [MANY, 1, 0]);
    harness.pull("S", "keys", "inbox", 1);
    assert_eq!(take_seqs_and_pending(&harness, 1).await, [(2, MANY - 1)]);

    let watch = |config: &mut ConsumerConfig| {
        keys(config);
        config.deliver_subject = "watcher".into();
    };
    let info = harness.create_consumer("S", "watch", watch).await;
    assert_eq!((info.num_pending, info.delivered.consumer), (MANY, 0));
    assert_eq!(take_seqs_and_pending(&harness, 1).await, [(2, MANY - 1)]);
    harness.stop().await;
}
