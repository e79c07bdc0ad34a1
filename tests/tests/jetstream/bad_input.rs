//! Invalid JetStream requests: each gets the right error, and other clients are unaffected.

use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::{Api, consumer_config, encode_publish, start, stream_config};
use serde_json::{Value, json};

#[tokio::test]
async fn malformed_json_is_refused() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    let bodies: [&[u8]; 6] = [
        b"{",
        b"[]",
        b"\"s\"",
        b"{\"name\": 5}",
        b"{\"name\": \"t\", \"max_msgs\": \"x\"}",
        b"\xff\xfe",
    ];
    for name in [
        "STREAM.CREATE.t",
        "STREAM.UPDATE.s",
        "CONSUMER.CREATE.s.c",
        "STREAM.MSG.GET.s",
    ] {
        for body in bodies {
            let response = api.request(&format!("$JS.API.{name}"), &[], body).await?;
            let response: Value = serde_json::from_slice(&response.payload)?;
            ensure!(
                response["error"]["code"].is_u64(),
                "{name} {}: {response}",
                body.escape_ascii()
            );
        }
    }
    api.call_refused(10025, "STREAM.CREATE.t", &json!([])).await?;
    assert_eq!(api.publish_stored("s.a", "x").await?, 1);
    Ok(())
}

#[tokio::test]
async fn deep_and_large_bodies_are_refused() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    let deep = [&b"{\"a\":".repeat(50_000)[..], b"1", &b"}".repeat(50_000)].concat();
    let response = api.request("$JS.API.STREAM.CREATE.t", &[], &deep).await?;
    ensure!(!response.payload.is_empty(), "{response:?}");
    let text = "x".repeat(500_000);
    let large = stream_config("t", json!({"description": text}));
    let response = api.call("STREAM.CREATE.t", &large).await?;
    ensure!(response["error"]["err_code"].is_u64(), "{response}");
    api.call_refused(10059, "STREAM.INFO.t", &Value::Null).await?;
    Ok(())
}

#[tokio::test]
async fn strict_mode_refuses_unknown_fields() -> Result<()> {
    let server = start("jetstream { strict: true }")?;
    let mut api = Api::open(&server).await?;
    let body = stream_config("s", json!({"no_such_field": 1}));
    api.call_refused(10025, "STREAM.CREATE.s", &body).await?;
    api.stream("s", json!({})).await?;
    Ok(())
}

#[tokio::test]
async fn missing_and_conflicting_resources_get_specific_error_codes() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    let calls = [
        (10059, "STREAM.INFO.none", Value::Null),
        (10059, "STREAM.DELETE.none", Value::Null),
        (10059, "STREAM.PURGE.none", Value::Null),
        (10059, "STREAM.UPDATE.none", stream_config("none", json!({}))),
        (10059, "STREAM.MSG.GET.none", json!({"seq": 1})),
        (10059, "STREAM.MSG.DELETE.none", json!({"seq": 1})),
        (
            10059,
            "CONSUMER.CREATE.none.c",
            consumer_config("none", "c", json!({"ack_policy": "none"})),
        ),
        (10059, "CONSUMER.INFO.none.c", Value::Null),
        (10059, "CONSUMER.NAMES.none", Value::Null),
        (10014, "CONSUMER.INFO.s.c", Value::Null),
        (10014, "CONSUMER.DELETE.s.c", Value::Null),
        (10037, "STREAM.MSG.GET.s", json!({"seq": 1})),
        (10037, "STREAM.MSG.GET.s", json!({"last_by_subj": "s.none"})),
        (10056, "STREAM.CREATE.other", stream_config("s", json!({}))),
        (
            10065,
            "STREAM.CREATE.t",
            stream_config("t", json!({"subjects": ["s.*"]})),
        ),
        (
            10058,
            "STREAM.CREATE.s",
            stream_config("s", json!({"max_msgs": 5})),
        ),
    ];
    for (err_code, name, body) in calls {
        api.call_refused(err_code, name, &body).await?;
    }
    for name in [
        "NONSENSE",
        "STREAM.NONSENSE.s",
        "CONSUMER.PAUSE.s",
        "ACCOUNT.PURGE.a",
        "META.LEADER.STEPDOWN",
        "SERVER.REMOVE",
        "NODE.LIST",
    ] {
        api.call_refused(10003, name, &json!(null)).await?;
    }
    for subject in ["$JS.API.DIRECT.GET.none", "nobody"] {
        let response = api.request(subject, &[], b"").await?;
        assert_eq!(response.status(), Some(503), "{subject}: {response:?}");
    }
    Ok(())
}

