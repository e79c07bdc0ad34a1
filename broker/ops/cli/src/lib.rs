//! The subcommands that talk to a running broker. `mainstem stream`, `mainstem kv` and `mainstem cluster` work with any NATS
//! server that has JetStream; the others need Mainstem. Data goes to standard output, and everything else to standard error.
//!
//! The broker shares the exit codes in [`exit`].

#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic on a closed pipe: use `output`"
)]

pub mod admin;
mod admin_request;
pub mod amqp;
pub mod apply;
pub mod args;
pub mod backup;
mod bridge;
mod cluster;
pub mod consumer;
mod data_loss;
mod errors;
mod escape;
pub mod exit;
mod http;
pub mod identity;
pub mod import;
mod internal;
mod jetstream;
pub mod kafka;
mod kv;
pub mod leaf;
mod lines;
mod maintenance;
mod message;
pub mod migrate;
mod monitoring;
pub mod mqtt;
mod nodes;
pub mod output;
pub mod password;
mod position;
mod print;
pub mod pubsub;
mod recover;
mod response;
mod status;
mod stream;
mod stream_flow;
pub mod topic;

use std::io::{IsTerminal as _, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use async_nats::jetstream::Context;
use async_nats::{ConnectOptions, Event, ServerAddr};
use mainstem_text::{secret, text, units, url};

use admin::connection::Connection;
use admin::flow::Flow;
use admin::group::Group;
use admin::schema::Schema;
use amqp::args::{AccountArgs, Definitions, Exchange, Policy, Queue};
use args::{Bridge, BridgeVerb, Client, Cluster, ClusterVerb, Kv, Stream};
use backup::{Backup, Restore};
use consumer::args::Consumer;
use errors::describe;
use exit::{Exit, Failure};
use kafka::Kafka;
use leaf::Leaf;
use migrate::{Migrate, MigrateVerb};
use mqtt::args::Mqtt;
use pubsub::{Pub, Sub};
use topic::Topic;
use url::ServerUrl;

/// A client subcommand with its arguments.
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
    Leaf(Leaf),
    Kafka(Kafka),
    Pub(Pub),
    Sub(Sub),
    Topic(Topic),
    Backup(Backup),
    Restore(Restore),
    Migrate(Migrate),
    Consumer(Consumer),
    Group(Group),
    Connection(Connection),
    Schema(Schema),
    Flow(Flow),
}

/// Writes the forced recovery marker into a node's data directory.
pub type RequestRecovery = fn(&Path) -> std::io::Result<()>;

