//! Starts and stops fixtures, with the configured directories and user.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use mainstem_config::options::Options;
use mainstem_core::auth::Principal;
use mainstem_core::config::GLOBAL_ACCOUNT;
use mainstem_fixtures::{Backend, Fixtures, RUNAWAY, missing_directory_warning};

use super::{Broker, StartError};

/// Maximum time that a standalone node delays readiness while the fixtures' declarations are applied.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

fn directories(
    Options {
        fixtures,
        nats,
        mqtt,
        amqp,
        stomp,
        kafka,
        ..
    }: &Options,
) -> Vec<PathBuf> {
    [
        &fixtures.dir,
        &nats.fixtures_dir,
        &mqtt.fixtures_dir,
        &amqp.fixtures_dir,
        &stomp.fixtures_dir,
        &kafka.fixtures_dir,
    ]
    .into_iter()
    .flatten()
    .cloned()
    .collect()
}

/// The warnings about fixtures that a started broker would log first.
pub fn fixture_warnings(options: &Options) -> Vec<String> {
    let directories = directories(options).into_iter();
    directories
        .filter_map(|directory| awaited(options, &directory))
        .collect()
}

/// Returns a warning if `directory` is a frontend's `fixtures_dir` that does not exist yet. `fixtures.dir` must exist.
fn awaited(options: &Options, directory: &Path) -> Option<String> {
    missing_directory_warning(directory).filter(|_| options.fixtures.dir.as_deref() != Some(directory))
}

pub(super) fn check(options: &Options) -> Result<(), StartError> {
    let mut directories = directories(options);
    if directories.is_empty() {
        return Ok(());
    }
    directories.retain(|directory| awaited(options, directory).is_none());
    let mut errors = mainstem_fixtures::load(&directories).errors();
    errors.extend(account(options).err());
    if !options.streams.enabled && options.cluster.listen.is_none() {
        errors.push("fixtures require streams.enabled".into());
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(StartError::Fixtures(errors.join("\n")))
    }
}

fn find_runaway(directories: &[PathBuf]) -> Option<String> {
    // Check the files in a child process of this executable. Unlike the program's path, `/proc/self/exe` survives an upgrade.
    let output = Command::new("/proc/self/exe")
        .args(["fixtures", "check", "--"])
        .args(directories)
        .output()
        .ok()?;
    // The cause of the child's death, such as a lack of memory, would kill the broker too.
    if output.status.code().is_none() {
        return Some(format!("the check of the files ended with {}", output.status));
    }
    String::from_utf8_lossy(&output.stderr)
        .lines()
        .find(|line| line.ends_with(RUNAWAY))
        .map(str::to_owned)
}

fn account(options: &Options) -> Result<&str, String> {
    let Some(name) = &options.fixtures.user else {
        return Ok(GLOBAL_ACCOUNT);
    };
    let user = options.auth.users.iter().find(|user| user.name == *name);
    user.map(|user| &*user.account)
        .ok_or_else(|| format!("fixtures.user: user {name:?} not found"))
}

impl Broker {
    /// Starts, reloads or stops the fixtures.
    pub(super) async fn update_fixtures(&mut self) {
        let directories = directories(&self.options);
        if directories.is_empty() {
            self.stop_fixtures().await;
        } else if let Err(error) = self.run_fixtures(directories).await {
            tracing::warn!("fixtures do not run on this node: {error}");
            self.stop_fixtures().await;
        }
    }

    async fn run_fixtures(&mut self, directories: Vec<PathBuf>) -> Result<(), String> {
        let (running, topics) = self
            .streams
            .as_ref()
            .zip(self.frontends.kafka.front.topics())
            .ok_or("streams are disabled")?;
        let clients = Arc::clone(&self.frontends.clients);
        let account = clients.node.accounts.get_or_create(account(&self.options)?);
        let principal = match &self.options.fixtures.user {
            Some(user) => clients
                .access
                .owner_principal(user, &account, None)
                .ok_or("fixtures.user has no access")?,
            None => Principal::service("fixtures", account, None),
        };
        let backend = Backend {
            principal,
            find_runaway,
            clients,
            topics,
            queues: Arc::clone(&running.queues),
            stats: Arc::clone(&self.frontends.fixture_stats),
        };
        if let Some(fixtures) = &self.fixtures {
            fixtures.reload(directories, backend);
            return Ok(());
        }
        let fixtures = self
            .fixtures
            .insert(Fixtures::start(directories, backend).map_err(|error| error.to_string())?);
        if self.cluster.is_none() {
            let _ = tokio::time::timeout(READY_TIMEOUT, fixtures.ready()).await;
        }
        Ok(())
    }

    pub(super) async fn stop_fixtures(&mut self) {
        if let Some(fixtures) = self.fixtures.take() {
            fixtures.stop().await;
        }
    }
}
