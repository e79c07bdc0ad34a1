//! Background publishers for rolling restarts, and a check that every node stores what was acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use async_nats::jetstream::{self, Context};
use async_nats::{ConnectOptions, HeaderMap};
use tokio::sync::watch::{Receiver, Sender};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::jetstream::Api;
use crate::{replica, watch};

const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// Time that a publisher waits for a PubAck before retrying.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Background publishers of one stream. They must be its only publishers.
#[derive(Debug)]
pub struct Load {
    stream: &'static str,
    stop: Arc<AtomicBool>,
    publishers: Vec<JoinHandle<Result<Published>>>,
    /// Number of acknowledged messages, per publisher.
    counts: Vec<Receiver<u64>>,
}

/// One publisher's results: the acknowledged stream sequence of each message number.
#[derive(Debug, Default)]
struct Published {
    sequences: BTreeMap<u64, u64>,
    longest_gap: Duration,
}

/// Results of all publishers of a stream.
#[derive(Debug)]
pub struct Acknowledged {
    stream: &'static str,
    publishers: Vec<Published>,
}

impl Load {
    /// Starts `count` publishers, which fail over to another node when theirs goes down.
    ///
    /// # Errors
    /// No node is reachable.
    pub async fn start(cluster: &Cluster, stream: &'static str, count: usize) -> Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut publishers = Vec::new();
        let mut counts = Vec::new();
        for publisher in 0..count {
            let context = connect(cluster).await?;
            let stop = Arc::clone(&stop);
            let acked_count = Sender::new(0);
            counts.push(acked_count.subscribe());
            publishers.push(tokio::spawn(publish(
                context,
                stream,
                publisher,
                stop,
                acked_count,
            )));
        }
        Ok(Self {
            stream,
            stop,
            publishers,
            counts,
        })
    }

    /// Waits until every publisher has received a PubAck for a message sent after this call.
    ///
    /// # Errors
    /// A publisher makes no progress in time.
    pub async fn until_progress(&self) -> Result<()> {
        for (publisher, count) in self.counts.iter().enumerate() {
            let mut count = count.clone();
            // One message may already be in flight, so wait for two PubAcks.
            let enough = *count.borrow() + 2;
            let served = timeout(PROGRESS_TIMEOUT, count.wait_for(|count| *count >= enough)).await;
            served.with_context(|| format!("{}'s publisher {publisher} is not served", self.stream))??;
        }
        Ok(())
    }

    /// Stops the publishers once their in-flight messages are acknowledged.
    ///
    /// # Errors
    /// A message was not acknowledged in time.
    pub async fn stop(self) -> Result<Acknowledged> {
        self.stop.store(true, Ordering::Relaxed);
        let mut publishers = Vec::new();
        for publisher in self.publishers {
            publishers.push(publisher.await??);
        }
        Ok(Acknowledged {
            stream: self.stream,
            publishers,
        })
    }
}

impl Acknowledged {
    /// Returns the total number of acknowledged messages.
    #[must_use]
    pub fn count(&self) -> u64 {
        let count = |published: &Published| published.sequences.len() as u64;
        self.publishers.iter().map(count).sum()
    }

    /// Checks that every node stores exactly the acknowledged messages, in order.
    ///
    /// # Errors
    /// A node's contents differ, or a publisher received no PubAck at all.
    pub async fn check(&self, cluster: &Cluster) -> Result<()> {
        for published in &self.publishers {
            let count = published.sequences.len();
            let gap = published.longest_gap;
            println!("{}: {count} acknowledged, longest gap {gap:?}", self.stream);
            ensure!(count > 0, "nothing was acknowledged");
        }
        for node in 0..cluster.len() {
            let checked = self.check_node(cluster, node).await;
            checked.with_context(|| format!("{} on n{node}", self.stream))?;
        }
        let state = Api::open(cluster.node(0)).await?.state(self.stream).await?;
        ensure!(state["messages"] == self.count(), "{}: {state}", self.stream);
        Ok(())
    }

