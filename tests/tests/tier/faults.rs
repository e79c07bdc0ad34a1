//! A failing bucket delays uploads and the readers of old records. It loses nothing, and no reader skips a record.

use anyhow::{Context, Result, ensure};
use mainstem_tests::bucket::{Fault, MemoryBucket};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::jetstream::Api;
use mainstem_tests::protocols::numbered::{ErrorCode, Topic};
use mainstem_tests::protocols::retry;
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::watch;
use serde_json::json;

use super::support::{RECORDS, Site, TIERED, await_topic_metric, metric, numbers, topic_metric};

const UNAVAILABLE: &str = "bucket_unavailable";
const DAMAGED: &str = "object_damaged";
/// JetStream's error code for "temporarily unavailable".
const TEMPORARILY_UNAVAILABLE: u64 = 10008;

/// Fetches `t` from its start until that fails with the retriable storage error. No record may arrive meanwhile.
fn await_storage_error(topic: &mut Topic) -> Result<()> {
    let deadline = Deadline::start();
    loop {
        let fetched = topic.fetch_once(&[("t", 0)])?.remove(0);
        ensure!(fetched.records.is_empty(), "{fetched:?}");
        if fetched.code == ErrorCode::KAFKA_STORAGE_ERROR {
            return Ok(());
        }
        assert_eq!(fetched.code, ErrorCode::NONE);
        deadline.check()?;
    }
}

#[test]
fn a_node_starts_without_its_bucket_and_keeps_records_until_it_returns() -> Result<()> {
    let bucket = MemoryBucket::start()?;
    bucket.inject(Fault::Down);
    let site = Site::start_with(bucket, json!({}))?;
    let mut topic = Topic::create(&site.nodes, "t", TIERED)?;
    topic.produce(0..RECORDS)?;
    site.await_alarm(UNAVAILABLE, true)?;
    await_topic_metric(&site.nodes, "backlog_bytes", "t", RECORDS * 1024)?;
    assert_eq!(topic_metric(&site.nodes, "remote_bytes", "t"), 0);
    topic.check(0..RECORDS)?;
    watch::get_text(&site.nodes[0], "/healthz")?;

    site.bucket.heal();
    site.await_alarm(UNAVAILABLE, false)?;
    site.await_offloaded("t", RECORDS)?;
    topic.check(0..RECORDS)
}

#[tokio::test]
async fn a_hanging_bucket_delays_only_the_readers_of_evicted_records() -> Result<()> {
    let mut site = Site::start()?;
    site.offloaded_topic()?;
    let mut topic = site.restart()?;
    site.bucket.inject(Fault::Hang);

    let mut live = Topic::create(&site.nodes, "live", TIERED)?;
    for offset in 0..3 {
        live.produce(offset..offset + 1)?;
        let fetched = topic.fetch_once(&[("t", 0), ("live", offset)])?;
        ensure!(
            fetched[0].records.is_empty() && fetched[1].records.len() == 1,
            "{fetched:?}"
        );
    }
    topic.produce(RECORDS..RECORDS + 1)?;
    topic.check(RECORDS - 1..RECORDS + 1)?;
    let mut api = Api::open(&site.nodes[0]).await?;
    api.call_refused(TEMPORARILY_UNAVAILABLE, "STREAM.MSG.GET.t", &json!({"seq": 1}))
        .await?;
    assert!(site.bucket.faulted_requests() > 0);

    site.bucket.heal();
    topic.check(0..RECORDS + 1)
}

/// Reads and uploads during `fault`, and checks that both continue afterwards where they stopped.
async fn check_nothing_is_skipped(fault: Fault) -> Result<()> {
    let mut site = Site::start()?;
    site.offloaded_topic()?;
    let mut topic = site.restart()?;
    site.bucket.inject(fault);

    let mut api = Api::open(&site.nodes[0]).await?;
    api.consumer("t", "c", json!({"durable_name": "c", "ack_policy": "none"}))
        .await?;
    let pull = api.pull("t", "c", json!({"batch": 2 * RECORDS})).await?;
    topic.produce(RECORDS..2 * RECORDS)?;
    await_storage_error(&mut topic)?;
    site.await_alarm(UNAVAILABLE, true)?;
    await_topic_metric(&site.nodes, "backlog_bytes", "t", RECORDS * 1024)?;
    assert!(metric(&site.nodes, "request_errors_total", "operation=\"get\"") > Some(0));
    assert_eq!(site.alarm(DAMAGED), Some(0));

    site.bucket.heal();
    let mut messages = Vec::new();
    for _ in 0..2 * RECORDS {
        messages.push(api.next(&pull).await?);
    }
    assert_eq!(numbers(&messages)?, Vec::from_iter(0..2 * RECORDS));
    site.await_offloaded("t", 2 * RECORDS)?;
    topic.check(0..2 * RECORDS)?;
    site.await_alarm(UNAVAILABLE, false)
}

#[tokio::test]
async fn nothing_is_skipped_after_503s() -> Result<()> {
    check_nothing_is_skipped(Fault::SlowDown).await
}

#[tokio::test]
async fn nothing_is_skipped_after_truncated_bodies() -> Result<()> {
    check_nothing_is_skipped(Fault::TruncatedBody).await
}

