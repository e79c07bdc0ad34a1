//! Tests that any node of three serves all subjects and streams, even while one node is down.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::stream::Config;
use async_nats::jetstream::{self, Context, Message, kv};
use async_nats::{Client, ConnectOptions};
use futures_util::StreamExt;
use mainstem_tests::backoff::Backoff;
use mainstem_tests::cluster::Cluster;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Total time allowed for retries: several times [`REQUEST_TIMEOUT`].
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);

const RETRY_DELAY: Duration = Duration::from_millis(20);

async fn connect_to_each_node(cluster: &Cluster) -> Result<Vec<Client>> {
    let mut clients = Vec::new();
    for url in cluster.urls()? {
        let options = ConnectOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
        clients.push(options.connect(url).await?);
    }
    Ok(clients)
}

async fn jetstream_contexts(cluster: &Cluster) -> Result<Vec<Context>> {
    Ok(connect_to_each_node(cluster)
        .await?
        .into_iter()
        .map(jetstream::new)
        .collect())
}

fn stream_config(name: &str, replicas: usize) -> Config {
    Config {
        name: name.to_owned(),
        subjects: vec![format!("{name}.>")],
        num_replicas: replicas,
        ..Config::default()
    }
}

/// Retries `attempt` until it succeeds, as a client does during an election.
async fn retry<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let backoff = Backoff::start(RETRY_DELAY);
    let attempts = async {
        loop {
            match attempt().await {
                Ok(response) => return response,
                Err(_) => backoff.sleep().await,
            }
        }
    };
    timeout(RETRY_TIMEOUT, attempts)
        .await
        .with_context(|| format!("waited in vain for {what}"))
}

async fn publish(context: &Context, subject: &str, payload: &str) -> Result<u64> {
    let ack = context
        .publish(subject.to_owned(), payload.to_owned().into())
        .await?;
    Ok(ack.await?.sequence)
}

async fn fetch(consumer: &PullConsumer, count: usize) -> Result<Vec<Message>> {
    let mut batch = consumer
        .fetch()
        .max_messages(count)
        .expires(REQUEST_TIMEOUT)
        .messages()
        .await?;
    let mut messages = Vec::new();
    while let Some(message) = timeout(REQUEST_TIMEOUT, batch.next()).await? {
        match message {
            Ok(message) => messages.push(message),
            Err(error) => bail!("{error}"),
        }
    }
    Ok(messages)
}

fn sequences(messages: &[Message]) -> Result<Vec<u64>> {
    let sequence = |message: &Message| match message.info() {
        Ok(info) => Ok(info.stream_sequence),
        Err(error) => bail!("{error}"),
    };
    messages.iter().map(sequence).collect()
}