#[tokio::test]
async fn invalid_stream_configs_are_refused() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    let configs = [
        json!({"subjects": ["a..b"]}),
        json!({"subjects": ["a", "a"]}),
        json!({"subjects": ["a.*", "a.b"]}),
        json!({"subjects": ["$JS.API.>"]}),
        json!({"subjects": [">"]}),
        json!({"max_age": -1}),
        json!({"max_age": 1_000_000}),
        json!({"max_age": 1_000_000_000, "duplicate_window": 2_000_000_000}),
        json!({"retention": "sometimes"}),
        json!({"storage": "tape"}),
        json!({"discard_new_per_subject": true}),
        json!({"num_replicas": 2}),
        json!({"max_bytes": i64::MIN, "max_msgs": "five"}),
    ];
    for config in configs {
        let response = api
            .call("STREAM.CREATE.t", &stream_config("t", config.clone()))
            .await?;
        ensure!(response["error"]["err_code"].is_u64(), "{config}: {response}");
    }
    for name in ["a b", "a*", "a>", "a/b", "a\\b"] {
        let response = api
            .call(
                "STREAM.CREATE.t",
                &stream_config(name, json!({"subjects": ["t"]})),
            )
            .await?;
        ensure!(response["error"]["err_code"].is_u64(), "{name:?}: {response}");
    }
    let names = api.call_ok("STREAM.NAMES", &Value::Null).await?;
    assert_eq!(
        (&names["total"], &names["streams"]),
        (&json!(0), &Value::Null),
        "{names}"
    );
    Ok(())
}

#[tokio::test]
async fn bad_input_does_not_affect_other_clients() -> Result<()> {
    let server = start("")?;
    let mut good = Api::open(&server).await?;
    good.stream("s", json!({})).await?;
    let mut bad = Api::open(&server).await?;
    let flood = tokio::spawn(async move {
        for number in 0..3000_u64 {
            let subject = match number % 5 {
                0 => "$JS.API.STREAM.CREATE.s",
                1 => "$JS.API.CONSUMER.CREATE.s.c",
                2 => "$JS.API.CONSUMER.MSG.NEXT.s.c",
                3 => "$JS.ACK.s.c.1.1.1.1.1",
                _ => "$JS.API.STREAM.MSG.DELETE.s",
            };
            bad.send_raw(&encode_publish(subject, "nowhere", &[], b"\x00{nonsense"))
                .await?;
        }
        bad.round_trip().await
    });
    for number in 1..=200 {
        assert_eq!(good.publish_stored("s.a", "x").await?, number);
    }
    flood.await??;
    let mut rejected = Api::open(&server).await?;
    let oversize = format!("PUB s.a answer {}\r\n", 2 << 20);
    rejected.send_raw(oversize.as_bytes()).await?;
    ensure!(
        rejected.round_trip().await.is_err(),
        "an oversized message passed"
    );
    assert_eq!(good.publish_stored("s.a", "x").await?, 201);
    Ok(())
}

#[tokio::test]
async fn a_partial_publish_is_not_stored_on_disconnect() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    let mut leaving = Api::open(&server).await?;
    leaving
        .send_raw(b"PUB s.a 5\r\nwhole\r\nPUB s.a 50\r\nnot all of")
        .await?;
    api.until_state("s", |state| state["messages"] == 1).await?;
    drop(leaving);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(api.publish_stored("s.a", "x").await?, 2);
    Ok(())
}

#[tokio::test]
async fn replicas_need_a_cluster() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.call_refused(
        10074,
        "STREAM.CREATE.s",
        &stream_config("s", json!({"num_replicas": 3})),
    )
    .await?;
    assert_eq!(api.call_ok("STREAM.NAMES", &json!(null)).await?["total"], 0);
    Ok(())
}

#[tokio::test]
async fn headers_of_disabled_features_are_refused() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    let ack = api.put("s.a", &[("Nats-TTL", "1s")], "x").await?;
    assert_eq!(ack["error"]["err_code"], 10166, "{ack}");
    for headers in [
        [("Nats-Incr", "1")].as_slice(),
        &[("Nats-Batch-Id", "b"), ("Nats-Batch-Sequence", "1")],
        &[
            ("Nats-Schedule", "@at 2099-01-01T00:00:00Z"),
            ("Nats-Schedule-Target", "s.b"),
        ],
    ] {
        let ack = api.put("s.a", headers, "1").await?;
        assert!(ack["error"]["err_code"].is_u64(), "{headers:?}: {ack}");
    }
    assert_eq!(api.state("s").await?["messages"], 0);
    Ok(())
}
