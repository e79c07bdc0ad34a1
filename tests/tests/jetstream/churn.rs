//! Concurrent pull requests while consumers are created and deleted: every request terminates, and every message is delivered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::jetstream::{Api, consumer_config, encode_publish, start};
use mainstem_tests::random::Random;
use mainstem_tests::server::Server;
use mainstem_tests::wire::WAIT_TIMEOUT;
use serde_json::{Value, json};
use tokio::task::JoinSet;

const MILLISECOND: u64 = 1_000_000;

/// Number of durable consumers, each with its own subjects and its own pulling clients.
const CONSUMERS: u64 = 3;
const CLIENTS_PER_CONSUMER: u64 = 6;
const MESSAGES: u64 = 2000;

/// Number of clients that create consumers and delete them with pull requests pending.
const CHURNERS: u64 = 6;

/// Outcome of a pull request.
#[derive(Debug, PartialEq, Eq)]
enum PullOutcome {
    Complete,
    Status(u16),
}

/// Sends the subscription and the pull request in one write, then receives and acknowledges messages until the request ends.
async fn pull(api: &mut Api, consumer: &str, request: Value, inbox: &str) -> Result<(Vec<u64>, PullOutcome)> {
    let sid = send_pull(api, consumer, &request, inbox).await?;
    receive_until_pull_ends(api, &sid, &request).await
}

async fn send_pull(api: &mut Api, consumer: &str, request: &Value, inbox: &str) -> Result<String> {
    let sid = format!("9{inbox}");
    let inbox = format!("_INBOX.churn.{inbox}");
    let mut bytes = format!("SUB {inbox} {sid}\r\n").into_bytes();
    let subject = format!("$JS.API.CONSUMER.MSG.NEXT.s.{consumer}");
    bytes.extend(encode_publish(
        &subject,
        &inbox,
        &[],
        request.to_string().as_bytes(),
    ));
    api.send_raw(&bytes).await?;
    Ok(sid)
}

async fn receive_until_pull_ends(
    api: &mut Api,
    sid: &str,
    request: &Value,
) -> Result<(Vec<u64>, PullOutcome)> {
    let batch = request["batch"].as_u64().unwrap_or(1);
    let mut sequences = Vec::new();
    let deadline = Deadline::start();
    let end = loop {
        deadline.check()?;
        if sequences.len() as u64 == batch {
            break PullOutcome::Complete;
        }
        let message = api
            .next(sid)
            .await
            .with_context(|| format!("{request} has no end after {sequences:?}"))?;
        match message.status() {
            None => {
                sequences.push(message.ack_subject_field(3)?);
                api.send(&message.reply, "+ACK").await?;
            }
            Some(100) => {}
            Some(status) => break PullOutcome::Status(status),
        }
    };
    api.unsubscribe(sid).await?;
    Ok((sequences, end))
}

/// Returns a random pull request that always terminates.
fn random_request(random: &mut Random) -> Value {
    let batch = random.within(1..21);
    let expires = random.within(20..320) * MILLISECOND;
    match random.within(0..5) {
        0 => json!({"batch": batch, "no_wait": true}),
        1 => json!({"batch": batch, "expires": expires, "no_wait": true}),
        2 => json!({"batch": batch, "expires": expires, "idle_heartbeat": 8 * MILLISECOND}),
        3 => json!({"batch": batch, "expires": expires, "max_bytes": 2000}),
        _ => json!({"batch": batch, "expires": expires}),
    }
}

/// State shared by all tasks of the test.
struct ChurnTest {
    server: Server,
    /// Number of messages received across all consumers.
    received: AtomicU64,
    finished: AtomicBool,
}

impl ChurnTest {
    fn is_finished(&self) -> bool {
        self.finished.load(Ordering::Relaxed)
    }

    /// Pulls from a durable consumer until the test ends. Returns the consumer's number and the sequences that this client
    /// received.
    async fn run_pull_client(
        self: Arc<Self>,
        consumer: u64,
        run_pull_client: u64,
    ) -> Result<(u64, Vec<u64>)> {
        let mut random = Random::new(consumer * 100 + run_pull_client);
        let mut api = Api::open(&self.server).await?;
        let mut client_sequences = Vec::new();
        let mut number = 0;
        while !self.is_finished() {
            number += 1;
            let inbox = format!("1{consumer}{run_pull_client}0{number}");
            let (sequences, _) = pull(
                &mut api,
                &format!("c{consumer}"),
                random_request(&mut random),
                &inbox,
            )
            .await?;
            self.received.fetch_add(sequences.len() as u64, Ordering::Relaxed);
            client_sequences.extend(sequences);
        }
        // The round trip ensures that the broker has read all acks.
        api.round_trip().await?;
        Ok((consumer, client_sequences))
    }

