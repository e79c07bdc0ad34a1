//! A commit wakes only the consumers that it concerns. These tests check that it misses none of them.

use anyhow::Result;
use mainstem_tests::jetstream::{Api, start};
use serde_json::json;

const COUNT: usize = 40;

/// Creates the stream `s` and a consumer `cN` of subject `s.N` for each number, which takes one message at a time. Returns the
/// subscriptions of their waiting pulls.
async fn waiting_consumers(api: &mut Api, stream: serde_json::Value) -> Result<Vec<String>> {
    api.stream("s", stream).await?;
    let mut pulls = Vec::new();
    for number in 0..COUNT {
        let name = format!("c{number}");
        api.consumer("s", &name, one_at_a_time(&format!("s.{number}")))
            .await?;
        pulls.push(api.pull("s", &name, json!({"batch": 100})).await?);
    }
    Ok(pulls)
}

fn one_at_a_time(filter: &str) -> serde_json::Value {
    json!({"ack_policy": "explicit", "filter_subject": filter, "max_ack_pending": 1, "ack_wait": 3_600_000_000_000_u64})
}

#[tokio::test]
async fn a_message_reaches_each_waiting_consumer_that_matches() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    let pulls = waiting_consumers(&mut api, json!({})).await?;
    let mut others = Vec::new();
    for (name, filter) in [
        ("all", json!({})),
        ("wildcard", json!({"filter_subject": "s.*"})),
        ("several", json!({"filter_subjects": ["s.none", "s.7"]})),
    ] {
        api.consumer("s", name, filter).await?;
        others.push(api.pull("s", name, json!({"batch": 1})).await?);
    }
    api.publish_stored("s.7", "seven").await?;
    for pull in others.iter().chain([&pulls[7]]) {
        assert_eq!(api.next(pull).await?.text(), "seven");
    }
    api.call_ok("CONSUMER.DELETE.s.c8", &json!({})).await?;
    assert_eq!(api.next(&pulls[8]).await?.status(), Some(409));
    Ok(())
}

#[tokio::test]
async fn an_evicted_message_unblocks_its_consumer_also_after_a_filter_change() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    let pulls = waiting_consumers(&mut api, json!({"max_msgs": 4})).await?;
    for number in [1, 2] {
        api.publish_stored(&format!("s.{number}"), "first").await?;
        assert_eq!(api.next(&pulls[number]).await?.text(), "first");
    }
    api.consumer("s", "c2", one_at_a_time("s.new")).await?;
    api.publish_stored("s.1", "second").await?;
    api.publish_stored("s.new", "second").await?;
    // Each of these messages evicts one of the unacknowledged ones, and matches neither consumer.
    for number in [1, 2] {
        api.publish_stored("s.other", "").await?;
        assert_eq!(api.next(&pulls[number]).await?.text(), "second");
    }
    Ok(())
}
