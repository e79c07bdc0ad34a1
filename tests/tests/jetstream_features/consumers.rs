//! Consumer pause, reset, priority groups and flow control acknowledgements.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::jetstream::{Api, consumer_config, encode_publish, payload_texts, start};
use mainstem_tests::wire::Message;
use serde_json::{Value, json};

use crate::jetstream_features::support::{self, Disruption, request, retry};

const FOREVER: &str = "9999-01-01T00:00:00Z";
const HOUR_NS: u64 = 3_600_000_000_000;

async fn create_durable(api: &mut Api, name: &str, mut config: Value) -> Result<Value> {
    config["durable_name"] = name.into();
    if config["ack_policy"].is_null() {
        config["ack_policy"] = "explicit".into();
        config["ack_wait"] = HOUR_NS.into();
    }
    request(
        api,
        &format!("CONSUMER.CREATE.s.{name}"),
        &consumer_config("s", name, config),
    )
    .await
}

fn priority_config(policy: &str) -> Value {
    json!({"priority_policy": policy, "priority_groups": ["g"], "priority_timeout": HOUR_NS})
}

/// Sends a pull request and returns its first message or status.
async fn pull(api: &mut Api, consumer: &str, request: Value) -> Result<Message> {
    let sid = api.pull("s", consumer, request).await?;
    api.next(&sid).await
}

/// Checks that a pull request expires without a message. Retries while an election is in progress.
async fn expect_no_delivery(api: &mut Api, consumer: &str, mut request: Value) -> Result<()> {
    request["expires"] = 50_000_000.into();
    let response = retry("the pull ends", async || {
        let response = pull(api, consumer, request.clone()).await?;
        ensure!(!matches!(response.status(), Some(409 | 503)), "{response:?}");
        Ok(response)
    })
    .await?;
    ensure!(response.status() == Some(408), "{response:?}");
    Ok(())
}

async fn await_delivery(api: &mut Api, consumer: &str) -> Result<Message> {
    retry("a message is delivered", async || {
        let message = pull(api, consumer, json!({"group": "g", "expires": 5_000_000_000_u64})).await?;
        ensure!(message.status().is_none(), "{message:?}");
        Ok(message)
    })
    .await
}

