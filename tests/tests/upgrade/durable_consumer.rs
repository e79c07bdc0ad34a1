//! A durable consumer's client that runs throughout the upgrade. A message whose acknowledgement was confirmed must never be
//! redelivered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Error, Result, ensure};
use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use async_nats::jetstream::{Context, Message};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::load::connect;
use mainstem_tests::operator::until;
use tokio::task::JoinHandle;
use tokio::time::timeout;

const CONSUMER_NAME: &str = "worker";
const FETCH_BATCH_SIZE: usize = 100;
/// Messages that are not acknowledged within this time are redelivered.
const ACK_WAIT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const FINISH_TIMEOUT: Duration = Duration::from_secs(90);

pub struct ConsumerClient {
    /// The task ends when the ack floor reaches this sequence.
    target_floor: Arc<AtomicU64>,
    task: JoinHandle<Result<Received>>,
    consumer: PullConsumer,
}

/// Received messages, by stream sequence.
#[derive(Debug, Default)]
struct Received {
    all: BTreeSet<u64>,
    confirmed: BTreeSet<u64>,
    floor: u64,
}

impl ConsumerClient {
    pub async fn start(cluster: &Cluster, stream: &str) -> Result<Self> {
        let context = connect(cluster).await?;
        let consumer = until("the consumer is there", async || {
            Ok(Some(create_consumer(&context, stream).await?))
        })
        .await?;
        let target_floor = Arc::new(AtomicU64::new(u64::MAX));
        let task = tokio::spawn(consume_until_target(consumer.clone(), Arc::clone(&target_floor)));
        Ok(Self {
            target_floor,
            task,
            consumer,
        })
    }

    /// Waits until all `count` messages are acknowledged, and checks that the consumer info agrees.
    pub async fn finish(self, count: u64) -> Result<()> {
        self.target_floor.store(count, Ordering::Relaxed);
        let ended = timeout(FINISH_TIMEOUT, self.task).await;
        let info = self.consumer.get_info().await?;
        let received = ended.with_context(|| format!("{count} are not acknowledged: {info:?}"))???;
        ensure!(
            received.all.len() as u64 == count,
            "{} of {count} came",
            received.all.len()
        );
        let is_done = info.num_pending == 0 && info.num_ack_pending == 0;
        ensure!(is_done && info.ack_floor.stream_sequence == count, "{info:?}");
        Ok(())
    }
}

async fn create_consumer(context: &Context, stream: &str) -> Result<PullConsumer> {
    let config = pull::Config {
        durable_name: Some(CONSUMER_NAME.to_owned()),
        ack_policy: AckPolicy::Explicit,
        ack_wait: ACK_WAIT,
        ..pull::Config::default()
    };
    let stream = context.get_stream(stream).await?;
    Ok(stream.create_consumer(config).await?)
}

async fn consume_until_target(consumer: PullConsumer, target_floor: Arc<AtomicU64>) -> Result<Received> {
    let mut received = Received::default();
    while received.floor < target_floor.load(Ordering::Relaxed) {
        // Ignore transient errors, such as a lost leader; the loop retries.
        let _ = consume_batch(&consumer, &mut received).await?;
        if let Ok(Ok(info)) = timeout(RESPONSE_TIMEOUT, consumer.get_info()).await {
            let before = received.floor;
            let now = info.ack_floor.stream_sequence;
            ensure!(now >= before, "the floor goes from {before} back to {now}");
            received.floor = now;
        }
    }
    Ok(received)
}

/// Fetches and acknowledges one batch. The outer error is an invariant violation; the inner one is a transient failure.
async fn consume_batch(consumer: &PullConsumer, received: &mut Received) -> Result<Result<()>> {
    let fetch = consumer
        .fetch()
        .max_messages(FETCH_BATCH_SIZE)
        .expires(RESPONSE_TIMEOUT)
        .messages();
    let mut messages = match timeout(RESPONSE_TIMEOUT, fetch).await {
        Ok(Ok(messages)) => messages,
        Ok(Err(error)) => return Ok(Err(error.into())),
        Err(error) => return Ok(Err(error.into())),
    };
    let mut batch = Vec::new();
    while let Ok(Some(Ok(message))) = timeout(RESPONSE_TIMEOUT * 2, messages.next()).await {
        let sequence = message.info().map_err(Error::from_boxed)?.stream_sequence;
        ensure!(
            !received.confirmed.contains(&sequence),
            "{sequence} came again after it was confirmed"
        );
        received.all.insert(sequence);
        batch.push((sequence, message));
    }
    let acknowledge = batch.iter().map(async |(sequence, message)| {
        let is_confirmed = acknowledge(message).await.is_some();
        is_confirmed.then_some(*sequence)
    });
    received
        .confirmed
        .extend(join_all(acknowledge).await.into_iter().flatten());
    Ok(Ok(()))
}

/// Acknowledges and waits for confirmation. Avoids the library's `double_ack`, which treats a no-responders reply as success.
async fn acknowledge(message: &Message) -> Option<()> {
    let client = message.context.client();
    let reply = message.reply.clone()?;
    let confirmed = timeout(RESPONSE_TIMEOUT, client.request(reply, "+ACK".into())).await;
    confirmed.ok()?.ok().map(drop)
}