/// Runs a subcommand. The exit code is 0 on success, 69 if the server is unreachable, and otherwise 1.
pub fn run(command: Command, request_recovery: RequestRecovery) -> Result<Exit, Failure> {
    if let Command::Cluster(Cluster {
        verb: ClusterVerb::Recover {
            folder: directory,
            force,
        },
        ..
    }) = &command
    {
        return recover::schedule(directory, *force, request_recovery);
    }
    if let Command::Bridge(Bridge {
        verb: BridgeVerb::Convert { files },
        ..
    }) = &command
    {
        return bridge::convert::run(files);
    }
    if let Command::Migrate(Migrate {
        client,
        verb: MigrateVerb::Registry(args),
    }) = &command
    {
        return args.run(client);
    }
    if let Command::Restore(args) = &command
        && args.check
    {
        return args
            .check()
            .map(|()| Exit::Ok)
            .map_err(|error| Failure::new(Exit::General, describe(&error)));
    }
    runtime()?.block_on(async {
        let (Command::Stream(Stream { client, .. })
        | Command::Kv(Kv { client, .. })
        | Command::Cluster(Cluster { client, .. })
        | Command::Mqtt(Mqtt { client, .. })
        | Command::Queue(Queue {
            target: AccountArgs { client, .. },
            ..
        })
        | Command::Exchange(Exchange {
            target: AccountArgs { client, .. },
            ..
        })
        | Command::Policy(Policy {
            target: AccountArgs { client, .. },
            ..
        })
        | Command::Definitions(Definitions {
            target: AccountArgs { client, .. },
            ..
        })
        | Command::Group(Group {
            target: AccountArgs { client, .. },
            ..
        })
        | Command::Connection(Connection {
            target: AccountArgs { client, .. },
            ..
        })
        | Command::Schema(Schema {
            target: AccountArgs { client, .. },
            ..
        })
        | Command::Flow(Flow {
            target: AccountArgs { client, .. },
            ..
        })
        | Command::Consumer(Consumer { client, .. })
        | Command::Kafka(Kafka { client, .. })
        | Command::Pub(Pub { client, .. })
        | Command::Sub(Sub { client, .. })
        | Command::Topic(Topic { client, .. })
        | Command::Backup(Backup { client, .. })
        | Command::Restore(Restore { client, .. })
        | Command::Migrate(Migrate { client, .. })
        | Command::Leaf(Leaf { client, .. })
        | Command::Bridge(Bridge { client, .. })) = &command;
        let server = connect(client)
            .await
            .map_err(|error| Failure::new(Exit::Unavailable, describe(&error)))?;
        let domain = client.domain.clone();
        let work = async {
            match command {
                Command::Stream(stream) => server.stream(stream).await,
                Command::Kv(kv) => server.kv(kv).await,
                Command::Cluster(cluster) => server.cluster(cluster).await,
                Command::Mqtt(mqtt) => server.mqtt(mqtt).await,
                Command::Queue(queue) => server.queue(queue).await,
                Command::Exchange(exchange) => server.exchange(exchange).await,
                Command::Policy(policy) => server.policy(policy).await,
                Command::Definitions(definitions) => server.definitions(definitions).await,
                Command::Kafka(kafka) => server.kafka(kafka.verb).await,
                Command::Pub(args) => server.publish(args).await,
                Command::Sub(args) => server.subscribe(args).await,
                Command::Topic(topic) => server.unless_refused(server.topic(topic.verb)).await,
                Command::Migrate(migrate) => server.migrate(migrate).await,
                Command::Backup(args) => server.unless_refused(server.backup(args)).await,
                Command::Restore(args) => server.unless_refused(server.restore(args)).await,
                Command::Consumer(args) => server.consumer(args).await,
                Command::Group(args) => server.group(args).await,
                Command::Connection(args) => server.connection(args).await,
                Command::Schema(args) => server.schema(args).await,
                Command::Flow(args) => server.flow(args).await,
                Command::Bridge(_) => server.list_bridges().await,
                Command::Leaf(_) => server.list_leaf_links().await,
            }
        };
        match server.unless_denied("", work).await {
            Ok(()) => Ok(Exit::Ok),
            Err(error) if is_broken_pipe(&error) => Ok(Exit::Ok),
            Err(error) => Err(errors::failure(&error, domain.as_deref())),
        }
    })
}

fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::OsError, format!("cannot start: {error}")))
}

/// A connected server.
struct Server {
    client: async_nats::Client,
    context: Context,
    /// JetStream API subject prefix: `$JS.API`, or `$JS.<domain>.API` with `--domain`.
    api_prefix: String,
    timeout: Duration,
    as_json: bool,
    /// The last error that the server sent and that is yet to be reported, or empty.
    last_server_error: tokio::sync::watch::Sender<String>,
    /// Signals each lost connection. The client library also disconnects on a message whose headers are not UTF-8.
    disconnects: tokio::sync::watch::Receiver<()>,
}

/// Tries the servers in order, each with its own credentials.
async fn connect(client: &Client) -> Result<Server> {
    let mut errors = Vec::new();
    for url in server_urls(&client.server)? {
        match connect_to(client, &url).await {
            Ok(server) => return Ok(server),
            Err(error) => errors.push(describe(&error)),
        }
    }
    errors.dedup();
    bail!("{}", errors.join("\n"))
}

/// Parses a comma-separated list of URLs. An invalid URL is not echoed, because any part of it may be a password.
fn server_urls(list: &str) -> Result<Vec<ServerUrl>> {
    let urls = list.split(',').map(str::trim).filter(|url| !url.is_empty());
    let urls: Vec<ServerUrl> = urls.map(ServerUrl::parse).collect();
    if urls.is_empty() || urls.iter().any(|url| url.address.parse::<ServerAddr>().is_err()) {
        bail!(
            "invalid URL in --server or NATS_URL; expected nats://[user:password@|token@]host[:port] or tls://..., \
             with percent-encoded credentials"
        );
    }
    Ok(urls)
}

