//! Every kind of reader gets the records that are only in the bucket, in order and without gaps.

use anyhow::{Result, ensure};
use mainstem_tests::clients::Client::Python;
use mainstem_tests::jetstream::{Api, consumer_config, encode_publish};
use mainstem_tests::kafka;
use mainstem_tests::protocols::numbered::{FIRST_TIME_MS, Topic, number_of, value};
use mainstem_tests::protocols::retry;
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::{Value, json};

use super::support::{
    RECORDS, Site, TIERED, check_consumer, get_number, metric, numbers, topic_metric, update_stream,
};
use crate::management::support::Api as AdminApi;

const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const HOUR_NS: u64 = 3_600_000_000_000;

#[test]
fn kafka_fetches_and_finds_evicted_records_before_and_after_a_restart() -> Result<()> {
    let mut site = Site::start()?;
    Topic::create(&site.nodes, "plain", &[])?.produce(0..RECORDS)?;
    let mut topic = site.offloaded_topic()?;
    assert!(topic_metric(&site.nodes, "local_bytes", "t") < RECORDS * 1024 * 2 / 3);
    assert_eq!(site.directories().len(), 1, "only a topic that opted in uploads");

    assert_eq!(topic.start_offset()?, 0);
    assert!((RECORDS / 3..RECORDS).contains(&topic.offset_at(EARLIEST_LOCAL)?));
    for offset in [0, 21, 100, RECORDS - 1] {
        assert_eq!(topic.offset_at(FIRST_TIME_MS + offset as i64)?, offset);
    }
    topic.check(0..RECORDS)?;
    topic.check(21..RECORDS)?;
    for operation in ["put", "get"] {
        let label = format!("operation=\"{operation}\"");
        assert!(metric(&site.nodes, "requests_total", &label) > Some(0));
        assert!(metric(&site.nodes, "transferred_bytes_total", &label) > Some(0));
        assert_eq!(metric(&site.nodes, "request_errors_total", &label), Some(0));
    }

    let mut topic = site.restart()?;
    topic.check(0..RECORDS)?;
    topic.produce(RECORDS..2 * RECORDS)?;
    site.await_offloaded("t", 2 * RECORDS)?;
    topic.check(0..2 * RECORDS)
}

