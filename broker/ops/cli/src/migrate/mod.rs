//! `mainstem migrate nats`: copies streams and consumer positions from a running nats-server, which it only reads.
//!
//! A copy is marked as importing until it is complete. All progress is in the copy itself, so a later run resumes there.
//! A run first copies the messages of all streams. Then it copies each stream's consumers, compares both sides and completes the copy.

mod api;
mod compare;
mod consumers;
mod growth;
mod messages;
mod reader;
mod registry;
mod schedules;
mod sources;
mod stream;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use serde_json::json;

use self::registry::MigrateRegistryArgs;
use self::stream::{Migration, StreamTask};
use crate::args::Client;
use crate::{Server, connect, describe, errln, output, secret};

/// `mainstem migrate`.
#[derive(Clone, Debug, Args)]
pub struct Migrate {
    #[command(flatten)]
    pub client: Client,
    #[command(subcommand)]
    pub verb: MigrateVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum MigrateVerb {
    /// Copy streams, buckets and consumer positions from a running nats-server; run it again to resume
    Nats(Box<MigrateNatsArgs>),
    /// Copy subjects, versions, IDs and settings from a schema registry, and compare both; run it again to resume
    Registry(Box<MigrateRegistryArgs>),
}

#[derive(Clone, Debug, Args)]
pub struct MigrateNatsArgs {
    /// Comma-separated URLs of the nats-server: nats://[user:password@|token@]host[:port] or tls://...
    #[arg(value_name = "url")]
    url: String,
    /// Copy only this stream; repeatable. Buckets are the streams KV_name and OBJ_name
    #[arg(long, value_name = "name")]
    stream: Vec<String>,
    /// Leave the copies read-only, so that a later run can add what has changed
    #[arg(long)]
    keep_open: bool,
    /// Compare only the messages that this run copies, in streams that have as many messages as their original
    #[arg(long)]
    compare_new: bool,
    /// Replicas of the copies, instead of the original number
    #[arg(long, value_name = "count", value_parser = clap::value_parser!(u8).range(1..=5))]
    replicas: Option<u8>,
    /// User name for the nats-server
    #[arg(long, value_name = "name", env = "NATS_FROM_USER", value_parser = secret::parse_argument)]
    from_user: Option<String>,
    /// Password for the nats-server, or a token if --from-user is not set
    #[arg(long, value_name = "text", env = "NATS_FROM_PASSWORD", hide_env_values = true, value_parser = secret::parse_argument)]
    from_password: Option<String>,
    /// Credentials file for the nats-server
    #[arg(long, value_name = "file")]
    from_creds: Option<PathBuf>,
    /// File with an NKey seed for the nats-server
    #[arg(long, value_name = "file")]
    from_nkey: Option<PathBuf>,
    /// CA certificates for verifying the nats-server (PEM)
    #[arg(long, value_name = "file")]
    from_tls_ca: Option<PathBuf>,
    /// Client certificate for the nats-server (PEM)
    #[arg(long, value_name = "file", requires = "from_tls_key")]
    from_tls_cert: Option<PathBuf>,
    /// Private key of that certificate (PEM)
    #[arg(long, value_name = "file", requires = "from_tls_cert")]
    from_tls_key: Option<PathBuf>,
    /// JetStream domain of the nats-server
    #[arg(long, value_name = "name")]
    from_domain: Option<String>,
}

impl MigrateNatsArgs {
    /// Connection options for the origin server. They never include the target's credentials.
    fn client(self, timeout: u64) -> Client {
        Client {
            server: self.url,
            user: self.from_user,
            password: self.from_password,
            creds: self.from_creds,
            nkey: self.from_nkey,
            tls_ca: self.from_tls_ca,
            tls_cert: self.from_tls_cert,
            tls_key: self.from_tls_key,
            domain: self.from_domain,
            timeout,
            json: false,
        }
    }
}

impl Server {
    pub(crate) async fn migrate(&self, migrate: Migrate) -> Result<()> {
        let MigrateVerb::Nats(args) = migrate.verb else {
            unreachable!("a registry is copied without a NATS connection")
        };
        let origin = connect(&args.clone().client(migrate.client.timeout))
            .await
            .context("origin")?;
        let id = |server: &Server| server.client.server_info().server_id;
        ensure!(
            id(&origin) != id(self),
            "the origin is also the target: name the Mainstem broker with --server"
        );
        let mut migration = Migration {
            args: &args,
            snapshots: BTreeMap::new(),
        };
        let names = streams_in_copy_order(&origin, &args.stream).await?;
        let mut failures = 0;
        let mut can_resume = false;
        let mut fail = |task: &StreamTask<'_>, error: &anyhow::Error| {
            failures += 1;
            can_resume |= !error.is::<compare::NotACopy>();
            task.print(&describe(error));
        };
        let mut copied = Vec::new();
        for (number, name) in (1..).zip(&names) {
            let label = format!("[{number}/{}] {}", names.len(), name.escape_debug());
            let mut task = StreamTask::new(&origin, self, name, label);
            match task.retry(async |task| migration.copy(task).await).await {
                Ok(staged) => copied.push((task, staged)),
                Err(error) => fail(&task, &error),
            }
        }
        for (mut task, staged) in copied {
            match task
                .retry(async |task| migration.finish(task, &staged).await)
                .await
            {
                Ok(summary) => {
                    summary.notes.iter().for_each(|note| task.print(note));
                    if self.as_json {
                        writeln!(output::stdout(), "{}", json!(summary))?;
                    } else {
                        writeln!(output::stdout(), "{summary}")?;
                    }
                }
                Err(error) => fail(&task, &error),
            }
        }
        let advice = if can_resume {
            "run the command again to resume"
        } else {
            "the target already has them, with different messages"
        };
        ensure!(
            failures == 0,
            "{failures} of {} streams were not copied; {advice}",
            names.len()
        );
        if args.keep_open {
            errln!("the copies take no publishes until a run without --keep-open");
        }
        Ok(())
    }
}

/// Returns the streams to copy. A mirror or sourcing stream comes before its upstream streams, so that its copy is never ahead
/// of theirs.
async fn streams_in_copy_order(origin: &Server, wanted: &[String]) -> Result<Vec<String>> {
    let mut waiting = BTreeMap::new();
    let mut infos = Vec::new();
    for name in wanted {
        let info = api::info(origin, name).await;
        infos.push(info.with_context(|| format!("cannot read stream {name:?} of the origin"))?);
    }
    if wanted.is_empty() {
        infos = api::list(origin, "STREAM.LIST", "streams")
            .await
            .context("cannot list the origin's streams")?;
    }
    for config in infos.iter().map(|info| &info.config) {
        let name = config.name.as_str();
        ensure!(!name.is_empty(), "a stream has no name");
        if name.starts_with("$MQTT_") {
            errln!("{}: skipped: MQTT state is not migrated", name.escape_debug());
            continue;
        }
        let upstreams: Vec<_> = config
            .local_upstreams()
            .map(|source| source.name.as_str())
            .collect();
        waiting.insert(name, upstreams);
    }
    let mut names = Vec::new();
    // Streams can source each other in a cycle, with different filters. Break such a cycle at any stream.
    while let Some(&first) = waiting.keys().next_back() {
        let ready = waiting
            .iter()
            .rfind(|(_, origins)| !origins.iter().any(|name| waiting.contains_key(name)));
        let name = ready.map_or(first, |(name, _)| *name);
        waiting.remove(name);
        names.push(name.to_owned());
    }
    names.reverse();
    Ok(names)
}
