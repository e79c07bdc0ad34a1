//! Advisories about API requests, elections and lost quorums.

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::{Api, consumer_config, start};
use mainstem_tests::operator;
use serde_json::{Value, json};

use crate::jetstream_features::support::{request, retry};

async fn next_advisory(api: &mut Api, sid: &str) -> Result<Value> {
    Ok(serde_json::from_slice(&api.next(sid).await?.payload)?)
}

#[tokio::test]
async fn a_stream_can_keep_the_audit_trail() -> Result<()> {
    let server = start(operator::CONFIG)?;
    let mut api = Api::open(&server).await?;
    api.stream(
        "audit",
        json!({"subjects": ["$JS.EVENT.ADVISORY.API"], "allow_direct": true}),
    )
    .await?;
    let audit: Value = retry("the advisory is stored", async || {
        api.call_ok("DIRECT.GET.audit", &json!({"seq": 1})).await
    })
    .await?;
    assert_eq!(audit["type"], "io.nats.jetstream.advisory.v1.api_audit");
    assert_eq!(audit["subject"], "$JS.API.STREAM.CREATE.audit");
    assert_eq!(audit["client"]["user"], "a");

    let audits = api.subscribe("$JS.EVENT.ADVISORY.API").await?;
    api.call_ok("STREAM.MSG.GET.audit", &json!({"seq": 1})).await?;
    api.call("STREAM.INFO.$MQTT_sess", &json!({"subjects_filter": ">"}))
        .await?;
    let audit = next_advisory(&mut api, &audits).await?;
    ensure!(
        audit["subject"] == "$JS.API.STREAM.INFO.$MQTT_sess" && audit["response"] == "",
        "{audit}"
    );
    Ok(())
}

#[tokio::test]
async fn elections_and_lost_quorums_are_announced() -> Result<()> {
    operator::run(3, async |cluster| {
        let mut api = Api::open(cluster.node(0)).await?;
        let mut system = Api::login(cluster.node(0), r#""user":"sys","pass":"secret""#).await?;
        system.call_refused(10039, "STREAM.NAMES", &Value::Null).await?;
        request(
            &mut api,
            "CONSUMER.CREATE.s.c",
            &consumer_config("s", "c", json!({"durable_name": "c"})),
        )
        .await?;
        let stream = system
            .subscribe("$JS.EVENT.ADVISORY.STREAM.LEADER_ELECTED.s")
            .await?;
        let domain = system
            .subscribe("$JS.EVENT.ADVISORY.DOMAIN.LEADER_ELECTED")
            .await?;
        let consumer = api
            .subscribe("$JS.EVENT.ADVISORY.CONSUMER.LEADER_ELECTED.s.c")
            .await?;
        let (stream, consumer) = retry("an election is announced", async || {
            api.call_ok("STREAM.LEADER.STEPDOWN.s", &Value::Null).await?;
            Ok((
                next_advisory(&mut system, &stream).await?,
                next_advisory(&mut api, &consumer).await?,
            ))
        })
        .await?;
        ensure!(
            stream["account"] == "A" && stream["leader"].is_string(),
            "{stream}"
        );
        ensure!(
            consumer["account"].is_null() && consumer["consumer"] == "c",
            "{consumer}"
        );
        retry("a metadata election is announced", async || {
            system.call_ok("META.LEADER.STEPDOWN", &Value::Null).await?;
            next_advisory(&mut system, &domain).await
        })
        .await?;

        let lost = api.subscribe("$JS.EVENT.ADVISORY.*.QUORUM_LOST.>").await?;
        cluster.kill(1)?;
        cluster.kill(2)?;
        for kind in ["stream", "consumer"] {
            let kind = format!("io.nats.jetstream.advisory.v1.{kind}_quorum_lost");
            operator::until(&kind, async || {
                Ok((next_advisory(&mut api, &lost).await?["type"] == kind).then_some(()))
            })
            .await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_removal_of_a_node_is_announced() -> Result<()> {
    operator::run(3, async |cluster| {
        let mut system = Api::login(cluster.node(0), r#""user":"sys","pass":"secret""#).await?;
        let removed = system.subscribe("$JS.EVENT.ADVISORY.SERVER.REMOVED").await?;
        let added = cluster.add()?;
        cluster.await_node(added).await?;
        request(&mut system, "SERVER.REMOVE", &json!({"peer": "n3"})).await?;
        ensure!(next_advisory(&mut system, &removed).await?["server"] == "n3");
        Ok(())
    })
    .await
}
