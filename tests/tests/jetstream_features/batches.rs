//! Atomic batches, fast ingest and counters.

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::{Api, encode_publish, start};
use serde_json::{Value, json};

use crate::jetstream_features::support::{self, Disruption};

type Headers<'a> = &'a [(&'a str, &'a str)];

const PLUS_ONE: (&str, &str) = ("Nats-Incr", "+1");

/// Sends messages of an atomic batch, without committing it.
async fn stage_atomic_batch(
    api: &mut Api,
    subject: &str,
    id: &str,
    count: u64,
    extra: Headers<'_>,
    payload: &[u8],
) -> Result<()> {
    for seq in 1..=count {
        let headers = [("Nats-Batch-Id", id), ("Nats-Batch-Sequence", &seq.to_string())];
        api.send_raw(&encode_publish(subject, "", &[&headers, extra].concat(), payload))
            .await?;
    }
    Ok(())
}

async fn commit_atomic_batch(api: &mut Api, subject: &str, id: &str, count: u64) -> Result<Value> {
    let headers = [
        ("Nats-Batch-Id", id),
        ("Nats-Batch-Sequence", &(count + 1).to_string()),
        ("Nats-Batch-Commit", "eob"),
    ];
    api.put(subject, &headers, "").await
}

/// Sends a fast-ingest batch of `count` messages, in the mode where a sequence gap fails the batch, and returns its final
/// PubAck.
async fn send_fast_batch(
    api: &mut Api,
    subject: &str,
    id: &str,
    count: u64,
    headers: impl Fn(u64) -> Vec<(&'static str, String)>,
) -> Result<Value> {
    let sid = api.subscribe(&format!("fast.{id}.>")).await?;
    let mut bytes = Vec::new();
    for seq in 1..=count {
        let operation = if seq == count { 2 } else { u8::from(seq > 1) };
        let headers = headers(seq);
        let headers: Vec<_> = headers
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect();
        bytes.extend(encode_publish(
            subject,
            &format!("fast.{id}.100.fail.{seq}.{operation}.$FI"),
            &headers,
            b"",
        ));
    }
    api.send_raw(&bytes).await?;
    loop {
        let response: Value = serde_json::from_slice(&api.next(&sid).await?.payload)?;
        if response["type"].is_null() {
            return Ok(response);
        }
    }
}

fn counter_config() -> Value {
    json!({"subjects": ["s.>"], "allow_msg_counter": true, "allow_atomic": true, "allow_batched": true})
}

async fn read_counter(api: &mut Api, subject: &str) -> Result<String> {
    let ack = api.put(subject, &[("Nats-Incr", "0")], "").await?;
    ensure!(ack["val"].is_string(), "{ack}");
    Ok(ack["val"].as_str().unwrap_or_default().to_owned())
}

#[tokio::test]
async fn batches_and_counters_survive_disruptions() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let mut config = counter_config();
        config["duplicate_window"] = json!(3_600_000_000_000_u64);
        let mut api = support::create_replicated_stream(cluster, "s", config).await?;
        let mut attempt = 0;
        let mut committed = Vec::new();
        for (round, disruption) in (1_u64..).zip(Disruption::ALL.map(Some).into_iter().chain([None])) {
            let subject = support::retry("the batches are stored", async || {
                attempt += 1;
                let id = attempt.to_string();
                let subject = format!("s.{attempt}");
                // The filler makes the batch larger than a normal log entry.
                stage_atomic_batch(
                    &mut api,
                    &subject,
                    &id,
                    50,
                    &[PLUS_ONE, ("Filler", &"x".repeat(2000))],
                    b"",
                )
                .await?;
                let ack = commit_atomic_batch(&mut api, &subject, &id, 50).await?;
                ensure!(ack["error"].is_null(), "{ack}");
                assert_eq!(ack["count"], 50);
                // Each round resends the message IDs of earlier rounds, which must be deduplicated.
                let headers =
                    |seq: u64| vec![("Nats-Incr", "1".to_owned()), ("Nats-Msg-Id", seq.to_string())];
                let ack = send_fast_batch(&mut api, "s.fast", &id, round * 20, headers).await?;
                ensure!(ack["count"] == round * 20, "{ack}");
                stage_atomic_batch(&mut api, "s.open", &format!("open{id}"), 3, &[PLUS_ONE], b"").await?;
                Ok(subject)
            })
            .await?;
            committed.push((subject, 50));
            let others = [("s.fast".to_owned(), round * 20), ("s.open".to_owned(), 0)];
            for (subject, expected) in committed.iter().chain(&others) {
                let found =
                    support::retry("the total", async || read_counter(&mut api, subject).await).await?;
                assert_eq!(found, expected.to_string(), "{subject} in round {round}");
            }
            if let Some(disruption) = disruption {
                api = disruption.apply(cluster, "s").await?;
            }
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn pipelined_increments_are_exact_despite_duplicates_refusals_and_evictions() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream(
        "s",
        json!({"allow_msg_counter": true, "storage": "memory", "max_msgs": 2}),
    )
    .await?;
    let sid = api.subscribe("acks").await?;
    let mut stored = Vec::<(u64, u64)>::new();
    let mut seen = std::collections::HashSet::new();
    for round in 0..4_u64 {
        let mut bytes = Vec::new();
        let mut expected = Vec::new();
        for n in round * 50..round * 50 + 50 {
            let id = n * n % 211 % 150;
            let key = n * n / 7 % 3;
            let payload = if n % 11 == 5 { "x" } else { "" };
            let headers = [PLUS_ONE, ("Nats-Msg-Id", &id.to_string())];
            bytes.extend(encode_publish(
                &format!("s.{key}"),
                "acks",
                &headers,
                payload.as_bytes(),
            ));
            expected.push((payload.is_empty() && seen.insert(id)).then(|| {
                let last = stored
                    .iter()
                    .rev()
                    .take(2)
                    .find(|(stored_key, _)| *stored_key == key);
                let total = last.map_or(1, |(_, total)| total + 1);
                stored.push((key, total));
                total.to_string()
            }));
        }
        api.send_raw(&bytes).await?;
        for total in expected {
            let ack: Value = serde_json::from_slice(&api.next(&sid).await?.payload)?;
            assert_eq!(ack["val"].as_str(), total.as_deref(), "{ack}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn counters_add_up_through_sources() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    for name in ["a", "b"] {
        api.stream(
            name,
            json!({"allow_msg_counter": true, "max_msgs_per_subject": 1}),
        )
        .await?;
        for _ in 0..3 {
            api.put(&format!("{name}.hits"), &[PLUS_ONE], "").await?;
        }
    }
    api.stream("plain", json!({})).await?;
    api.publish_stored("plain.hits", "not a counter").await?;
    let mut config = counter_config();
    config["sources"] = json!(["a", "b", "plain"].map(
        |name| json!({"name": name, "subject_transforms": [{"src": format!("{name}.>"), "dest": "s.>"}]})
    ));
    api.stream("s", config).await?;
    api.until_state("s", |state| state["messages"] == 2).await?;
    let forged = ("Nats-Counter-Sources", r#"{"a":{"a.hits":"100"}}"#);
    assert_eq!(api.put("s.hits", &[PLUS_ONE, forged], "").await?["val"], "7");
    api.put("a.hits", &[("Nats-Incr", "-10")], "").await?;
    api.until_state("s", |state| state["messages"] == 4).await?;
    assert_eq!(read_counter(&mut api, "s.hits").await?, "-3");
    Ok(())
}

#[tokio::test]
async fn a_fast_batch_stores_nothing_after_a_refused_message() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({"allow_batched": true})).await?;
    let headers = |seq: u64| {
        vec![(
            "Nats-Expected-Stream",
            if seq == 2500 { "other" } else { "s" }.to_owned(),
        )]
    };
    assert_eq!(
        send_fast_batch(&mut api, "s.a", "id", 3000, headers).await?["count"],
        2499
    );
    assert_eq!(api.state("s").await?["messages"], 2499);
    Ok(())
}

#[tokio::test]
async fn size_and_account_limits_apply_to_the_whole_batch() -> Result<()> {
    let server = start(
        "accounts { A { jetstream { max_file: 4MB }, users: [{user: a, password: a}] } }\nno_auth_user: a",
    )?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({"allow_atomic": true})).await?;
    let advisories = api
        .subscribe("$JS.EVENT.ADVISORY.STREAM.BATCH_ABANDONED.s")
        .await?;
    for (count, code) in [(34, Some(10176)), (5, Some(10002)), (3, None)] {
        stage_atomic_batch(&mut api, "s.a", "id", count, &[], &vec![0; 1_000_000]).await?;
        assert_eq!(
            commit_atomic_batch(&mut api, "s.a", "id", count).await?["error"]["err_code"].as_u64(),
            code
        );
    }
    assert!(
        api.next(&advisories)
            .await?
            .text()
            .contains(r#""reason":"large""#)
    );
    assert_eq!(api.state("s").await?["last_seq"], 3);
    Ok(())
}