#[test]
fn the_objects_of_late_puts_are_never_used_and_are_deleted() -> Result<()> {
    let site = Site::start()?;
    site.bucket.inject(Fault::LatePut);
    let mut topic = Topic::create(&site.nodes, "t", TIERED)?;
    topic.produce(0..RECORDS)?;
    retry(WAIT_TIMEOUT, || {
        site.bucket.late_keys().pop().context("no late PUT")
    })?;
    assert_eq!(topic_metric(&site.nodes, "remote_bytes", "t"), 0);

    site.bucket.heal();
    site.await_offloaded("t", RECORDS)?;
    retry(WAIT_TIMEOUT, || {
        let keys = site.bucket.keys();
        let late = site.bucket.late_keys();
        ensure!(!late.iter().any(|key| keys.contains(key)), "{late:?} in {keys:?}");
        Ok(())
    })?;
    topic.check(0..RECORDS)
}

#[test]
fn records_stay_local_while_the_bucket_corrupts_uploads() -> Result<()> {
    let site = Site::start()?;
    site.bucket.inject(Fault::CorruptPut);
    let mut topic = Topic::create(&site.nodes, "t", TIERED)?;
    topic.produce(0..RECORDS)?;
    site.await_alarm(UNAVAILABLE, true)?;
    assert_eq!(topic_metric(&site.nodes, "remote_bytes", "t"), 0);

    site.bucket.heal();
    site.await_offloaded("t", RECORDS)?;
    topic.check(0..RECORDS)
}

/// Checks that the damaged first object of `t` stalls its readers and nothing else, until DeleteRecords passes it.
async fn check_damage_is_contained(site: &Site, topic: &mut Topic) -> Result<()> {
    const BEYOND_FIRST_OBJECT: u64 = 100;
    await_storage_error(topic)?;
    site.await_alarm(DAMAGED, true)?;
    await_topic_metric(&site.nodes, "damaged_objects", "t", 1)?;
    let mut api = Api::open(&site.nodes[0]).await?;
    api.call_refused(TEMPORARILY_UNAVAILABLE, "STREAM.MSG.GET.t", &json!({"seq": 1}))
        .await?;
    api.consumer("t", "c", json!({"durable_name": "c", "ack_policy": "none"}))
        .await?;
    let pull = api.pull("t", "c", json!({"batch": 1})).await?;

    watch::get_text(&site.nodes[0], "/healthz")?;
    topic.produce(RECORDS..RECORDS + 1)?;
    topic.check(BEYOND_FIRST_OBJECT..RECORDS + 1)?;
    assert_eq!(topic.start_offset()?, 0);

    topic.delete_records_before(BEYOND_FIRST_OBJECT)?;
    assert_eq!(numbers(&[api.next(&pull).await?])?, [BEYOND_FIRST_OBJECT]);
    site.await_alarm(DAMAGED, false)
}

#[tokio::test]
async fn the_periodic_check_reports_a_missing_object_which_stalls_only_its_readers() -> Result<()> {
    let mut site = Site::start()?;
    site.offloaded_topic()?;
    site.bucket.remove(&site.first_objects()[0])?;
    let mut topic = site.restart()?;
    site.await_alarm(DAMAGED, true)?;
    check_damage_is_contained(&site, &mut topic).await
}

#[tokio::test]
async fn a_corrupt_object_is_never_served_and_stalls_only_its_readers() -> Result<()> {
    let mut site = Site::start()?;
    site.offloaded_topic()?;
    site.bucket.corrupt(&site.first_objects()[0])?;
    let mut topic = site.restart()?;
    check_damage_is_contained(&site, &mut topic).await
}

/// Uploads the topic `t` without evicting it, and removes its first object from the bucket. Returns the topic and that key.
fn lose_object_of_local_records(site: &Site) -> Result<(Topic, String)> {
    let mut topic = Topic::create(&site.nodes, "t", &[("remote.storage.enable", "true")])?;
    topic.produce(0..RECORDS)?;
    // The second upload starts after the first is committed.
    retry(WAIT_TIMEOUT, || {
        ensure!(site.bucket.keys().len() > 1, "no second object");
        Ok(())
    })?;
    let key = site.first_objects().pop().context("no first object")?;
    site.bucket.remove(&key)?;
    Ok((topic, key))
}

#[test]
fn the_periodic_check_has_a_missing_object_of_local_records_replaced() -> Result<()> {
    let site = Site::start()?;
    let (mut topic, key) = lose_object_of_local_records(&site)?;
    site.nodes[0].await_log("will be replaced from the local messages")?;
    site.await_alarm(DAMAGED, false)?;
    topic.configure(TIERED)?;
    site.await_offloaded("t", RECORDS)?;
    assert!(!site.bucket.keys().contains(&key));
    topic.check(0..RECORDS)
}

#[test]
fn records_are_not_evicted_before_their_missing_object_is_replaced() -> Result<()> {
    let site = Site::start_with(MemoryBucket::start()?, json!({"check_interval": "24h"}))?;
    let (mut topic, _) = lose_object_of_local_records(&site)?;
    // Retention has taken the object's first records, so the replacement differs from it.
    topic.delete_records_before(10)?;
    topic.configure(TIERED)?;
    site.await_offloaded("t", RECORDS)?;
    topic.check(10..RECORDS)?;
    site.await_alarm(DAMAGED, false)
}
