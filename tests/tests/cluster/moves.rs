//! Tests of stream moves under client load, including a node kill during a move, and of growing one node into a cluster of
//! three.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::stream::{Config, Info};
use async_nats::jetstream::{self, Context, kv};
use async_nats::{Client, ConnectOptions};
use futures_util::StreamExt;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(60);

const RETRY_DELAY: Duration = Duration::from_millis(20);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

async fn connect(urls: &[String]) -> Result<Client> {
    let options = ConnectOptions::new()
        .request_timeout(Some(REQUEST_TIMEOUT))
        .retain_servers_order()
        .reconnect_delay_callback(|_| RETRY_DELAY);
    Ok(options.connect(urls).await?)
}

/// Connects one client to each node. A client fails over to another node if its own dies.
async fn connect_to_each_node(cluster: &Cluster) -> Result<Vec<Context>> {
    let mut contexts = Vec::new();
    let mut urls = cluster.urls()?;
    for _ in 0..urls.len() {
        contexts.push(jetstream::new(connect(&urls).await?));
        urls.rotate_left(1);
    }
    Ok(contexts)
}

/// Retries `attempt` until it succeeds, as a client does during an election.
async fn retry<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let mut last = None;
    let attempts = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => last = Some(error),
            }
            sleep(RETRY_DELAY).await;
        }
    };
    match timeout(TIMEOUT, attempts).await {
        Ok(value) => Ok(value),
        Err(_) => bail!("waited in vain for {what}: {last:?}"),
    }
}

fn stream_config(name: &str, replicas: usize) -> Config {
    Config {
        name: name.to_owned(),
        subjects: vec![format!("{name}.>")],
        num_replicas: replicas,
        ..Config::default()
    }
}

async fn info(context: &Context, name: &str) -> Result<Info> {
    Ok(context.get_stream(name).await?.get_info().await?)
}

/// Sets a stream's replica count without waiting for the move to finish.
async fn set_replicas(context: &Context, name: &str, replicas: usize) -> Result<()> {
    retry("the update", async || {
        let mut config = info(context, name).await?.config;
        config.num_replicas = replicas;
        Ok(context.update_stream(config).await?)
    })
    .await
    .map(drop)
}

async fn await_moved(context: &Context, name: &str, replicas: usize) -> Result<()> {
    retry("the stream to have moved", async || {
        let cluster = info(context, name).await?.cluster.context("no cluster")?;
        ensure!(
            cluster.leader.is_some() && cluster.replicas.len() + 1 == replicas,
            "{cluster:?}"
        );
        Ok(())
    })
    .await
}

/// Background clients that publish, compare-and-set and consume until stopped.
struct Load {
    stop: Arc<AtomicBool>,
    /// Number of acknowledgements that each publisher has received.
    counts: Vec<Arc<AtomicU64>>,
    publishers: Vec<JoinHandle<Result<Published>>>,
    writers: Vec<JoinHandle<Result<BTreeSet<u64>>>>,
    consumer: JoinHandle<Result<BTreeSet<u64>>>,
}

#[derive(Default)]
struct Published {
    /// Sequence and payload of each message, in acknowledgement order.
    acknowledged: Vec<(u64, String)>,
    /// Longest interval between acknowledgements.
    longest_gap: Duration,
}

