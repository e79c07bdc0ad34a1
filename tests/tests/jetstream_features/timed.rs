//! Per-message TTLs, delete markers and schedules.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::wire::Message;
use serde_json::{Value, json};

use crate::jetstream_features::support::{self, Disruption};

const HOUR_NS: u64 = 3_600_000_000_000;

/// Publishes with retries, using a message ID so that the message is stored once. Returns its sequence.
async fn publish_once(api: &mut Api, subject: &str, headers: &[(&str, &str)]) -> Result<u64> {
    let id = format!("{subject}-{}", headers.len());
    let headers = [headers, &[("Nats-Msg-Id", id.as_str())]].concat();
    support::retry(subject, async || {
        let ack = api.put(subject, &headers, "x").await?;
        ensure!(ack["error"].is_null(), "{ack}");
        ack["seq"].as_u64().context("no sequence")
    })
    .await
}

async fn publish_schedule(api: &mut Api, name: &str, pattern: &str) -> Result<u64> {
    publish_once(
        api,
        &format!("s.schedule.{name}"),
        &[
            ("Nats-Schedule", pattern),
            ("Nats-Schedule-Target", &format!("s.fired.{name}")),
        ],
    )
    .await
}

/// Waits until the stream's messages matching `filter` satisfy `predicate`, and returns them.
async fn await_messages(
    api: &mut Api,
    (stream, filter): (&str, &str),
    predicate: impl Fn(&[Message]) -> bool,
) -> Result<Vec<Message>> {
    support::retry(filter, async || {
        let mut messages = Vec::new();
        let mut seq = 1;
        loop {
            let request = json!({"seq": seq, "next_by_subj": filter}).to_string();
            let message = api
                .request(&format!("$JS.API.DIRECT.GET.{stream}"), &[], request.as_bytes())
                .await?;
            if message.status() == Some(404) {
                ensure!(predicate(&messages), "{messages:?}");
                return Ok(messages);
            }
            seq = message
                .header("Nats-Sequence")
                .context("no sequence")?
                .parse::<u64>()?
                + 1;
            messages.push(message);
        }
    })
    .await
}

async fn update_stream_setting(api: &mut Api, stream: &str, key: &str, value: Value) -> Result<Value> {
    let mut info = support::request(api, &format!("STREAM.INFO.{stream}"), &Value::Null).await?;
    info["config"][key] = value;
    support::request(api, &format!("STREAM.UPDATE.{stream}"), &info["config"]).await
}