async fn await_leader_node(context: &Context, name: &str) -> Result<usize> {
    retry("a leader", async || {
        let info = context.get_stream(name).await?.get_info().await?;
        let leader = info
            .cluster
            .and_then(|cluster| cluster.leader)
            .unwrap_or_default();
        let number = leader.strip_prefix('n').context("nobody leads")?;
        Ok(number.parse::<usize>()?)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_reports_the_same_account_usage() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let contexts = jetstream_contexts(cluster).await?;
        let created = retry("a stream", async || {
            Ok(contexts[0].get_or_create_stream(stream_config("S", 1)).await?)
        })
        .await?;
        let durable = pull::Config {
            durable_name: Some("c".to_owned()),
            ..pull::Config::default()
        };
        created.create_consumer(durable).await?;
        publish(&contexts[0], "S.a", "x").await?;
        for context in &contexts {
            retry("the account", async || {
                let account = context.query_account().await?;
                ensure!((account.streams, account.consumers) == (1, 1) && account.storage > 0);
                Ok(())
            })
            .await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_and_requests_are_routed_between_nodes() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let clients = connect_to_each_node(cluster).await?;
        let mut subscriptions = Vec::new();
        for client in &clients {
            subscriptions.push(client.subscribe("all").await?);
            client.flush().await?;
        }
        let mut group = Vec::new();
        for client in &clients[1..] {
            let mut requests = client.queue_subscribe("work", "workers".into()).await?;
            client.flush().await?;
            let client = client.clone();
            group.push(tokio::spawn(async move {
                while let Some(request) = requests.next().await {
                    let Some(reply) = request.reply else { continue };
                    if client.publish(reply, request.payload).await.is_err() {
                        break;
                    }
                }
            }));
        }
        // Retry while subscription interest propagates to the other nodes.
        retry("an answer", async || {
            Ok(clients[0].request("work", "first".into()).await?)
        })
        .await?;
        for number in 0..100 {
            let response = clients[0].request("work", number.to_string().into()).await?;
            ensure!(response.payload == number.to_string().as_bytes());
        }
        retry("all to hear", async || {
            clients[0].publish("all", "here".into()).await?;
            for messages in &mut subscriptions {
                timeout(RETRY_DELAY * 10, messages.next())
                    .await?
                    .context("the end")?;
            }
            Ok(())
        })
        .await?;
        let no_responders = clients[2].request("nobody", "".into()).await;
        ensure!(no_responders.is_err_and(|error| error.to_string().contains("no responders")));
        group.iter().for_each(|task| task.abort());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_are_served_through_any_node() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let contexts = jetstream_contexts(cluster).await?;
        for (replicas, name) in [(1, "one"), (3, "three")] {
            retry("the stream", async || {
                Ok(contexts[0]
                    .get_or_create_stream(stream_config(name, replicas))
                    .await?)
            })
            .await?;
            for round in 0..5 {
                for (at, context) in contexts.iter().enumerate() {
                    let subject = format!("{name}.a");
                    let seq = retry("the stream", async || {
                        publish(context, &subject, &format!("{round} {at}")).await
                    });
                    ensure!(seq.await? == round * 3 + at as u64 + 1);
                }
            }
            let durable = pull::Config {
                durable_name: Some("worker".into()),
                ..Default::default()
            };
            contexts[1]
                .get_stream(name)
                .await?
                .create_consumer(durable)
                .await?;
            for (at, context) in contexts.iter().enumerate() {
                let consumer: PullConsumer =
                    match context.get_stream(name).await?.get_consumer("worker").await {
                        Ok(consumer) => consumer,
                        Err(error) => bail!("{error}"),
                    };
                let messages = fetch(&consumer, 5).await?;
                let first = at as u64 * 5 + 1;
                ensure!(sequences(&messages)? == (first..first + 5).collect::<Vec<_>>());
                for message in messages {
                    if let Err(error) = message.double_ack().await {
                        bail!("{error}");
                    }
                }
            }
            let info = contexts[2].get_stream(name).await?.get_info().await?;
            ensure!(info.state.messages == 15, "{info:?}");
            let cluster = info.cluster.context("no cluster")?;
            ensure!(cluster.replicas.len() == replicas - 1, "{cluster:?}");
        }
        let names: Vec<_> = contexts[1].stream_names().collect().await;
        ensure!(names.len() == 2, "{names:?}");
        contexts[2].delete_stream("one").await?;
        for context in &contexts {
            let names: Vec<_> = context.stream_names().collect().await;
            ensure!(names.len() == 1, "{names:?}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kv_get_on_any_node_sees_the_latest_put() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let contexts = jetstream_contexts(cluster).await?;
        let config = kv::Config {
            bucket: "settings".into(),
            num_replicas: 3,
            ..Default::default()
        };
        let first = retry("the bucket", async || {
            Ok(contexts[0].create_key_value(config.clone()).await?)
        })
        .await?;
        let mut stores = vec![first];
        for context in &contexts[1..] {
            stores.push(
                retry("the bucket", async || {
                    Ok(context.get_key_value("settings").await?)
                })
                .await?,
            );
        }
        for number in 0..60 {
            let value = number.to_string();
            stores[number % 3].put("key", value.clone().into()).await?;
            for store in &stores {
                let read = store.get("key").await?.context("no value")?;
                ensure!(read == value.as_bytes(), "put {value}, read {read:?}");
            }
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_stays_available_while_a_node_is_down() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let contexts = jetstream_contexts(cluster).await?;
        retry("the stream", async || {
            Ok(contexts[0].get_or_create_stream(stream_config("S", 3)).await?)
        })
        .await?;
        let mut acknowledged = Vec::new();
        for number in 0..100 {
            acknowledged.push(publish(&contexts[number % 3], "S.a", &number.to_string()).await?);
        }
        let killed = await_leader_node(&contexts[0], "S").await?;
        cluster.kill(killed)?;
        let survivors: Vec<&Context> = (0..3)
            .filter(|at| *at != killed)
            .map(|at| &contexts[at])
            .collect();
        for number in 100..200_usize {
            let context = survivors[number % 2];
            let seq = retry("an acknowledgement", async || {
                publish(context, "S.a", &number.to_string()).await
            });
            acknowledged.push(seq.await?);
        }
        cluster.start_again(killed)?;
        cluster.await_ready().await?;
        let urls = cluster.urls()?;
        let restarted = jetstream::new(async_nats::connect(&urls[killed]).await?);
        let stream = retry("the stream", async || Ok(restarted.get_stream("S").await?)).await?;
        for (number, seq) in acknowledged.into_iter().enumerate() {
            let message = retry("a message", async || Ok(stream.get_raw_message(seq).await?)).await?;
            ensure!(
                message.payload == number.to_string().as_bytes(),
                "{seq}: {message:?}"
            );
        }
        Ok(())
    })
    .await
}
