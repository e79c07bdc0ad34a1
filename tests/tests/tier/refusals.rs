//! Settings and requests that would remove messages from the middle of an object are refused.

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::protocols::numbered::{ErrorCode, Topic};
use serde_json::{Value, json};

use super::support::{RECORDS, Site, TIERED, update_stream};

const ENABLE: (&str, &str) = ("remote.storage.enable", "true");
const COMPACT: (&str, &str) = ("cleanup.policy", "compact");

fn error_code<T>(outcome: Result<T>) -> Option<ErrorCode> {
    outcome.err()?.downcast_ref::<ErrorCode>().copied()
}

fn conflicting_stream_settings() -> [Value; 6] {
    [
        json!({"max_msgs": 1000}),
        json!({"max_msgs_per_subject": 1000}),
        json!({"allow_rollup_hdrs": true}),
        json!({"allow_msg_ttl": true}),
        json!({"retention": "interest"}),
        json!({"discard": "new"}),
    ]
}

#[test]
fn conflicting_topic_settings_are_refused() -> Result<()> {
    let site = Site::start()?;
    let mut tiered = Topic::create(&site.nodes, "t", &[ENABLE])?;
    for conflict in [
        vec![COMPACT],
        vec![("cleanup.policy", "compact,delete")],
        vec![("retention.bytes", "1000"), ("local.retention.bytes", "1001")],
        vec![("retention.ms", "1000"), ("local.retention.ms", "1001")],
    ] {
        let created = Topic::create(&site.nodes, "new", &[conflict.as_slice(), &[ENABLE]].concat());
        assert_eq!(
            error_code(created),
            Some(ErrorCode::INVALID_CONFIG),
            "{conflict:?}"
        );
        assert_eq!(
            error_code(tiered.configure(&conflict)),
            Some(ErrorCode::INVALID_CONFIG),
            "{conflict:?}"
        );
    }
    let mut compacted = Topic::create(&site.nodes, "compacted", &[COMPACT])?;
    assert_eq!(
        error_code(compacted.configure(&[ENABLE])),
        Some(ErrorCode::INVALID_CONFIG)
    );
    Ok(())
}

#[tokio::test]
async fn conflicting_stream_settings_are_refused_in_either_order() -> Result<()> {
    let site = Site::start()?;
    Topic::create(&site.nodes, "t", TIERED)?;
    let mut api = Api::open(&site.nodes[0]).await?;
    for (number, conflict) in conflicting_stream_settings().into_iter().enumerate() {
        let response = update_stream(&mut api, "t", conflict.clone()).await?;
        ensure!(response["error"].is_object(), "{conflict}: {response}");

        let mut plain = Topic::create(&site.nodes, &format!("plain{number}"), &[])?;
        let response = update_stream(&mut api, &plain.name, conflict.clone()).await?;
        ensure!(response["error"].is_null(), "{conflict}: {response}");
        assert_eq!(
            error_code(plain.configure(&[ENABLE])),
            Some(ErrorCode::INVALID_CONFIG),
            "{conflict}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn uploaded_messages_are_removed_only_from_the_front() -> Result<()> {
    let site = Site::start()?;
    let mut topic = site.offloaded_topic()?;
    let mut api = Api::open(&site.nodes[0]).await?;
    for (request, body) in [
        ("STREAM.MSG.DELETE.t", json!({"seq": 22})),
        ("STREAM.MSG.DELETE.t", json!({"seq": 22, "no_erase": true})),
        ("STREAM.PURGE.t", json!({"filter": "t"})),
        ("STREAM.PURGE.t", json!({"keep": 10})),
    ] {
        let response = api.call(request, &body).await?;
        ensure!(response["error"].is_object(), "{request} {body}: {response}");
    }

    // The objects remain without uploads, and so do the restrictions.
    topic.configure(&[("remote.storage.enable", "false")])?;
    assert_eq!(
        error_code(topic.configure(&[COMPACT])),
        Some(ErrorCode::INVALID_CONFIG)
    );
    for conflict in conflicting_stream_settings() {
        let response = update_stream(&mut api, "t", conflict.clone()).await?;
        ensure!(response["error"].is_object(), "{conflict}: {response}");
    }
    topic.check(0..RECORDS)?;

    let purged = api.call_ok("STREAM.PURGE.t", &json!({"seq": 22})).await?;
    ensure!(purged["purged"] == 21, "{purged}");
    assert_eq!(topic.start_offset()?, 21);
    topic.check(21..RECORDS)
}