async fn connect_to(client: &Client, url: &ServerUrl) -> Result<Server> {
    let refusal = tokio::sync::watch::Sender::new(String::new());
    let refused = refusal.clone();
    let (disconnected, disconnects) = tokio::sync::watch::channel(());
    let mut options = ConnectOptions::new()
        .event_callback(move |event| {
            match event {
                Event::ServerError(error) if !error.to_string().contains(pubsub::ROUND_TRIP_SUBJECT) => {
                    errors::record(&refused, error.to_string());
                }
                Event::Disconnected => disconnected.send_replace(()),
                Event::SlowConsumer(_) => errln!("a message was dropped: the output is too slow"),
                _ => {}
            }
            async {}
        })
        .name("mainstem")
        .connection_timeout(client.timeout())
        .request_timeout(Some(client.timeout()));
    if let Some(file) = &client.creds {
        options = text::read(file)
            .and_then(|text| options.credentials(&text))
            .with_context(|| format!("cannot read {}", file.display()))?;
    }
    let (user, password) = match (&client.user, &client.password) {
        (None, None) => (&url.user, &url.password),
        explicit => explicit,
    };
    if password.as_deref().is_some_and(secret::is_padded) {
        errln!("the password begins or ends with whitespace or invisible characters");
    }
    match (user, password) {
        (Some(user), password) => {
            options = options.user_and_password(user.clone(), password.clone().unwrap_or_default());
        }
        (None, Some(token)) => options = options.token(token.clone()),
        (None, None) => {}
    }
    if let Some(file) = client.ca_file() {
        options = options.add_root_certificates(file);
    }
    if let Some((certificate, key)) = client.tls_cert.clone().zip(client.tls_key.clone()) {
        options = options.add_client_certificate(certificate, key);
    }
    if let Some(file) = &client.nkey {
        let seed = text::read(file).with_context(|| format!("cannot read {}", file.display()))?;
        options = options.nkey(seed.trim().to_owned());
    }
    let connected = options
        .connect(&url.address)
        .await
        .with_context(|| format!("cannot connect to {}", url.address))?;
    let mut context = match &client.domain {
        Some(domain) => async_nats::jetstream::with_domain(connected.clone(), domain),
        None => async_nats::jetstream::new(connected.clone()),
    };
    context.set_timeout(client.timeout());
    Ok(Server {
        client: connected,
        api_prefix: client
            .domain
            .as_ref()
            .map_or_else(|| "$JS.API".to_owned(), |domain| format!("$JS.{domain}.API")),
        context,
        timeout: client.timeout(),
        as_json: client.json,
        last_server_error: refusal,
        disconnects,
    })
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let io = error.downcast_ref::<std::io::Error>();
    io.is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}

/// Prompts for confirmation of a destructive action, unless `forced`. Fails if there is no terminal to ask on.
fn confirm(forced: bool, prompt: &str) -> Result<()> {
    if forced {
        return Ok(());
    }
    if !std::io::stdin().is_terminal()
        || write!(std::io::stderr(), "{}? (y/N) ", escape::text(prompt)).is_err()
    {
        bail!("{prompt}? Without a terminal to confirm on, this needs --force");
    }
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => bail!("cancelled"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn each_server_has_its_own_credentials() {
        let urls = server_urls("nats://a:b@g:1, h:2,\n").unwrap();
        let seen: Vec<_> = urls
            .iter()
            .map(|url| (url.address.as_str(), url.password.as_deref()))
            .collect();
        assert_eq!(seen, [("nats://g:1", Some("b")), ("h:2", None)]);
    }

    #[test]
    fn invalid_urls_are_not_echoed() {
        for list in ["", "nats://ann:tulip", "nats://ann:tulip,x@h", "http://tulip@h"] {
            let error = server_urls(list).map(drop).unwrap_err();
            assert!(!format!("{error:#}").contains("tulip"), "{error:#}");
        }
    }
}
