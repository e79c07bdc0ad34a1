//! Subject transforms and republishing.

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::{Api, start, stream_config};
use mainstem_tests::watch::until_metric;
use serde_json::{Value, json};

use crate::jetstream_features::sources::await_info;
use crate::jetstream_features::support::{self, Disruption};

async fn await_messages(api: &mut Api, stream: &str, count: u64) -> Result<()> {
    support::retry("the stream has all messages", async || {
        let state = api.state(stream).await?;
        ensure!(state["messages"] == count, "{state}");
        Ok(())
    })
    .await
}

fn republish_config(from: &str, to: &str) -> Value {
    json!({"storage": "memory", "republish": {"src": format!("{from}.>"), "dest": format!("{to}.>")}})
}

/// The destination is full during each disruption, and the origin has already overwritten the pending messages.
#[tokio::test]
async fn pending_messages_arrive_once_and_in_order() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let destination = |limit: u64| json!({"name": "d", "subjects": ["out.>"], "num_replicas": 3, "discard": "new", "max_msgs": limit});
        support::create_replicated_stream(cluster, "d", destination(2)).await?;
        let origin = json!({
            "subjects": ["in.>"],
            "max_msgs": 1,
            "duplicate_window": 3_600_000_000_000_u64,
            "subject_transform": {"src": "in.*", "dest": "stored.$1"},
            "republish": {"src": "stored.*", "dest": "out.$1"},
        });
        let mut api = support::create_replicated_stream(cluster, "s", origin).await?;
        let mut total = 0;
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
    api.stream("s", republish_config("s", "d")).await?;
    let payload = vec![b'x'; 1_000_000];
    let mut stored = 0;
    while api.request("s.a", &[], &payload).await?.status() != Some(429) {
        stored += 1;
        ensure!(stored < 40, "the backlog is unbounded");
    }
    let last = api.subscribe("d.last").await?;
    api.call_ok("STREAM.UPDATE.d", &stream_config("d", json!({"sealed": true})))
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
    api.publish_stored("a.blocked", "").await?;
    for (name, other) in [("a", "b"), ("b", "a")] {
        let republish = json!({"src": format!("{name}.to.>"), "dest": format!("{other}.>")});
        api.stream(
            name,
            json!({"subjects": [format!("{name}.to.>"), format!("{name}.copy")], "republish": republish}),
        )
        .await?;
        // This message is large enough to be republished in a batch of its own, but small enough that the backlog stays full
        // once it is removed.
        api.publish_stored(&format!("{name}.to.blocked"), &"x".repeat(530_000))
            .await?;
    }
    let payload = vec![b'x'; 1_000_000];
    let mut stored = 0;
    for subject in ["a.to.copy", "b.to.copy"] {
        while api.request(subject, &[], &payload).await?.status() != Some(429) {
            stored += 1;
            ensure!(stored < 80, "the backlog is unbounded");
        }
    }
    api.call_ok("STREAM.DELETE.blocked", &Value::Null).await?;
    await_messages(&mut api, "a", stored + 1).await?;
    await_messages(&mut api, "b", stored + 1).await
}

#[tokio::test]
async fn a_cycle_through_two_streams_ends() -> Result<()> {
    let server = start(r#"http: "127.0.0.1:-1""#)?;
    let mut api = Api::open(&server).await?;
    api.stream("a", republish_config("a", "b")).await?;
    api.stream("b", republish_config("b", "a")).await?;
    api.publish_stored("a.x", "x").await?;
    server.await_log("it is in a cycle")?;
    until_metric(&server, r#"mainstem_routing_failures_total{reason="cycle"} 1"#).await?;
    await_messages(&mut api, "b", 8).await
}

/// Each stream republishes the copies that it receives, so each one's full outbox (its backlog of messages to republish) waits
/// for space in the other's.
#[tokio::test]
async fn a_cycle_of_full_outboxes_drains_without_loss() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    for (name, other) in [("a", "b"), ("b", "a")] {
        let config = json!({
            "subjects": [format!("{name}.to.>"), format!("{name}.gate")],
            "republish": {"src": format!("{name}.to.>"), "dest": format!("{other}.>")},
            "discard": "new",
            "discard_new_per_subject": true,
            "max_msgs_per_subject": 1,
        });
        api.stream(name, config).await?;
        api.publish_stored(&format!("{name}.gate"), "").await?;
    }
    let payload = vec![b'x'; 1_000_000];
    let mut stored = 0;
    for name in ["a", "b"] {
        // The copy of this message is refused until the `gate` subject is purged, which blocks all later copies.
        api.publish_stored(&format!("{name}.to.gate"), "").await?;
        while api
            .request(&format!("{name}.to.to.{stored}"), &[], &payload)
            .await?
            .status()
            != Some(429)
        {
            stored += 1;
            ensure!(stored < 80, "the backlog is unbounded");
        }
    }
    for name in ["a", "b"] {
        api.call_ok(
            &format!("STREAM.PURGE.{name}"),
            &json!({"filter": format!("{name}.gate")}),
        )
        .await?;
    }
    await_messages(&mut api, "a", stored + 2).await?;
    await_messages(&mut api, "b", stored + 2).await
}

#[tokio::test]
async fn a_destination_stores_a_message_id_once() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("d", json!({})).await?;
    let live = api.subscribe("d.>").await?;
    for name in ["east", "west"] {
        api.stream(name, republish_config(name, "d")).await?;
        api.put(&format!("{name}.order"), &[("Nats-Msg-Id", "7")], name)
            .await?;
        assert_eq!(api.next(&live).await?.text(), name);
    }
    api.publish_stored("west.last", "last").await?;
    let last = support::request(&mut api, "STREAM.MSG.GET.d", &json!({"last_by_subj": "d.last"})).await?;
    assert_eq!(last["message"]["seq"], 2);
    Ok(())
}

