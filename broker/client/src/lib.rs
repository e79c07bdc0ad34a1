//! `mainstem stream`, `mainstem kv` and `mainstem cluster`: clients of any NATS server with streams; the other commands: of ours. Data
//! goes to standard output, everything else to standard error.
//!
//! What the broker itself has in common with them stands here too: [`exit`], [`secret`] and [`units`].

pub mod amqp;
pub mod args;
mod bridge;
mod cluster;
mod desk;
pub mod exit;
pub mod kafka;
mod kv;
pub mod mqtt;
mod nodes;
mod print;
mod recover;
pub mod secret;
mod status;
mod stream;
mod tame;
pub mod units;

use std::io::{IsTerminal as _, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use async_nats::ConnectOptions;
use async_nats::jetstream::{self, Context};
use serde_json::Value;

use amqp::args::{Definitions, Exchange, Policy, Queue, Reach};
use args::{Bridge, Client, Cluster, ClusterVerb, Kv, Stream};
use exit::{Exit, Failure};
use kafka::Kafka;
use mqtt::args::Mqtt;

/// What to do with a server.
#[derive(Debug)]
pub enum Command {
    Stream(Stream),
    Kv(Kv),
    Cluster(Cluster),
    Mqtt(Mqtt),
    Queue(Queue),
    Exchange(Exchange),
    Policy(Policy),
    Definitions(Definitions),
    Bridge(Bridge),
    Kafka(Kafka),
}

/// Leaves the order to go on alone in a node's data folder.
pub type OrderRecovery = fn(&Path) -> std::io::Result<()>;

/// Does it, and ends with 0, with 69 where the server cannot be reached, else with 1.
pub fn run(command: Command, order_recovery: OrderRecovery) -> Result<Exit, Failure> {
    if let Command::Cluster(Cluster {
        verb: ClusterVerb::Recover { folder, force },
        ..
    }) = &command
    {
        return recover::order(folder, *force, order_recovery);
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::OsError, format!("cannot start: {error}")))?;
    runtime.block_on(async {
        let (Command::Stream(Stream { client, .. })
        | Command::Kv(Kv { client, .. })
        | Command::Cluster(Cluster { client, .. })
        | Command::Mqtt(Mqtt { client, .. })
        | Command::Queue(Queue {
            reach: Reach { client, .. },
            ..
        })
        | Command::Exchange(Exchange {
            reach: Reach { client, .. },
            ..
        })
        | Command::Policy(Policy {
            reach: Reach { client, .. },
            ..
        })
        | Command::Definitions(Definitions {
            reach: Reach { client, .. },
            ..
        })
        | Command::Kafka(Kafka { client, .. })
        | Command::Bridge(Bridge { client, .. })) = &command;
        let server = connect(client)
            .await
            .map_err(|error| Failure::new(Exit::Unavailable, format!("{error:#}")))?;
        let done = match command {
            Command::Stream(stream) => server.stream(stream).await,
            Command::Kv(kv) => server.kv(kv).await,
            Command::Cluster(cluster) => server.cluster(cluster).await,
            Command::Mqtt(mqtt) => server.mqtt(mqtt).await,
            Command::Queue(queue) => server.queue(queue).await,
            Command::Exchange(exchange) => server.exchange(exchange).await,
            Command::Policy(policy) => server.policy(policy).await,
            Command::Definitions(definitions) => server.definitions(definitions).await,
            Command::Kafka(kafka) => server.kafka(kafka.verb).await,
            Command::Bridge(bridge) => server.bridge(&bridge.verb).await,
        };
        match done {
            Ok(()) => Ok(Exit::Ok),
            Err(error) if is_broken_pipe(&error) => Ok(Exit::Ok),
            Err(error) => Err(Failure::new(Exit::General, format!("{error:#}"))),
        }
    })
}

/// A connected server.
struct Server {
    client: async_nats::Client,
    context: Context,
    timeout: Duration,
    as_json: bool,
}

async fn connect(client: &Client) -> Result<Server> {
    let mut options = ConnectOptions::new()
        .name("mainstem")
        .connection_timeout(client.timeout())
        .request_timeout(Some(client.timeout()));
    if let Some(file) = &client.creds {
        options = options
            .credentials_file(file)
            .await
            .with_context(|| format!("cannot read {}", file.display()))?;
    }
    if client.password.as_deref().is_some_and(secret::is_padded) {
        eprintln!("the password begins or ends with white space or with characters that can not be seen");
    }
    match (&client.user, &client.password) {
        (Some(user), password) => {
            options = options.user_and_password(user.clone(), password.clone().unwrap_or_default());
        }
        (None, Some(token)) => options = options.token(token.clone()),
        (None, None) => {}
    }
    if let Some(file) = &client.tls_ca {
        options = options.add_root_certificates(file.clone());
    }
    let connected = options
        .connect(&client.server)
        .await
        .with_context(|| format!("cannot connect to {}", client.server))?;
    let mut context = match &client.domain {
        Some(domain) => jetstream::with_domain(connected.clone(), domain),
        None => jetstream::new(connected.clone()),
    };
    context.set_timeout(client.timeout());
    Ok(Server {
        client: connected,
        context,
        timeout: client.timeout(),
        as_json: client.json,
    })
}

impl Server {
    /// Asks the API; `subject` without its prefix.
    async fn ask(&self, subject: &str, request: &Value) -> Result<Value> {
        let answer: Value = self.context.request(subject.to_owned(), request).await?;
        match answer.get("error") {
            None => Ok(answer),
            Some(error) => {
                let text = error["description"].as_str().unwrap_or("an error without words");
                bail!("{text} ({})", error["err_code"]);
            }
        }
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let io = error.downcast_ref::<std::io::Error>();
    io.is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}

/// Asks a person before something is lost.
fn confirm(forced: bool, what: &str) -> Result<()> {
    if forced {
        return Ok(());
    }
    if !std::io::stdin().is_terminal() {
        bail!("{what} needs --force");
    }
    let mut errors = std::io::stderr().lock();
    write!(errors, "{what}? (y/N) ")?;
    errors.flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => bail!("nothing was done"),
    }
}