#[tokio::test]
async fn schedules_fire_once_across_disruptions() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let mut api = support::create_replicated_stream(
            cluster,
            "s",
            json!({"subjects": ["s.>"], "allow_msg_schedules": true, "allow_direct": true}),
        )
        .await?;
        publish_schedule(&mut api, "tick", "* * * * * *").await?;
        // Overwrite the schedule and delete the overwriting message. The schedule must stay stopped although no stored message
        // records that.
        publish_schedule(&mut api, "stopped", "@every 1s").await?;
        let seq = publish_once(&mut api, "s.schedule.stopped", &[]).await?;
        support::retry("deleted", async || {
            api.call("STREAM.MSG.DELETE.s", &json!({"seq": seq})).await
        })
        .await?;
        let stopped = await_messages(&mut api, ("s", "s.fired.stopped"), |_| true)
            .await?
            .len();

        let mut ticks = await_messages(&mut api, ("s", "s.fired.tick"), |ticks| !ticks.is_empty()).await?;
        for disruption in Disruption::ALL {
            let next = ticks
                .last()
                .and_then(|tick| tick.header("Nats-Schedule-Next"))
                .context("no next firing")?;
            for tenth in 0..10 {
                publish_schedule(
                    &mut api,
                    &format!("once.{disruption:?}{tenth}"),
                    &format!("@at {}.{tenth}Z", next.trim_end_matches('Z')),
                )
                .await?;
            }
            api = disruption.apply(cluster, "s").await?;
            let before = await_messages(&mut api, ("s", "s.fired.tick"), |_| true)
                .await?
                .len();
            ticks = await_messages(&mut api, ("s", "s.fired.tick"), |ticks| ticks.len() > before).await?;
        }
        assert!(
            ticks.is_sorted_by(|a, b| a.header("Nats-Schedule-Next") < b.header("Nats-Schedule-Next")),
            "{ticks:?}"
        );
        await_messages(&mut api, ("s", "s.schedule.once.*"), <[_]>::is_empty).await?;
        let info = support::request(
            &mut api,
            "STREAM.INFO.s",
            &json!({"subjects_filter": "s.fired.once.*"}),
        )
        .await?;
        let counts = info["state"]["subjects"].as_object().context("nothing fired")?;
        assert!(
            counts.len() == 30 && counts.values().all(|count| *count == 1),
            "{counts:?}"
        );
        assert_eq!(
            await_messages(&mut api, ("s", "s.fired.stopped"), |_| true)
                .await?
                .len(),
            stopped
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn keys_expire_with_one_marker_across_disruptions() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let config = json!({"subjects": ["s.>"], "subject_delete_marker_ttl": HOUR_NS, "max_msgs_per_subject": 1, "allow_direct": true});
        let mut api = support::create_replicated_stream(cluster, "s", config).await?;
        publish_once(&mut api, "s.never", &[("Nats-TTL", "never")]).await?;
        publish_once(&mut api, "s.later", &[("Nats-TTL", "1h")]).await?;
        for disruption in Disruption::ALL {
            for ttl in ["1", "3s"] {
                publish_once(&mut api, &format!("s.key.{disruption:?}{ttl}"), &[("Nats-TTL", ttl)]).await?;
            }
            api = disruption.apply(cluster, "s").await?;
        }
        await_messages(&mut api, ("s", "s.key.*"), |keys| keys.iter().all(|key| key.header("Nats-Marker-Reason") == Some("MaxAge"))).await?;
        let info = support::request(&mut api, "STREAM.INFO.s", &Value::Null).await?;
        assert!(info["state"]["messages"] == 8 && info["state"]["last_seq"] == 14, "{info}");

        for key in ["duplicate_window", "max_age"] {
            update_stream_setting(&mut api, "s", key, json!(100_000_000)).await?;
        }
        await_messages(&mut api, ("s", "s.>"), |left| matches!(left, [only] if only.header("Nats-TTL") == Some("never"))).await.map(drop)
    })
    .await
}

#[tokio::test]
async fn copies_expire_once_their_stream_allows_it() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let mut api = support::create_replicated_stream(
            cluster,
            "s",
            json!({"subjects": ["s.>"], "allow_msg_ttl": true, "allow_msg_schedules": true}),
        )
        .await?;
        support::create_replicated_stream(
            cluster,
            "archive",
            json!({"mirror": {"name": "s", "filter_subject": "s.a"}, "allow_direct": true}),
        )
        .await?;
        // Use a repeating schedule, so that at least one fired message is mirrored before its TTL expires.
        publish_once(
            &mut api,
            "s.schedule",
            &[
                ("Nats-Schedule", "@every 1s"),
                ("Nats-Schedule-Target", "s.a"),
                ("Nats-Schedule-TTL", "1s"),
            ],
        )
        .await?;
        await_messages(&mut api, ("archive", "s.a"), |copies| !copies.is_empty()).await?;
        publish_once(
            &mut api,
            "s.done",
            &[("Nats-Schedule-Next", "purge"), ("Nats-Scheduler", "s.schedule")],
        )
        .await?;

        support::create_replicated_stream(
            cluster,
            "mirror",
            json!({"mirror": {"name": "archive"}, "allow_msg_ttl": true}),
        )
        .await?;
        support::create_replicated_stream(
            cluster,
            "sourced",
            json!({"sources": [{"name": "archive"}], "allow_msg_ttl": true, "storage": "memory"}),
        )
        .await?;
        for stream in ["mirror", "sourced"] {
            support::retry(stream, async || {
                api.until_state(stream, |state| state["last_seq"] != 0 && state["messages"] == 0)
                    .await
            })
            .await?;
        }
        await_messages(&mut api, ("archive", "s.a"), |copies| !copies.is_empty()).await?;
        update_stream_setting(&mut api, "archive", "allow_msg_ttl", json!(true)).await?;
        await_messages(&mut api, ("archive", "s.a"), <[_]>::is_empty)
            .await
            .map(drop)
    })
    .await
}