#[tokio::test]
async fn a_delete_marker_rolls_up_the_destinations_that_allow_it() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    for (name, allows_rollup, kept) in [("open", true, 1), ("closed", false, 2)] {
        api.stream(name, json!({"allow_rollup_hdrs": allows_rollup}))
            .await?;
        let origin = format!("to_{name}");
        let mut config = republish_config(&origin, name);
        config["allow_msg_ttl"] = true.into();
        config["subject_delete_marker_ttl"] = 3_600_000_000_000_u64.into();
        config["max_msgs_per_subject"] = 1.into();
        api.stream(&origin, config).await?;
        api.put(&format!("{origin}.key"), &[("Nats-TTL", "1s")], "value")
            .await?;
        let info = await_info(&mut api, name, "/state/last_seq", 2).await?;
        assert_eq!(info["state"]["messages"], kept);
    }
    Ok(())
}

#[tokio::test]
async fn a_full_destination_holds_back_only_its_own_copies() -> Result<()> {
    const COUNT: u64 = 20;
    Cluster::run(3, async |cluster| {
        let full = |limit: u64| json!({"name": "full", "subjects": ["out.full"], "num_replicas": 3, "discard": "new", "max_msgs": limit});
        support::create_replicated_stream(cluster, "full", full(1)).await?;
        support::create_replicated_stream(cluster, "open", json!({"subjects": ["out.open"]})).await?;
        let origin = json!({"subjects": ["in.*"], "republish": {"src": "in.*", "dest": "out.$1"}});
        let mut subscriber = support::create_replicated_stream(cluster, "s", origin).await?;
        let live = subscriber.subscribe("out.open").await?;
        for number in 1..=COUNT {
            subscriber.publish_stored("in.full", "").await?;
            subscriber.publish_stored("in.open", number.to_string()).await?;
            // The balancer can move a new stream's leader, after which subscribers may see repeats.
            let mut received = 0;
            while received < number {
                received = subscriber.next(&live).await?.text().parse()?;
            }
            assert_eq!(received, number);
        }
        await_messages(&mut subscriber, "open", COUNT).await?;

        // The balancer can move the leader to any node, and the failover closes that node's connections.
        let mut subscribers = Vec::new();
        for node in 0..cluster.len() {
            let mut subscriber = Api::open(cluster.node(node)).await?;
            let live = subscriber.subscribe("out.open").await?;
            subscribers.push((subscriber, live));
        }
        let mut api = Disruption::Failover.apply(cluster, "s").await?;
        support::retry("a publish", async || {
            let ack = api.put("in.open", &[("Nats-Msg-Id", "last")], "last").await?;
            ensure!(ack["error"].is_null(), "{ack}");
            Ok(())
        })
        .await?;
        let mut received = Vec::new();
        for (subscriber, live) in &mut subscribers {
            received.push(subscriber.next(live).await.map(|message| message.text()));
        }
        let texts: Vec<_> = received.iter().flatten().collect();
        ensure!(texts.len() == 2, "{received:?}");
        ensure!(texts.iter().all(|text| *text != "1"), "the backlog is published again");
        support::request(&mut api, "STREAM.UPDATE.full", &full(2 * COUNT)).await?;
        await_messages(&mut api, "full", COUNT).await?;
        await_messages(&mut api, "open", COUNT + 1).await
    })
    .await
}

#[tokio::test]
async fn republish_and_transforms_cannot_target_reserved_subjects() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    for prefix in ["$JS.API", "$MQTT", "$MAINSTEM"] {
        api.call_refused(
            10052,
            "STREAM.CREATE.s",
            &stream_config("s", republish_config("s", prefix)),
        )
        .await?;
    }
    let internal = json!({"subject_transform": {"dest": "$MQTT.>"}});
    api.call_refused(10156, "STREAM.CREATE.s", &stream_config("s", internal))
        .await?;
    api.stream("s", json!({"republish": {"src": "s.*.>", "dest": "$1.>"}}))
        .await?;
    let out = api.subscribe("out.>").await?;
    api.publish_stored("s.$JS.API.STREAM.PURGE.s", "").await?;
    api.publish_stored("s.out.x", "after").await?;
    assert_eq!(api.next(&out).await?.text(), "after");
    server.await_log("its destination is reserved")?;
    await_messages(&mut api, "s", 2).await
}