impl Load {
    async fn start(contexts: &[Context], stream: &str, urls: &[String]) -> Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let counts: Vec<_> = contexts.iter().map(|_| Arc::<AtomicU64>::default()).collect();
        let publisher = |(number, context): (usize, &Context)| {
            let subject = format!("{stream}.p{number}");
            let count = Arc::clone(&counts[number]);
            let stop = Arc::clone(&stop);
            tokio::spawn(publish(context.clone(), subject, (number, count), stop))
        };
        let publishers = contexts.iter().enumerate().map(publisher).collect();
        let writer = |(number, context): (usize, &Context)| {
            tokio::spawn(compare_and_set(
                context.clone(),
                stream.to_owned(),
                number,
                Arc::clone(&stop),
            ))
        };
        let writers = contexts.iter().take(2).enumerate().map(writer).collect();
        let context = jetstream::new(connect(urls).await?);
        let consumer = retry("the consumer", async || {
            let config = pull::Config {
                durable_name: Some("worker".into()),
                ack_wait: Duration::from_secs(5),
                ..Default::default()
            };
            Ok(context
                .get_stream(stream)
                .await?
                .get_or_create_consumer("worker", config)
                .await?)
        })
        .await?;
        let consumer = tokio::spawn(consume(consumer, Arc::clone(&stop)));
        Ok(Self {
            stop,
            counts,
            publishers,
            writers,
            consumer,
        })
    }

    /// Waits until every publisher has received 50 more acknowledgements.
    async fn await_progress(&self) -> Result<()> {
        let counts = || self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        let before: Vec<u64> = counts().collect();
        retry("all publishers", async || {
            let more = counts().zip(&before).all(|(now, before)| now >= before + 50);
            ensure!(more, "{before:?}, {:?}", counts().collect::<Vec<_>>());
            Ok(())
        })
        .await
    }

    /// Stops the clients and checks their results against the stream's contents.
    async fn check(self, context: &Context, stream: &str) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        let mut expected = BTreeMap::new();
        for publisher in self.publishers {
            let Published {
                acknowledged,
                longest_gap,
            } = publisher.await??;
            println!(
                "{} acknowledged, longest time without one {longest_gap:?}",
                acknowledged.len()
            );
            ensure!(!acknowledged.is_empty(), "nothing was acknowledged");
            ensure!(
                acknowledged.is_sorted_by(|one, other| one.0 < other.0),
                "out of order"
            );
            for (seq, payload) in acknowledged {
                ensure!(expected.insert(seq, payload).is_none(), "{seq} was given twice");
            }
        }
        for writer in self.writers {
            for seq in writer.await?? {
                ensure!(
                    expected.insert(seq, "set".to_owned()).is_none(),
                    "{seq} was given twice"
                );
            }
        }
        let confirmed = self.consumer.await??;
        println!(
            "{} acknowledgements of the consumer were confirmed",
            confirmed.len()
        );
        check_stored(context, stream, &expected).await
    }
}

/// Prints the log lines of completed moves, which show how long each stream was paused.
fn print_moves(cluster: &Cluster) {
    let logs = cluster.logs();
    let moves = logs.lines().filter(|line| line.contains("stream move completed"));
    moves.for_each(|line| println!("{line}"));
}

/// Checks that every acknowledged message is stored and that no publisher's payload is duplicated.
async fn check_stored(context: &Context, name: &str, expected: &BTreeMap<u64, String>) -> Result<()> {
    let stream = retry("the stream", async || Ok(context.get_stream(name).await?)).await?;
    let config = pull::OrderedConfig::default();
    let mut messages = stream.create_consumer(config).await?.messages().await?;
    let last = info(context, name).await?.state.last_sequence;
    let mut seen = BTreeSet::new();
    let mut missing = expected.clone();
    loop {
        let message = timeout(TIMEOUT, messages.next()).await?.context("the end")??;
        let Ok(details) = message.info() else {
            bail!("no details")
        };
        let seq = details.stream_sequence;
        let payload = String::from_utf8_lossy(&message.payload).into_owned();
        if let Some(expected) = missing.remove(&seq) {
            ensure!(payload == expected, "{seq}: {payload} instead of {expected}");
        }
        ensure!(
            payload == "set" || payload.len() > 512 || seen.insert(payload.clone()),
            "{payload} is there twice"
        );
        if seq == last {
            break;
        }
    }
    ensure!(missing.is_empty(), "acknowledged, and not there: {missing:?}");
    Ok(())
}