#[tokio::test]
async fn jetstream_consumers_and_gets_read_evicted_messages() -> Result<()> {
    let site = Site::start()?;
    site.offloaded_topic()?;
    let mut api = Api::open(&site.nodes[0]).await?;
    let state = api.state("t").await?;
    ensure!(state["first_seq"] == 1 && state["messages"] == RECORDS, "{state}");
    assert_eq!(get_number(&mut api, "t", json!({"seq": 22})).await?, 21);
    check_consumer(&mut api, "t", 0..RECORDS).await?;

    let by_time =
        json!({"ack_policy": "none", "deliver_policy": "by_start_time", "opt_start_time": state["first_ts"]});
    api.consumer("t", "by_time", by_time).await?;
    let (messages, _) = api.fetch("t", "by_time", json!({"batch": 1})).await?;
    assert_eq!(numbers(&messages)?, [0]);

    let updated = update_stream(&mut api, "t", json!({"allow_direct": true})).await?;
    ensure!(updated["error"].is_null(), "{updated}");
    let message = api
        .request("$JS.API.DIRECT.GET.t", &[], br#"{"seq": 100}"#)
        .await?;
    assert_eq!(number_of(&message.payload)?, 99);

    let inbox = api.subscribe("batch").await?;
    let request = json!({"seq": 1, "batch": RECORDS}).to_string();
    api.send_raw(&encode_publish(
        "$JS.API.DIRECT.GET.t",
        "batch",
        &[],
        request.as_bytes(),
    ))
    .await?;
    for number in 0..RECORDS {
        let message = api.next(&inbox).await?;
        assert_eq!(number_of(&message.payload)?, number);
        let pending = (RECORDS - 1 - number).to_string();
        assert_eq!(message.header("Nats-Num-Pending"), Some(pending.as_str()));
    }
    assert_eq!(api.next(&inbox).await?.status(), Some(204));
    Ok(())
}

#[tokio::test]
async fn eviction_keeps_a_consumers_unacknowledged_and_pending_messages() -> Result<()> {
    const HELD: u64 = 32;
    let site = Site::start()?;
    let mut topic = Topic::create(&site.nodes, "t", &[("remote.storage.enable", "true")])?;
    topic.produce(0..RECORDS)?;
    let mut api = Api::open(&site.nodes[0]).await?;
    let config =
        json!({"durable_name": "c", "ack_policy": "explicit", "ack_wait": HOUR_NS, "max_ack_pending": HELD});
    api.consumer("t", "c", config).await?;
    let (held, _) = api.fetch("t", "c", json!({"batch": HELD})).await?;

    topic.configure(TIERED)?;
    site.await_offloaded("t", RECORDS)?;
    let info = api.consumer_info("t", "c").await?;
    ensure!(
        info["num_ack_pending"] == HELD && info["num_pending"] == RECORDS - HELD,
        "{info}"
    );

    // At `max_ack_pending`, only the redelivery can arrive.
    api.send(&held[0].reply, "-NAK").await?;
    let (again, _) = api.fetch("t", "c", json!({"batch": 1})).await?;
    assert_eq!(numbers(&again)?, [0]);
    assert_eq!(again[0].delivery_count()?, 2);

    let mut unacknowledged = held;
    for first in (HELD..RECORDS).step_by(HELD as usize) {
        for message in &unacknowledged {
            api.send(&message.reply, "+ACK").await?;
        }
        (unacknowledged, _) = api.fetch("t", "c", json!({"batch": HELD})).await?;
        assert_eq!(numbers(&unacknowledged)?, Vec::from_iter(first..first + HELD));
        assert_eq!(
            unacknowledged[0].ack_subject_field(6)?,
            RECORDS - 1 - first,
            "pending"
        );
    }
    Ok(())
}

#[tokio::test]
async fn mirrors_sources_and_forwarding_copy_evicted_records() -> Result<()> {
    let site = Site::start()?;
    let mut topic = site.offloaded_topic()?;
    let mut api = Api::open(&site.nodes[0]).await?;
    api.call_ok(
        "STREAM.CREATE.mirror",
        &json!({"name": "mirror", "mirror": {"name": "t"}}),
    )
    .await?;
    api.stream("sourced", json!({"sources": [{"name": "t"}]})).await?;
    api.stream("forwarded", json!({})).await?;
    topic.configure(&[("mainstem.to", "forwarded.all")])?;
    for copy in ["mirror", "sourced", "forwarded"] {
        api.until_state(copy, |state| state["messages"] == RECORDS)
            .await?;
        check_consumer(&mut api, copy, 0..RECORDS).await?;
    }
    Ok(())
}

#[test]
fn lag_search_and_share_groups_include_evicted_records() -> Result<()> {
    let site = Site::start()?;
    site.offloaded_topic()?;
    let admin = AdminApi::new(&site.nodes[0])?;
    let reset = json!({"group": "g", "topic": "t", "to": "position", "position": 21});
    retry(WAIT_TIMEOUT, || admin.create("offsets/reset", &reset))?;
    admin.await_matching("group?name=g", &json!({"lag": RECORDS - 21}))?;

    let page = admin.get("messages?kind=topic&name=t&position=0&limit=1")?;
    ensure!(page["items"][0]["position"] == "0", "{page}");
    let export = admin
        .0
        .get("/api/v1/messages/export?kind=topic&name=t&search=0000000021")?;
    let found: Value = export.ok()?;
    ensure!(found["position"] == "21", "{found}");

    let mut reader = Python.program("kafka_share_reader")?;
    reader.args([
        kafka::address(&site.nodes[0])?.to_string(),
        "t".to_owned(),
        RECORDS.to_string(),
    ]);
    let values = kafka::run(&mut reader, "")?;
    let shared: Result<Vec<u64>> = values.lines().map(|line| number_of(line.as_bytes())).collect();
    assert_eq!(shared?, Vec::from_iter(0..RECORDS));
    Ok(())
}

#[test]
fn objects_hold_committed_transactions_and_no_aborted_ones() -> Result<()> {
    const TRANSACTION_RECORDS: u64 = 32;
    let site = Site::start()?;
    let mut topic = Topic::create(&site.nodes, "t", TIERED)?;
    let mut committed: Vec<u64> = Vec::new();
    for transaction in 0..15 {
        let records = transaction * TRANSACTION_RECORDS..(transaction + 1) * TRANSACTION_RECORDS;
        let commit = transaction % 3 != 1;
        topic.transact(records.clone(), commit)?;
        if commit {
            committed.extend(records);
        }
    }
    site.await_offloaded("t", committed.len() as u64)?;

    let mut found = Vec::new();
    let mut offset = 0;
    while found.len() < committed.len() {
        for record in topic.fetch(offset)? {
            // The marker of each earlier transaction takes an offset.
            assert_eq!(record.offset, record.number + record.number / TRANSACTION_RECORDS);
            found.push(record.number);
            offset = record.offset + 1;
        }
    }
    assert_eq!(found, committed);
    Ok(())
}

#[tokio::test]
async fn filters_find_the_subjects_of_evicted_messages() -> Result<()> {
    let site = Site::start()?;
    let mut topic = Topic::create(&site.nodes, "t", &[TIERED, &[("mainstem.from", "in.*")]].concat())?;
    let mut api = Api::open(&site.nodes[0]).await?;
    for number in 0..RECORDS {
        let subject = match number {
            4 | 100 => "in.rare",
            _ if number % 2 == 1 => "in.odd",
            _ => "in.even",
        };
        api.send(subject, value(number, 1024)).await?;
    }
    api.until_state("t", |state| state["messages"] == RECORDS).await?;
    site.await_offloaded("t", RECORDS)?;

    topic.check(0..RECORDS)?;
    api.consumer(
        "t",
        "odd",
        json!({"ack_policy": "none", "filter_subject": "in.odd"}),
    )
    .await?;
    let (odd, _) = api.fetch("t", "odd", json!({"batch": RECORDS / 2})).await?;
    assert_eq!(numbers(&odd)?, Vec::from_iter((1..RECORDS).step_by(2)));
    assert!(odd.iter().all(|message| message.subject == "in.odd"));
    assert_eq!(
        get_number(&mut api, "t", json!({"last_by_subj": "in.rare"})).await?,
        100
    );
    assert_eq!(
        get_number(&mut api, "t", json!({"seq": 1, "next_by_subj": "in.rare"})).await?,
        4
    );
    api.call_refused(10037, "STREAM.MSG.GET.t", &json!({"last_by_subj": "in.none"}))
        .await?;

    // Conditions are checked on every replica, which must not depend on the bucket.
    let condition = [
        ("Nats-Expected-Last-Subject-Sequence", "0"),
        ("Nats-Expected-Last-Subject-Sequence-Subject", "in.rare"),
    ];
    let updated = update_stream(&mut api, "t", json!({"subjects": ["direct"]})).await?;
    ensure!(updated["error"].is_null(), "{updated}");
    let response = api.put("direct", &condition, "new").await?;
    ensure!(response["error"]["err_code"] == 10003, "{response}");

    // The last message of every subject would need a scan of all objects.
    let config =
        json!({"ack_policy": "none", "deliver_policy": "last_per_subject", "filter_subject": "in.*"});
    let response = api
        .call("CONSUMER.CREATE.t.last", &consumer_config("t", "last", config))
        .await?;
    ensure!(response["error"].is_object(), "{response}");
    let updated = update_stream(&mut api, "t", json!({"allow_direct": true})).await?;
    ensure!(updated["error"].is_null(), "{updated}");
    let response = api
        .request("$JS.API.DIRECT.GET.t", &[], br#"{"multi_last": ["in.*"]}"#)
        .await?;
    ensure!(response.status() >= Some(400), "{response:?}");
    Ok(())
}

#[tokio::test]
async fn the_newest_record_is_found_without_downloads() -> Result<()> {
    let mut site = Site::start()?;
    let settings = [
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "1"),
        ("mainstem.from", "in"),
    ];
    let mut topic = Topic::create(&site.nodes, "t", &settings)?;
    let mut api = Api::open(&site.nodes[0]).await?;
    for number in 0..RECORDS {
        api.send("in", value(number, 1024)).await?;
    }
    api.until_state("t", |state| state["messages"] == RECORDS).await?;
    site.await_offloaded("t", RECORDS)?;
    topic.configure(&[&settings[..], &[("remote.log.copy.disable", "true")]].concat())?;
    for number in RECORDS..RECORDS + 32 {
        api.send("in", value(number, 16)).await?;
    }
    api.until_state("t", |state| state["messages"] == RECORDS + 32)
        .await?;

    let mut topic = site.restart()?;
    assert!(topic.offset_at(MAX_TIMESTAMP)? >= RECORDS);
    assert_eq!(metric(&site.nodes, "cache_bytes", ""), Some(0));
    Ok(())
}
