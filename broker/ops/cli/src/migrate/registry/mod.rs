//! `mainstem migrate registry`: copies a schema registry and preserves its schema IDs. The origin is only read.
//!
//! A run reads both sides, adds what the target lacks, and then reads and compares both again. Each version is imported by one
//! request that needs no `IMPORT` mode, so an interrupted run leaves nothing to undo.

mod api;
mod compare;
mod copy;
mod settings;
mod snapshot;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde::Serialize;
use tokio::time::Instant;

use self::api::Api;
use self::compare::{Difference, ESSENTIAL_SETTINGS, Reasons, label};
use self::copy::Copier;
use self::snapshot::{Names, Snapshot};
use crate::args::{Client, DEFAULT_SERVER};
use crate::exit::{Exit, Failure};
use crate::http::{Unreachable, is_base_url};
use crate::{describe, errln, escape, output, print, runtime, secret};

const DEFAULT_TARGET: &str = "http://127.0.0.1:8081";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Args)]
pub struct MigrateRegistryArgs {
    /// URL of the registry to copy: http://host:port or https://host:port
    #[arg(value_name = "url")]
    url: String,
    /// URL of any Mainstem node's schema registry. --user, --password and --tls-* apply to it [default: http://127.0.0.1:8081]
    #[arg(long, value_name = "url")]
    to: Option<String>,
    /// Replace the target's compatibility settings and modes where they differ. Schemas are never replaced
    #[arg(long)]
    overwrite_settings: bool,
    /// User name or API key for the registry to copy
    #[arg(long, value_name = "name", env = "REGISTRY_FROM_USER", value_parser = secret::parse_argument)]
    from_user: Option<String>,
    /// Password for that registry, or a bearer token if --from-user is not set
    #[arg(long, value_name = "text", env = "REGISTRY_FROM_PASSWORD", hide_env_values = true, value_parser = secret::parse_argument)]
    from_password: Option<String>,
    /// CA certificates for verifying that registry (PEM)
    #[arg(long, value_name = "file")]
    from_tls_ca: Option<PathBuf>,
    /// Client certificate for that registry (PEM)
    #[arg(long, value_name = "file", requires = "from_tls_key")]
    from_tls_cert: Option<PathBuf>,
    /// Private key of that certificate (PEM)
    #[arg(long, value_name = "file", requires = "from_tls_cert")]
    from_tls_key: Option<PathBuf>,
}

#[derive(Serialize)]
struct Summary {
    subjects: u64,
    versions: u64,
    /// The number of schema versions that this run added to the target registry.
    copied: u64,
    differences: Vec<Difference>,
}

/// Prints the progress of a long migration step to standard error.
struct Progress {
    what: String,
    done: usize,
    total: usize,
    printed: Instant,
}

impl Progress {
    fn new(what: String, total: usize) -> Self {
        Self {
            what,
            done: 0,
            total,
            printed: Instant::now(),
        }
    }

    fn advance(&mut self) {
        self.done += 1;
        if self.printed.elapsed() >= PROGRESS_INTERVAL {
            errln!("{} of {} {}", self.done, self.total, self.what);
            self.printed = Instant::now();
        }
    }
}

impl MigrateRegistryArgs {
    pub(crate) fn run(&self, client: &Client) -> Result<Exit, Failure> {
        let (origin, target) = self
            .clients(client)
            .map_err(|error| Failure::new(Exit::Usage, describe(&error)))?;
        runtime()?
            .block_on(self.migrate(&origin, &target))
            .map(|()| Exit::Ok)
            .map_err(|error| {
                let exit = if error.is::<Unreachable>() {
                    Exit::Unavailable
                } else {
                    Exit::General
                };
                Failure::new(exit, describe(&error))
            })
    }

