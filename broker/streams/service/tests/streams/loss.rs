//! Repair of a damaged state store, with a complete log and with a partly reclaimed one.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::common::{ACCOUNT, Harness, store_options};
use futures_util::future::join_all;
use mainstem_storage::Storage;
use mainstem_streams::{Error, GetMessage, Options};

const SEGMENT_BYTES: u64 = 256 << 10;
const SUBJECTS: usize = 2000;
/// Low enough that the messages are spread over many log entries.
const MAX_IN_FLIGHT: usize = 10;

fn options() -> Options {
    let mut options = Options {
        clean_interval: Duration::from_millis(10),
        ..Options::default()
    };
    options.raft.snapshot_bytes = 128 << 10;
    options.raft.dirty_bytes = 64 << 10;
    options
}

/// Fills a stream with messages that are retained, and returns their payloads by sequence.
async fn fill_retained_stream(harness: &Harness) -> BTreeMap<u64, String> {
    harness
        .create_stream("kept", |config| config.max_msgs_per_subject = 1)
        .await;
    harness.create_consumer("kept", "reader", |_| {}).await;
    let mut kept = BTreeMap::new();
    for first in (0..SUBJECTS).step_by(MAX_IN_FLIGHT) {
        let publishes = (first..SUBJECTS).take(MAX_IN_FLIGHT).map(async |number| {
            let payload = format!("{number} {}", "p".repeat(number % 300));
            let subject = format!("kept.{number}");
            let stored = harness.publish("kept", &subject, &payload).await.unwrap();
            (stored.seq, payload)
        });
        kept.extend(join_all(publishes).await);
    }
    kept
}

/// Publishes short-lived messages until log segments have been reclaimed.
async fn churn(harness: &Harness) {
    harness.create_stream("churn", |config| config.max_msgs = 1).await;
    let payload = "c".repeat(20_000);
    while harness.segments_freed() < 6 {
        harness.publish("churn", "churn.a", &payload).await.unwrap();
    }
}

fn largest_table(directory: &Path) -> PathBuf {
    let tables = fs::read_dir(directory.join("state")).unwrap();
    let tables = tables.map(|entry| entry.unwrap().path());
    let tables = tables.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    tables
        .max_by_key(|path| fs::metadata(path).unwrap().len())
        .unwrap()
}

/// Flips a bit `percent` of the way through the largest state file, then repairs the store. Returns the loss report.
async fn damage_and_repair(directory: &Path, percent: usize) -> Vec<String> {
    let table = largest_table(directory);
    let mut bytes = fs::read(&table).unwrap();
    let at = bytes.len() * percent / 100;
    bytes[at] ^= 1;
    fs::write(&table, bytes).unwrap();
    let options = mainstem_storage::Options {
        accept_loss: true,
        ..store_options(SEGMENT_BYTES)
    };
    let store = Storage::open(directory, options).unwrap();
    assert!(!store.lost_rows().is_empty(), "nothing is lost at {percent}%");
    let report = mainstem_streams::accept_loss(&store).await;
    store.close().unwrap();
    report.unwrap()
}

/// Checks that the surviving messages are intact and that the stream's counts match. Returns their number.
async fn check(harness: &Harness, kept: &BTreeMap<u64, String>) -> u64 {
    let mut found = 0;
    for (seq, payload) in kept {
        match harness
            .streams
            .reads()
            .get_message(ACCOUNT, "kept", GetMessage::Seq(*seq))
            .await
        {
            Ok(message) => {
                assert_eq!(&message.payload[..], payload.as_bytes());
                let subject = String::from_utf8(message.subject.to_vec()).unwrap();
                let last = GetMessage::LastBySubject(subject.into());
                let last = harness
                    .streams
                    .reads()
                    .get_message(ACCOUNT, "kept", last)
                    .await
                    .unwrap();
                assert_eq!(last.seq, *seq);
                found += 1;
            }
            Err(error) => assert_eq!(error, Error::NoMessageFound),
        }
    }
    let state = harness.info("kept").await.state;
    assert_eq!((state.msgs, state.num_subjects), (found, found));
    found
}

#[tokio::test]
async fn state_is_rebuilt_from_a_complete_log() {
    let options = Options {
        clean_interval: Duration::from_secs(3600),
        ..options()
    };
    let mut harness = Harness::with_segments(options, SEGMENT_BYTES).await;
    let kept = fill_retained_stream(&harness).await;
    for percent in [1, 30, 60] {
        harness = harness
            .restart_after(async |directory| {
                let report = damage_and_repair(directory, percent).await;
                assert!(
                    report.iter().any(|line| line.contains("which is complete")),
                    "{report:?}"
                );
            })
            .await;
        assert_eq!(check(&harness, &kept).await, SUBJECTS as u64);
        harness.consumer_info("kept", "reader").await;
    }
    harness.publish("kept", "kept.new", "new").await.unwrap();
    harness.stop().await;
}

#[tokio::test]
async fn unrecoverable_messages_are_reported_as_lost() {
    for percent in [1, 20, 40, 60, 80] {
        let harness = Harness::with_segments(options(), SEGMENT_BYTES).await;
        let kept = fill_retained_stream(&harness).await;
        churn(&harness).await;
        let mut report = Vec::new();
        let harness = harness
            .restart_after(async |directory| report = damage_and_repair(directory, percent).await)
            .await;
        let found = check(&harness, &kept).await;
        println!("{percent}%: {found} left, {report:?}");
        let gone = SUBJECTS as u64 - found;
        let reports_loss = |line: &String| line.contains("kept") && line.contains("lost");
        assert!(
            gone == 0 || report.iter().any(reports_loss),
            "{gone} gone: {report:?}"
        );
        harness.publish("kept", "kept.new", "new").await.unwrap();
        let harness = harness.restart().await;
        harness.publish("kept", "kept.newer", "newer").await.unwrap();
        harness.stop().await;
    }
}