    /// Repeatedly creates a consumer, sends it pull requests, and deletes it while they are pending.
    async fn run_consumer_churn(self: Arc<Self>, run_consumer_churn: u64) -> Result<()> {
        let mut random = Random::new(1000 + run_consumer_churn);
        let mut api = Api::open(&self.server).await?;
        let mut number = 0;
        while !self.is_finished() {
            number += 1;
            // Pick from two names, so that consumers are recreated under the name of a deleted one.
            let name = format!("e{run_consumer_churn}{}", random.within(0..2));
            let config = json!({"ack_policy": "explicit", "filter_subject": "s.nobody"});
            let create = format!("CONSUMER.CREATE.s.{name}");
            api.call_ok(&create, &consumer_config("s", &name, config)).await?;
            let request = json!({"batch": 3, "expires": 30_000 * MILLISECOND});
            let waiting = send_pull(
                &mut api,
                &name,
                &request,
                &format!("2{run_consumer_churn}0{number}"),
            )
            .await?;
            let other = random_request(&mut random);
            let second = send_pull(
                &mut api,
                &name,
                &other,
                &format!("3{run_consumer_churn}0{number}"),
            )
            .await?;
            if random.chance(50) {
                let info = api.consumer_info("s", &name).await?;
                ensure!(
                    info["num_waiting"].as_u64() >= Some(1),
                    "a request is lost: {info}"
                );
            }
            api.call_ok(&format!("CONSUMER.DELETE.s.{name}"), &Value::Null)
                .await?;
            // This request races with the removal of the consumer, and must terminate either way.
            let late = send_pull(
                &mut api,
                &name,
                &other,
                &format!("4{run_consumer_churn}0{number}"),
            )
            .await?;
            let (none, end) = receive_until_pull_ends(&mut api, &waiting, &request).await?;
            ensure!(none.is_empty() && end == PullOutcome::Status(409), "{end:?}");
            for sid in [second, late] {
                match receive_until_pull_ends(&mut api, &sid, &other).await? {
                    (none, PullOutcome::Status(_)) if none.is_empty() => {}
                    unexpected => bail!("{other} ended with {unexpected:?}"),
                }
            }
        }
        Ok(())
    }

    async fn run_publisher(self: Arc<Self>) -> Result<()> {
        let mut api = Api::open(&self.server).await?;
        for number in 0..MESSAGES {
            for consumer in 0..CONSUMERS {
                let subject = format!("s.{consumer}.{}", number % 7);
                match number % 50 {
                    0 => drop(api.publish_stored(&subject, "now").await?),
                    _ => api.send(&subject, "soon").await?,
                }
            }
        }
        api.until_state("s", |state| state["messages"] == MESSAGES * CONSUMERS)
            .await?;
        let mut before = 0;
        let mut since = Instant::now();
        while before < MESSAGES * CONSUMERS {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let arrived = self.received.load(Ordering::Relaxed);
            if arrived > before {
                (before, since) = (arrived, Instant::now());
            }
            ensure!(since.elapsed() < WAIT_TIMEOUT, "only {arrived} messages arrived");
        }
        self.finished.store(true, Ordering::Relaxed);
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_request_ends_and_every_message_arrives() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    for consumer in 0..CONSUMERS {
        let config = json!({
            "durable_name": format!("c{consumer}"), "ack_policy": "explicit",
            "filter_subject": format!("s.{consumer}.*"),
        });
        api.consumer("s", &format!("c{consumer}"), config).await?;
    }
    let churn = Arc::new(ChurnTest {
        server,
        received: AtomicU64::new(0),
        finished: AtomicBool::new(false),
    });
    let mut others = JoinSet::new();
    let mut clients = JoinSet::new();
    others.spawn(Arc::clone(&churn).run_publisher());
    for churner in 0..CHURNERS {
        others.spawn(Arc::clone(&churn).run_consumer_churn(churner));
    }
    for consumer in 0..CONSUMERS {
        for client in 0..CLIENTS_PER_CONSUMER {
            clients.spawn(Arc::clone(&churn).run_pull_client(consumer, client));
        }
    }
    let mut arrived: Vec<BTreeSet<u64>> = vec![BTreeSet::new(); CONSUMERS as usize];
    let mut duplicates = 0;
    while let Some(ended) = others.join_next().await {
        ended??;
    }
    while let Some(ended) = clients.join_next().await {
        let (consumer, client_sequences) = ended??;
        for seq in client_sequences {
            duplicates += u64::from(!arrived[consumer as usize].insert(seq));
        }
    }
    let counts: Vec<usize> = arrived.iter().map(BTreeSet::len).collect();
    assert_eq!(counts, vec![MESSAGES as usize; CONSUMERS as usize]);
    assert_eq!(duplicates, 0, "messages that came twice");
    for consumer in 0..CONSUMERS {
        let info = api.consumer_info("s", &format!("c{consumer}")).await?;
        assert_eq!(
            (&info["num_pending"], &info["num_ack_pending"]),
            (&json!(0), &json!(0)),
            "{info}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pull_requests_end_when_racing_with_stream_deletion() -> Result<()> {
    const ROUNDS: u64 = 30;
    const REQUESTS: u64 = 20;
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    let mut other = Api::open(&server).await?;
    for round in 0..ROUNDS {
        api.stream("s", json!({"storage": "memory"})).await?;
        api.consumer("s", "c", json!({"ack_policy": "explicit"})).await?;
        let request = json!({"batch": 1, "expires": 60_000 * MILLISECOND});
        let deleted = other.send_request("$JS.API.STREAM.DELETE.s", &[], b"").await?;
        let mut sids = Vec::new();
        for number in 0..REQUESTS {
            sids.push(send_pull(&mut api, "c", &request, &format!("5{round}0{number}")).await?);
        }
        other.await_response(&deleted).await?;
        for sid in sids {
            let (none, end) = receive_until_pull_ends(&mut api, &sid, &request).await?;
            ensure!(
                none.is_empty() && matches!(end, PullOutcome::Status(409 | 503)),
                "{end:?}"
            );
        }
    }
    Ok(())
}