    async fn check_node(&self, cluster: &Cluster, node: usize) -> Result<()> {
        let address = cluster.node(node).nats_address()?;
        let mut read = vec![BTreeMap::new(); self.publishers.len()];
        let last = self.publishers.iter().filter_map(Published::last).max();
        replica::read(address, self.stream, last.unwrap_or(0), |sequence, message| {
            let text = message.text();
            let (publisher, number) = text.split_once(' ').context("two numbers")?;
            let numbers = &mut read[publisher.parse::<usize>()?];
            let number: u64 = number.parse()?;
            let next = numbers.len() as u64;
            ensure!(number == next, "{text:?} at {sequence}, where {next} is missing");
            numbers.insert(number, sequence);
            Ok(())
        })
        .await?;
        for (read, published) in read.iter().zip(&self.publishers) {
            ensure!(
                *read == published.sequences,
                "it is not where it was acknowledged"
            );
        }
        Ok(())
    }
}

impl Published {
    fn last(&self) -> Option<u64> {
        self.sequences.values().max().copied()
    }
}

/// Connects a client that fails over between all nodes.
///
/// # Errors
/// No node is reachable.
pub async fn connect(cluster: &Cluster) -> Result<Context> {
    let options = ConnectOptions::new().retry_on_initial_connect();
    let client = options.connect(cluster.urls()?).await?;
    Ok(jetstream::new(client))
}

/// Publishes consecutive numbers until `stop` is set, retrying each with the same message ID until it is acknowledged.
async fn publish(
    context: Context,
    stream: &str,
    publisher: usize,
    stop: Arc<AtomicBool>,
    acked_count: Sender<u64>,
) -> Result<Published> {
    let mut published = Published::default();
    let mut last = Instant::now();
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let sequence = until_acknowledged(&context, stream, publisher, number).await?;
        published.sequences.insert(number, sequence);
        acked_count.send_replace(number + 1);
        published.longest_gap = published.longest_gap.max(last.elapsed());
        last = Instant::now();
    }
    Ok(published)
}

async fn until_acknowledged(context: &Context, stream: &str, publisher: usize, number: u64) -> Result<u64> {
    let deadline = Instant::now() + PROGRESS_TIMEOUT;
    loop {
        let error = match timeout(ACK_TIMEOUT, publish_once(context, stream, publisher, number)).await {
            Ok(Ok(sequence)) => return Ok(sequence),
            Ok(Err(error)) => {
                sleep(RETRY_DELAY).await;
                error
            }
            Err(error) => error.into(),
        };
        if Instant::now() > deadline {
            return Err(error.context(format!("{publisher}'s {number} is not acknowledged by {stream}")));
        }
    }
}

async fn publish_once(context: &Context, stream: &str, publisher: usize, number: u64) -> Result<u64> {
    let mut headers = HeaderMap::new();
    headers.insert("Nats-Msg-Id", format!("{publisher}-{number}"));
    let payload = format!("{publisher} {number}").into();
    let subject = format!("{stream}.a");
    let ack = context.publish_with_headers(subject, headers, payload).await?;
    Ok(ack.await?.sequence)
}

/// Waits until a node passes `/healthz` and every node advertises its address to clients.
///
/// # Errors
/// The wait times out.
pub async fn until_healthy(cluster: &Cluster, number: usize) -> Result<()> {
    let address = cluster.node(number).nats_address()?.to_string();
    let advertises = |node| {
        let varz = watch::get_json(cluster.node(node), "/varz").unwrap_or_default();
        let urls = varz["connect_urls"].as_array();
        urls.is_some_and(|urls| urls.iter().any(|url| *url == address))
    };
    let backoff = Backoff::start(RETRY_DELAY);
    let polling = async {
        while watch::get_json(cluster.node(number), "/healthz").is_err()
            || !(0..cluster.len()).all(advertises)
        {
            backoff.sleep().await;
        }
    };
    let result = timeout(PROGRESS_TIMEOUT, polling).await;
    result.with_context(|| format!("n{number} does not become well"))
}