/// Publishes sequentially. A message that times out is not resent.
async fn publish(
    context: Context,
    subject: String,
    (publisher, count): (usize, Arc<AtomicU64>),
    stop: Arc<AtomicBool>,
) -> Result<Published> {
    let mut published = Published::default();
    let mut last = Instant::now();
    for number in 0_u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let payload = format!("{publisher} {number}");
        let sent = context.publish(subject.clone(), payload.clone().into()).await?;
        match timeout(REQUEST_TIMEOUT, sent).await {
            Ok(Ok(ack)) => {
                published.longest_gap = published.longest_gap.max(last.elapsed());
                last = Instant::now();
                published.acknowledged.push((ack.sequence, payload));
                count.fetch_add(1, Ordering::Relaxed);
            }
            // The publish was refused, or its outcome is unknown.
            Ok(Err(_)) => sleep(RETRY_DELAY).await,
            Err(_) => {}
        }
    }
    Ok(published)
}

/// Repeatedly reads the subject's last sequence and publishes on condition that it is unchanged. Returns the acknowledged
/// sequences, which must be unique and greater than the sequence that was read.
async fn compare_and_set(
    context: Context,
    stream: String,
    number: usize,
    stop: Arc<AtomicBool>,
) -> Result<BTreeSet<u64>> {
    let subject = format!("{stream}.set");
    let mut set = BTreeSet::new();
    while !stop.load(Ordering::Relaxed) {
        let last = match context.get_stream_no_info(&stream).await {
            Ok(stream) => match stream.get_last_raw_message_by_subject(&subject).await {
                Ok(message) => message.sequence,
                Err(error) if error.to_string().contains("no message found") => 0,
                Err(_) => {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            },
            Err(_) => continue,
        };
        let mut headers = async_nats::HeaderMap::new();
        headers.insert("Nats-Expected-Last-Subject-Sequence", last.to_string());
        headers.insert("Writer", number.to_string());
        let sent = context
            .publish_with_headers(subject.clone(), headers, "set".into())
            .await?;
        if let Ok(Ok(ack)) = timeout(REQUEST_TIMEOUT, sent).await {
            ensure!(ack.sequence > last, "{} after {last}", ack.sequence);
            ensure!(set.insert(ack.sequence), "{} was given twice", ack.sequence);
        }
    }
    Ok(set)
}

/// Consumes with confirmed acks, and checks that no message is redelivered after its ack was confirmed.
async fn consume(consumer: PullConsumer, stop: Arc<AtomicBool>) -> Result<BTreeSet<u64>> {
    let mut confirmed = BTreeSet::new();
    while !stop.load(Ordering::Relaxed) {
        let batch = consumer
            .fetch()
            .max_messages(20)
            .expires(REQUEST_TIMEOUT)
            .messages()
            .await;
        let Ok(mut batch) = batch else { continue };
        while let Ok(Some(Ok(message))) = timeout(REQUEST_TIMEOUT, batch.next()).await {
            let Ok(details) = message.info() else {
                bail!("no details")
            };
            let seq = details.stream_sequence;
            ensure!(
                !confirmed.contains(&seq),
                "{seq} came again after it was confirmed"
            );
            if message.double_ack().await.is_ok() {
                confirmed.insert(seq);
            }
        }
    }
    ensure!(!confirmed.is_empty(), "nothing was confirmed");
    Ok(confirmed)
}

/// Publishes `count` messages of 1 KiB so that a move takes measurable time.
async fn fill(context: &Context, subject: &str, count: usize) -> Result<()> {
    let payload = vec![b'x'; 1024];
    for _ in 0..count / 500 {
        let mut acks = Vec::new();
        for _ in 0..500 {
            acks.push(
                context
                    .publish(subject.to_owned(), payload.clone().into())
                    .await?,
            );
        }
        for ack in acks {
            ack.await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_moves_under_load() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let contexts = connect_to_each_node(cluster).await?;
        let create = async || Ok(contexts[0].get_or_create_stream(stream_config("S", 1)).await?);
        retry("the stream", create).await?;
        fill(&contexts[1], "S.before", 5000).await?;
        let load = Load::start(&contexts, "S", &cluster.urls()?).await?;
        for replicas in [3, 1] {
            load.await_progress().await?;
            set_replicas(&contexts[2], "S", replicas).await?;
            await_moved(&contexts[2], "S", replicas).await?;
        }
        load.await_progress().await?;
        print_moves(cluster);
        load.check(&contexts[0], "S").await
    })
    .await
}

/// Waits for a node to log that it is moving the stream, and returns its index.
async fn await_move_driver(cluster: &Cluster) -> Result<usize> {
    retry("a move", async || {
        let moves = |number: &usize| cluster.node(*number).log().contains("moving stream");
        (0..cluster.len()).find(moves).context("no node moves it")
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_survives_a_crash_of_the_driving_node() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let contexts = connect_to_each_node(cluster).await?;
        let create = async || Ok(contexts[0].get_or_create_stream(stream_config("S", 3)).await?);
        retry("the stream", create).await?;
        fill(&contexts[1], "S.before", 20_000).await?;
        let load = Load::start(&contexts, "S", &cluster.urls()?).await?;
        load.await_progress().await?;
        set_replicas(&contexts[2], "S", 1).await?;
        let killed = await_move_driver(cluster).await?;
        cluster.kill(killed)?;
        cluster.start_again(killed)?;
        cluster.await_ready().await?;
        let context = jetstream::new(connect(&cluster.urls()?).await?);
        await_moved(&context, "S", 1).await?;
        load.await_progress().await?;
        let was_resumed = cluster.logs().matches("moving stream").count() > 1;
        println!("killed in the middle: {was_resumed}");
        print_moves(cluster);
        load.check(&context, "S").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn placement_tags_select_the_nodes_of_a_stream() -> Result<()> {
    let tags = ["\"az:1\", ssd", "\"az:2\", ssd", "\"az:3\""];
    let configs = tags.map(|tags| format!("server_tags: [{tags}]"));
    let mut cluster = Cluster::spawn_each("", &configs)?;
    let test = async {
        cluster.await_ready().await?;
        let mut api = Api::open(cluster.node(0)).await?;
        let config = json!({"subjects": ["s"], "placement": {"tags": ["az:2"]}});
        // Retry until the tagged node has registered.
        let created = retry("the node to be known", async || {
            cluster.create_stream(1, "S", config.clone()).await
        })
        .await?;
        ensure!(
            created["config"]["placement"]["tags"] == json!(["az:2"]),
            "{created}"
        );
        let await_leader = async |api: &mut Api, name: &str, number: usize| {
            let deadline = Instant::now() + TIMEOUT;
            loop {
                let info = api.call("STREAM.INFO.S", &json!({})).await?;
                let replicas = info["cluster"]["replicas"].as_array().map_or(0, Vec::len) + 1;
                if info["cluster"]["leader"] == json!(name) && replicas == number {
                    return Ok(());
                }
                ensure!(Instant::now() < deadline, "not at {name}: {info}");
                sleep(RETRY_DELAY).await;
            }
        };
        await_leader(&mut api, "n1", 1).await?;
        let nowhere = json!({"name": "T", "subjects": ["t"], "placement": {"tags": ["az:9"]}});
        api.call_refused(10005, "STREAM.CREATE.T", &nowhere).await?;
        // Changing the placement moves the stream.
        api.publish_stored("s", "one").await?;
        let elsewhere = json!({"name": "S", "subjects": ["s"], "placement": {"tags": ["az:3"]}});
        api.call_ok("STREAM.UPDATE.S", &elsewhere).await?;
        await_leader(&mut api, "n2", 1).await?;
        let state = api.state("S").await?;
        ensure!(state["messages"] == json!(1), "{state}");
        let too_many =
            json!({"name": "S", "subjects": ["s"], "num_replicas": 3, "placement": {"tags": ["ssd"]}});
        api.call_refused(10005, "STREAM.UPDATE.S", &too_many).await?;
        Ok(())
    };
    let result: Result<()> = test.await;
    result.map_err(|error| cluster.attach_logs(error))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_grows_to_three() -> Result<()> {
    let standalone = Cluster::start_standalone()?;
    let context = jetstream::new(connect(&[format!("nats://{}", standalone.nats_address()?)]).await?);
    context.create_stream(stream_config("S", 1)).await?;
    for number in 0..100 {
        context.publish("S.a", number.to_string().into()).await?.await?;
    }
    let config = kv::Config {
        bucket: "settings".into(),
        ..Default::default()
    };
    let bucket = context.create_key_value(config).await?;
    for number in 0..20 {
        bucket
            .put(format!("key{}", number % 5), number.to_string().into())
            .await?;
    }
    let durable = pull::Config {
        durable_name: Some("worker".into()),
        ack_wait: Duration::from_secs(600),
        ..Default::default()
    };
    let consumer = context.get_stream("S").await?.create_consumer(durable).await?;
    let mut batch = consumer.fetch().max_messages(40).messages().await?;
    let mut fetched = 0;
    while let Some(Ok(message)) = batch.next().await {
        fetched += 1;
        if fetched % 2 == 0 && message.double_ack().await.is_err() {
            bail!("not confirmed");
        }
    }
    ensure!(fetched == 40, "{fetched} messages");
    let mut cluster = Cluster::grow(vec![standalone], 3)?;
    let test = async |cluster: &mut Cluster| {
        cluster.await_ready().await?;
        for context in connect_to_each_node(cluster).await? {
            check_standalone_data_intact(&context).await?;
        }
        let contexts = connect_to_each_node(cluster).await?;
        for name in ["S", "KV_settings"] {
            set_replicas(&contexts[1], name, 3).await?;
            await_moved(&contexts[1], name, 3).await?;
        }
        cluster.kill(0)?;
        for context in &contexts[1..] {
            check_standalone_data_intact(context).await?;
        }
        Ok(())
    };
    let result: Result<()> = test(&mut cluster).await;
    result.map_err(|error| cluster.attach_logs(error))
}

/// Checks that the stream, consumer and bucket of the formerly standalone node are intact.
async fn check_standalone_data_intact(context: &Context) -> Result<()> {
    retry("what there was", async || {
        let info = info(context, "S").await?;
        ensure!(
            info.state.messages == 100 && info.state.last_sequence == 100,
            "{info:?}"
        );
        let stream = context.get_stream("S").await?;
        for seq in [1, 50, 100] {
            let message = stream.get_raw_message(seq).await?;
            ensure!(message.payload == (seq - 1).to_string().as_bytes(), "{message:?}");
        }
        let consumer: PullConsumer = match stream.get_consumer("worker").await {
            Ok(consumer) => consumer,
            Err(error) => bail!("{error}"),
        };
        let info = consumer.cached_info();
        ensure!(
            info.num_ack_pending == 20 && info.delivered.stream_sequence == 40,
            "{info:?}"
        );
        let bucket = context.get_key_value("settings").await?;
        let read = bucket.get("key4").await?.context("no value")?;
        ensure!(read == "19", "{read:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_standalone_nodes_with_data_cannot_merge() -> Result<()> {
    let one = Cluster::start_standalone()?;
    let other = Cluster::start_standalone()?;
    match Cluster::grow(vec![one, other], 3) {
        Ok(_) => bail!("both have begun"),
        Err(error) => {
            let message = format!("{error:#}");
            ensure!(
                message.contains("only one node may bring existing data into a cluster"),
                "{message}"
            );
        }
    }
    Ok(())
}