async fn check_settings_survive(storage: &str, disruptions: &[Disruption]) -> Result<()> {
    Cluster::run(3, async |cluster| {
        let mut api =
            support::create_replicated_stream(cluster, "s", json!({"subjects": ["s.>"], "storage": storage}))
                .await?;
        for number in 1..=10 {
            let id = number.to_string();
            retry("a message is stored", async || {
                api.put("s.a", &[("Nats-Msg-Id", &id)], &id).await?["seq"]
                    .as_u64()
                    .filter(|seq| *seq > 0)
                    .context("refused")
            })
            .await?;
        }
        create_durable(&mut api, "c", json!({})).await?;
        for policy in ["pinned_client", "overflow", "prioritized"] {
            create_durable(&mut api, policy, priority_config(policy)).await?;
        }
        for (disruption, seq) in disruptions.iter().zip([7, 2, 5]) {
            request(&mut api, "CONSUMER.PAUSE.s.c", &json!({"pause_until": FOREVER})).await?;
            request(&mut api, "CONSUMER.RESET.s.c", &json!({"seq": seq})).await?;
            api = disruption.apply(cluster, "s").await?;

            expect_no_delivery(&mut api, "c", json!({})).await?;
            let info = request(&mut api, "CONSUMER.INFO.s.c", &Value::Null).await?;
            ensure!(
                info["paused"] == true && info["num_ack_pending"] == 0,
                "{disruption:?}: {info}"
            );
            request(&mut api, "CONSUMER.PAUSE.s.c", &Value::Null).await?;
            let message = await_delivery(&mut api, "c").await?;
            ensure!(message.text() == seq.to_string(), "{disruption:?}: {message:?}");

            expect_no_delivery(&mut api, "overflow", json!({"group": "g", "min_pending": 11})).await?;
            await_delivery(&mut api, "prioritized").await?;
            let first = await_delivery(&mut api, "pinned_client").await?;
            request(&mut api, "CONSUMER.UNPIN.s.pinned_client", &json!({"group": "g"})).await?;
            let second = await_delivery(&mut api, "pinned_client").await?;
            ensure!(
                first.header("Nats-Pin-Id") != second.header("Nats-Pin-Id"),
                "{second:?}"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn settings_and_resets_survive_in_file_streams() -> Result<()> {
    check_settings_survive("file", &Disruption::ALL).await
}

#[tokio::test]
async fn settings_and_resets_survive_in_memory_streams() -> Result<()> {
    check_settings_survive("memory", &[Disruption::Failover, Disruption::Move]).await
}

#[tokio::test]
async fn a_push_consumer_resumes_at_its_deadline() -> Result<()> {
    let server = start("")?;
    let mut api = Api::with_filled_stream(&server, 1).await?;
    let pushed = api.subscribe("d").await?;
    create_durable(
        &mut api,
        "c",
        json!({"deliver_subject": "d", "pause_until": FOREVER}),
    )
    .await?;
    let info = api.consumer_info("s", "c").await?;
    assert_eq!(info["delivered"]["stream_seq"], 0);
    let second = info["ts"]
        .as_str()
        .and_then(|now| now.get(..19))
        .context("no time")?;
    api.call_ok(
        "CONSUMER.PAUSE.s.c",
        &json!({"pause_until": format!("{second}.999Z")}),
    )
    .await?;
    assert_eq!(api.next(&pushed).await?.subject, "s.a");
    Ok(())
}

#[tokio::test]
async fn a_reset_keeps_waiting_pulls_and_releases_skipped_messages() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({"retention": "interest"})).await?;
    create_durable(&mut api, "c", json!({})).await?;
    api.fill("s.a", 4).await?;
    api.fetch("s", "c", json!({"batch": 4})).await?;
    let waiting = api.pull("s", "c", json!({})).await?;
    api.call_ok("CONSUMER.RESET.s.c", &json!({"seq": 3})).await?;
    let message = api.next(&waiting).await?;
    assert_eq!((message.text().as_str(), message.delivery_count()?), ("3", 1));
    assert_eq!(api.state("s").await?["messages"], 2);
    api.call_refused(10204, "CONSUMER.RESET.s.c", &json!({"seq": u64::MAX}))
        .await?;
    api.call_refused(10014, "CONSUMER.RESET.s.none", &Value::Null)
        .await?;
    Ok(())
}

#[tokio::test]
async fn only_a_client_that_got_a_message_is_pinned() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    create_durable(&mut api, "c", priority_config("pinned_client")).await?;
    let too_small = api.pull("s", "c", json!({"group": "g", "max_bytes": 1})).await?;
    let active = api.pull("s", "c", json!({"group": "g"})).await?;
    let standby = api.pull("s", "c", json!({"group": "g"})).await?;
    api.fill("s.a", 4).await?;
    assert_eq!(api.next(&too_small).await?.status(), Some(409));
    let first = api.next(&active).await?;
    let next = json!({"group": "g", "batch": 2, "id": first.header("Nats-Pin-Id")});
    assert_eq!(
        payload_texts(&api.fetch("s", "c", next.clone()).await?.0),
        ["2", "3"]
    );
    api.call_ok("CONSUMER.UNPIN.s.c", &json!({"group": "g"})).await?;
    assert_eq!(api.next(&standby).await?.text(), "4");
    assert_eq!(pull(&mut api, "c", next).await?.status(), Some(423));
    Ok(())
}

#[tokio::test]
async fn flow_control_acknowledges_only_the_consumers_own_messages() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({"retention": "workqueue"})).await?;
    for subject in ["s.a", "s.other", "s.a", "s.a"] {
        api.publish_stored(subject, "x").await?;
    }
    let pushed = api.subscribe("d").await?;
    let config = json!({"ack_policy": "flow_control", "deliver_subject": "d", "filter_subject": "s.a", "max_ack_pending": 2});
    create_durable(&mut api, "c", config).await?;
    let mut last = 0;
    let mut acknowledged = 0;
    let deadline = Deadline::start();
    while acknowledged < 4 {
        deadline.check()?;
        let message = api.next(&pushed).await?;
        if message.status().is_none() {
            last = message.ack_subject_field(3)?;
        } else if !message.reply.is_empty() {
            acknowledged = last;
            api.send_raw(&encode_publish(
                &message.reply,
                "",
                &[("Nats-Last-Stream", &last.to_string())],
                b"",
            ))
            .await?;
        }
    }
    assert_eq!(api.consumer_info("s", "c").await?["num_ack_pending"], 0);
    let state = api.state("s").await?;
    ensure!(state["messages"] == 1 && state["first_seq"] == 2, "{state}");
    Ok(())
}

#[tokio::test]
async fn control_requests_need_permission() -> Result<()> {
    let server = start(
        r#"authorization { users: [{user: u, password: p, permissions: {publish: {allow: ["$JS.API.>"], deny: ["$JS.API.CONSUMER.*.s.c"]}}}] }"#,
    )?;
    for verb in ["PAUSE", "RESET", "UNPIN"] {
        let mut api = Api::login(&server, r#""user":"u","pass":"p""#).await?;
        for stream in ["s", "$QUEUE_q", "$MQTT_msgs"] {
            let response = api
                .call(&format!("CONSUMER.{verb}.{stream}.c"), &Value::Null)
                .await;
            ensure!(
                format!("{response:?}").contains("Permissions Violation"),
                "{verb} {stream}: {response:?}"
            );
        }
    }
    Ok(())
}
