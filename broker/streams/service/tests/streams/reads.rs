//! Reads of old messages must not block publishes. Each test stalls the disk until a publish to another stream is acknowledged.

use std::sync::{Arc, OnceLock};

use futures_util::future::join;
use mainstem_storage::{GroupId, LogStore};
use mainstem_streams::{GetBatch, GetMessage, InfoOptions};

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
        let read = streams.get_message(ACCOUNT, "S", get.clone());
        let message = read_and_publish(&harness, &gate, read).await.unwrap();
        assert_eq!((message.seq, &message.payload[..]), (8, &b"8"[..]));
        let read = streams.get_message_local(ACCOUNT, "S", &get);
        let message = read_and_publish(&harness, &gate, read).await.unwrap();
        assert_eq!((message.seq, &message.payload[..]), (8, &b"8"[..]));
    }
    let get = GetBatch {
        subjects: vec!["*.b".into()],
        batch: 3,
        ..GetBatch::default()
    };
    let read = async {
        let mut batch = streams.get_batch(ACCOUNT, "S", &get).await.unwrap();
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
