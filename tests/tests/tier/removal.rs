//! Retention and deletions remove objects after `delete_delay`, and no others.

use anyhow::{Context, Result, ensure};
use mainstem_tests::bucket::MemoryBucket;
use mainstem_tests::protocols::numbered::{ErrorCode, Topic};
use mainstem_tests::protocols::retry;
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::json;

use super::support::{RECORDS, Site, TIERED, topic_metric};

const TOPICS: [&str; 6] = ["kept", "by_age", "by_size", "truncated", "deleted", "disabled"];
/// An offset in the middle of a batch, and beyond the first object.
const NEW_START: u64 = 150;

/// Creates the [`TOPICS`], and returns them once each has objects.
fn offload_topics(site: &Site) -> Result<Vec<Topic>> {
    let mut topics = Vec::new();
    for name in TOPICS {
        let mut topic = Topic::create(&site.nodes, name, TIERED)?;
        topic.produce(0..RECORDS)?;
        topics.push(topic);
    }
    for name in TOPICS {
        site.await_offloaded(name, RECORDS)?;
    }
    assert_eq!(site.first_objects().len(), TOPICS.len());
    Ok(topics)
}

/// Retires at least the first object of each topic but `kept`, in the way that its name says.
fn retire_objects(topics: &mut [Topic]) -> Result<()> {
    let [_kept, by_age, by_size, truncated, deleted, disabled] = topics else {
        unreachable!("there are six topics");
    };
    by_age.configure(&[("retention.ms", "100")])?;
    by_size.configure(&[("retention.bytes", "200000")])?;
    truncated.delete_records_before(NEW_START)?;
    deleted.delete()?;
    disabled.configure(&[
        ("remote.storage.enable", "false"),
        ("remote.log.delete.on.disable", "true"),
    ])?;

    assert_eq!(truncated.start_offset()?, NEW_START);
    assert_eq!(
        truncated.fetch_once(&[("truncated", 0)])?[0].code,
        ErrorCode::OFFSET_OUT_OF_RANGE
    );
    truncated.check(NEW_START..RECORDS)?;
    retry(WAIT_TIMEOUT, || {
        ensure!(by_age.start_offset()? == RECORDS, "by_age keeps records");
        Ok(())
    })?;
    for topic in [by_size, disabled] {
        // The start may rise again between the two requests.
        retry(WAIT_TIMEOUT, || {
            let start = topic.start_offset()?;
            ensure!((1..RECORDS).contains(&start), "{} starts at {start}", topic.name);
            topic.check(start..RECORDS)
        })?;
    }
    Ok(())
}

#[test]
fn retired_objects_are_deleted_and_all_others_stay() -> Result<()> {
    let site = Site::start()?;
    let unrelated = [
        "mainstem/00000000000000ff/00000000000000000002-00000000000000ff",
        "other/notes",
    ];
    for key in unrelated {
        site.bucket.insert(key, b"unrelated");
    }
    let mut topics = offload_topics(&site)?;
    retire_objects(&mut topics)?;

    // Only `kept`, `by_size` and `truncated` still have objects.
    retry(WAIT_TIMEOUT, || {
        let is_done = site.first_objects().len() == 1 && site.directories().len() == 3 + unrelated.len();
        ensure!(is_done, "{:#?}", site.bucket.keys());
        Ok(())
    })?;
    let keys = site.bucket.keys();
    assert!(
        unrelated.map(str::to_owned).iter().all(|key| keys.contains(key)),
        "{keys:#?}"
    );
    topics[0].check(0..RECORDS)?;
    assert_eq!(site.alarm("object_damaged"), Some(0));
    Ok(())
}

#[test]
fn deleting_a_topic_leaves_the_other_keys_in_its_directory() -> Result<()> {
    let site = Site::start()?;
    let mut topic = site.offloaded_topic()?;
    let directory = site.directories().pop_first().context("no directory")?;
    // More keys than fit a listing precede the objects.
    let mut others = Vec::from_iter((0..1100).map(|number| format!("{directory}/.note-{number}")));
    others.extend(["", "z/"].map(|folder| format!("{directory}/{folder}")));
    others.push(format!("{}.bak", site.first_objects()[0]));
    others.sort();
    for key in &others {
        site.bucket.insert(key, b"");
    }
    topic.delete()?;
    site.nodes[0].await_log("deleted the objects of a deleted partition")?;
    assert_eq!(site.bucket.keys(), others);
    Ok(())
}

#[test]
fn retired_objects_stay_until_the_delete_delay_has_passed() -> Result<()> {
    let site = Site::start_with(MemoryBucket::start()?, json!({"delete_delay": "1h"}))?;
    let mut topics = offload_topics(&site)?;
    let before = site.bucket.keys();
    retire_objects(&mut topics)?;

    // Each round of uploads shows that maintenance, which also deletes, has run again.
    for round in 1..3 {
        topics[0].produce(round * RECORDS..(round + 1) * RECORDS)?;
        site.await_offloaded("kept", (round + 1) * RECORDS)?;
    }
    let after = site.bucket.keys();
    assert!(
        before.iter().all(|key| after.contains(key)),
        "{before:#?} became {after:#?}"
    );
    Ok(())
}

#[test]
fn objects_stay_readable_after_uploads_are_turned_off() -> Result<()> {
    let site = Site::start()?;
    let mut topic = site.offloaded_topic()?;
    topic.configure(&[("remote.storage.enable", "false")])?;
    let mut paused = Topic::create(
        &site.nodes,
        "paused",
        &[TIERED, &[("remote.log.copy.disable", "true")]].concat(),
    )?;
    paused.produce(0..RECORDS)?;
    topic.produce(RECORDS..2 * RECORDS)?;

    // Another topic's uploads show that these two had their turn.
    Topic::create(&site.nodes, "active", TIERED)?.produce(0..RECORDS)?;
    site.await_offloaded("active", RECORDS)?;
    assert_eq!(site.directories().len(), 2, "{:#?}", site.bucket.keys());
    assert!(topic_metric(&site.nodes, "remote_bytes", "t") < (RECORDS + 64) * 1024);
    topic.check(0..2 * RECORDS)
}