    /// Connection options for the origin and the target. Neither gets the other's credentials.
    fn clients(&self, client: &Client) -> Result<(Client, Client)> {
        ensure!(
            self.to.is_some() || client.server == DEFAULT_SERVER,
            "--server and NATS_URL do not apply to this command: name the target's schema registry with --to"
        );
        let target = self.to.as_deref().unwrap_or(DEFAULT_TARGET);
        for (name, url) in [("URL", &*self.url), ("--to", target)] {
            ensure!(
                is_base_url(url) && !url.contains("/contexts/"),
                "invalid {name}; expected http://host:port or https://host:port, without credentials or a context"
            );
        }
        ensure!(
            self.url.trim_end_matches('/') != target.trim_end_matches('/'),
            "the origin is also the target: name Mainstem's schema registry with --to"
        );
        let origin = Client {
            server: self.url.clone(),
            user: self.from_user.clone(),
            password: self.from_password.clone(),
            tls_ca: self.from_tls_ca.clone(),
            tls_cert: self.from_tls_cert.clone(),
            tls_key: self.from_tls_key.clone(),
            ..client.clone()
        };
        let target = Client {
            server: target.to_owned(),
            ..client.clone()
        };
        Ok((origin, target))
    }

    async fn migrate(&self, origin: &Client, target: &Client) -> Result<()> {
        let as_json = target.json;
        let origin = Api::new("origin", origin)?;
        let target = Api::new("target", target)?;
        let (reasons, copied) = self.copy(&origin, &target).await?;
        errln!("comparing both registries");
        let summary = compare(&origin, &target, &reasons, copied).await?;
        if as_json {
            print::json(&summary)?;
        } else {
            let mut out = output::stdout();
            for difference in &summary.differences {
                writeln!(out, "{difference}")?;
            }
            let subjects = print::count(summary.subjects, "subject", "subjects");
            let versions = print::count(summary.versions, "version", "versions");
            writeln!(
                out,
                "{subjects} with {versions} compared, {copied} copied in this run"
            )?;
        }
        let count = summary.differences.len() as u64;
        ensure!(
            count == 0,
            "{}",
            print::count(count, "difference remains", "differences remain")
        );
        Ok(())
    }

    async fn copy(&self, origin: &Api, target: &Api) -> Result<(Reasons, u64)> {
        let names = Names::read(origin).await?;
        let count = print::count(names.subjects.len() as u64, "subject", "subjects");
        errln!("copying {count} from {} to {}", origin.url, target.url);
        let existing = Snapshot::read(target, &names).await?;
        let mut copier = Copier {
            api: target,
            origin: &Snapshot::read(origin, &names).await?,
            target: &existing,
            overwrites_settings: self.overwrite_settings,
            reasons: Reasons::default(),
            copied: 0,
        };
        copier
            .run()
            .await
            .context("the copy is incomplete, and the next run resumes it")?;
        Ok((copier.reasons, copier.copied))
    }
}

/// Compares the two registries. Reads both again, so that changes made during the copy are found too.
async fn compare(origin: &Api, target: &Api, reasons: &Reasons, copied: u64) -> Result<Summary> {
    let names = Names::read(origin).await?;
    let original = Snapshot::read(origin, &names).await?;
    let copy = Snapshot::read(target, &names).await?;
    for (name, field) in &original.settings.unsupported {
        if !ESSENTIAL_SETTINGS.contains(&&**field) {
            errln!(
                "{}: the setting {} is not copied",
                label(name),
                escape::text(field)
            );
        }
    }
    for ((name, _), setting) in &copy.settings.values {
        if let Some(mode) = setting.restriction() {
            errln!(
                "{}: the target is in mode {}, so clients cannot add schemas",
                label(name),
                escape::text(mode)
            );
        }
    }
    let others = Names::read(target)
        .await?
        .subjects
        .difference(&names.subjects)
        .count() as u64;
    if others > 0 {
        errln!(
            "{} only in the target",
            print::count(others, "subject is", "subjects are")
        );
    }
    Ok(Summary {
        subjects: names.subjects.len() as u64,
        versions: original.versions.len() as u64,
        copied,
        differences: compare::differences(target, &original, &copy, reasons).await?,
    })
}
