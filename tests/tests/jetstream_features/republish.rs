//! Subject transforms and republishing.

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::{Api, start, stream_config};
use serde_json::{Value, json};

use crate::support::{self, Disruption};

async fn await_messages(api: &mut Api, stream: &str, count: u64) -> Result<()> {
    support::retry("the stream has all messages", async || {
        let state = api.state(stream).await?;
        ensure!(state["messages"] == count, "{state}");
        Ok(())
    })
    .await
}

fn republishing(from: &str, to: &str) -> Value {
    json!({"storage": "memory", "republish": {"src": format!("{from}.>"), "dest": format!("{to}.>")}})
}

/// The destination is full during each disruption, and the origin has already overwritten the pending messages.
#[tokio::test]
async fn pending_messages_arrive_once_and_in_order() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let destination = |limit: u64| json!({"name": "d", "subjects": ["out.>"], "num_replicas": 3, "discard": "new", "max_msgs": limit});
        support::create(cluster, "d", destination(2)).await?;
        let origin = json!({
            "subjects": ["in.>"],
            "max_msgs": 1,
            "duplicate_window": 3_600_000_000_000_u64,
            "subject_transform": {"src": "in.*", "dest": "stored.$1"},
            "republish": {"src": "stored.*", "dest": "out.$1"},
        });
        let (mut api, mut total) = (support::create(cluster, "s", origin).await?, 0);
        for disruption in Disruption::ALL {
            for _ in 0..6 {
                total += 1;
                let subject = format!("in.{total}");
                support::retry("a publish", async || {
                    let ack = api.put(&subject, &[("Nats-Msg-Id", &subject)], "x").await?;
                    ensure!(ack["seq"] == total, "{ack}");
                    Ok(())
                }).await?;
            }
            api = disruption.apply(cluster, "s").await?;
            support::request(&mut api, "STREAM.UPDATE.d", &destination(total + 2)).await?;
            await_messages(&mut api, "d", total).await?;
        }
        for seq in 1..=total {
            let got = support::request(&mut api, "STREAM.MSG.GET.d", &json!({"seq": seq})).await?;
            assert_eq!(got["message"]["subject"], format!("out.{seq}"));
        }
        Ok(())
    }).await
}

#[tokio::test]
async fn a_full_destination_bounds_the_backlog_and_a_sealed_one_is_skipped() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("d", json!({"discard": "new", "max_msgs": 1})).await?;
    api.stream("s", republishing("s", "d")).await?;
    let (payload, mut stored) = (vec![b'x'; 1_000_000], 0);
    while api.request("s.a", &[], &payload).await?.status() != Some(429) {
        stored += 1;
        ensure!(stored < 40, "the backlog is unbounded");
    }
    let last = api.subscribe("d.last").await?;
    api.done("STREAM.UPDATE.d", &stream_config("d", json!({"sealed": true})))
        .await?;
    support::retry("the backlog drains", async || {
        let ack = api.put("s.last", &[], "last").await?;
        ensure!(ack["error"].is_null(), "{ack}");
        Ok(())
    })
    .await?;
    assert_eq!(api.next(&last).await?.text(), "last");
    Ok(())
}

#[tokio::test]
async fn two_streams_with_full_backlogs_drain_into_each_other() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    let blocked = json!({"subjects": ["a.blocked", "b.blocked"], "discard": "new", "max_msgs": 1});
    api.stream("blocked", blocked).await?;
    api.stored("a.blocked", "").await?;
    for (name, other) in [("a", "b"), ("b", "a")] {
        let republish = json!({"src": format!("{name}.to.>"), "dest": format!("{other}.>")});
        api.stream(
            name,
            json!({"subjects": [format!("{name}.to.>"), format!("{name}.copy")], "republish": republish}),
        )
        .await?;
        // Large enough to be forwarded alone, and small enough for the backlog to stay full without it.
        api.stored(&format!("{name}.to.blocked"), &"x".repeat(530_000))
            .await?;
    }
    let (payload, mut stored) = (vec![b'x'; 1_000_000], 0);
    for subject in ["a.to.copy", "b.to.copy"] {
        while api.request(subject, &[], &payload).await?.status() != Some(429) {
            stored += 1;
            ensure!(stored < 80, "the backlog is unbounded");
        }
    }
    api.done("STREAM.DELETE.blocked", &Value::Null).await?;
    await_messages(&mut api, "a", stored + 1).await?;
    await_messages(&mut api, "b", stored + 1).await
}

#[tokio::test]
async fn a_cycle_through_two_streams_ends() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("a", republishing("a", "b")).await?;
    api.stream("b", republishing("b", "a")).await?;
    api.stored("a.x", "x").await?;
    server.await_log("it is in a cycle")?;
    await_messages(&mut api, "b", 8).await
}

#[tokio::test]
async fn reserved_subjects_are_out_of_reach() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    for prefix in ["$JS.API", "$MQTT", "$MAINSTEM"] {
        api.refused(
            10052,
            "STREAM.CREATE.s",
            &stream_config("s", republishing("s", prefix)),
        )
        .await?;
    }
    let internal = json!({"subject_transform": {"dest": "$MQTT.>"}});
    api.refused(10156, "STREAM.CREATE.s", &stream_config("s", internal))
        .await?;
    api.stream("s", json!({"republish": {"src": "s.*.>", "dest": "$1.>"}}))
        .await?;
    let out = api.subscribe("out.>").await?;
    api.stored("s.$JS.API.STREAM.PURGE.s", "").await?;
    api.stored("s.out.x", "after").await?;
    assert_eq!(api.next(&out).await?.text(), "after");
    server.await_log("its destination is reserved")?;
    await_messages(&mut api, "s", 2).await
}
