//! The events of the schedule, and the operator who causes them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::protocols::{Client as _, Message, Nats, Protocol, pause, retry};
use mainstem_tests::random::Random;
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::json;

use super::cluster::{Cluster, NODES, Settings};
use super::{Run, consumers, publishers};

/// How long a limit stays reached, and a node in maintenance.
const HOLD_TIME: Duration = Duration::from_secs(3);
/// Time in which every publisher must have a message accepted after an event. It outlasts a client's own timeout.
const RECOVERY_TIMEOUT: Duration = WAIT_TIMEOUT.saturating_mul(2);
/// The room that an account's limit leaves for the filler.
const ROOM_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// A new user takes over the routes, and is then pruned by `apply`.
    PruneUser,
    /// The same, but the admin API deletes the user.
    DeleteUser,
    /// The same with a configured user, whom reloads add and remove.
    ReloadUser,
    RollingRestart,
    /// Maintenance moves the leaders and clients off a node, and the cluster is rebalanced when it ends.
    Rebalance,
    /// A reload lowers the nodes' storage limit below their use, and another lifts it.
    NodeLimit,
    /// A stream fills the account's storage, and is purged.
    AccountLimit,
}

impl Event {
    pub const ALL: [Self; 7] = [
        Self::PruneUser,
        Self::DeleteUser,
        Self::ReloadUser,
        Self::RollingRestart,
        Self::Rebalance,
        Self::NodeLimit,
        Self::AccountLimit,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::PruneUser => "user pruned",
            Self::DeleteUser => "user deleted",
            Self::ReloadUser => "user removed by a reload",
            Self::RollingRestart => "rolling restart",
            Self::Rebalance => "rebalance",
            Self::NodeLimit => "node limit",
            Self::AccountLimit => "account limit",
        }
    }
}

pub struct Operator<'a> {
    pub cluster: Cluster,
    run: &'a Run,
    random: Random,
    /// The number of the latest user who has applied the resources.
    generation: u64,
}

impl<'a> Operator<'a> {
    pub fn new(cluster: Cluster, run: &'a Run, random: Random) -> Self {
        Self {
            cluster,
            run,
            random,
            generation: 0,
        }
    }

    /// Creates all destinations, as a user whom the first rotation prunes.
    pub fn set_up(&mut self) -> Result<()> {
        self.hand_over_to_managed_user()?;
        retry(WAIT_TIMEOUT, || {
            let client = self.run.nodes[0].connect(Protocol::Mqtt)?;
            client.create_durable(consumers::MQTT, "work.>")
        })
    }

    pub fn run_rounds(&mut self, events: &[Event], duration: Duration) -> Result<()> {
        self.await_publishers()?;
        let begun = Instant::now();
        loop {
            let mut round = events.to_vec();
            while !round.is_empty() {
                let event = round.remove(self.random.within(0..round.len() as u64) as usize);
                let seconds = self.run.ledger.lock().seconds(Instant::now());
                println!("{seconds:>7.1} s  {}", event.name());
                self.cause(event).context(event.name())?;
                self.await_publishers().context(event.name())?;
            }
            if begun.elapsed() >= duration {
                return Ok(());
            }
        }
    }

    fn cause(&mut self, event: Event) -> Result<()> {
        let node = self.random.within(0..NODES as u64) as usize;
        match event {
            Event::PruneUser => {
                self.hand_over_to_managed_user()?;
                self.prune_users()
            }
            Event::DeleteUser => {
                let path = format!("/api/v1/users/{}", self.hand_over_to_managed_user()?);
                retry(WAIT_TIMEOUT, || {
                    let response = self.cluster.admin_api()?.send("DELETE", &path, b"")?;
                    // An earlier attempt may have deleted the user.
                    ensure!(matches!(response.status, 200..300 | 404), "{}", response.text());
                    Ok(())
                })
            }
            Event::ReloadUser => {
                let user = self.next_user();
                self.cluster.reload(&Settings {
                    user: Some(user.clone()),
                    ..Settings::default()
                })?;
                self.prune_users()?;
                self.apply_resources(&user)?;
                self.cluster.reload(&Settings::default())
            }
            Event::RollingRestart => (0..NODES).try_for_each(|offset| {
                self.cluster.restart((node + offset) % NODES)?;
                self.await_publishers()
            }),
            Event::Rebalance => {
                let name = format!("n{node}");
                self.cluster.command(node, &["maintenance", &name])?;
                pause(HOLD_TIME);
                self.cluster.command(node, &["maintenance", &name, "--end"])?;
                self.cluster.command(node, &["rebalance"])
            }
            Event::NodeLimit => {
                self.cluster.reload(&Settings {
                    node_max_store: Some(1),
                    ..Settings::default()
                })?;
                pause(HOLD_TIME);
                self.cluster.reload(&Settings::default())
            }
            Event::AccountLimit => self.fill_and_purge(node),
        }
    }

    fn next_user(&mut self) -> String {
        self.generation += 1;
        format!("pipeline-{}", self.generation)
    }

    /// Replaces any managed user with a new one, who then applies the resources. Returns its name.
    fn hand_over_to_managed_user(&mut self) -> Result<String> {
        let name = self.next_user();
        let user = json!({"name": name, "password_env": "NATS_PASSWORD", "full_access": true, "admin_role": "administrator"});
        self.cluster
            .apply("root", "access", &json!({"users": [user]}).to_string())?;
        self.apply_resources(&name)?;
        Ok(name)
    }

    fn prune_users(&self) -> Result<()> {
        self.cluster.apply("root", "access", "{}")
    }

    fn apply_resources(&self, user: &str) -> Result<()> {
        let yaml = include_str!("resources.yaml").replace("GENERATION", &self.generation.to_string());
        self.cluster.apply(user, "routes", &yaml)
    }

    fn fill_and_purge(&self, node: usize) -> Result<()> {
        let connect = || Nats::connect(&self.run.nodes[node]);
        let info = retry(WAIT_TIMEOUT, || connect()?.call("INFO", &json!({})))?;
        let used = info["storage"].as_u64().context("the account's storage")?;
        self.cluster.reload(&Settings {
            account_max_store: Some(used + ROOM_BYTES),
            ..Settings::default()
        })?;
        // Large messages take most of the room, and small ones the rest.
        for bytes in [64 << 10, 1 << 10] {
            let filler = Message::new("x".repeat(bytes));
            retry(WAIT_TIMEOUT, || {
                let mut client = connect()?;
                for _ in 0..100 {
                    if client.store("filler", &filler).is_err() {
                        return Ok(());
                    }
                }
                bail!("the account's limit refuses nothing")
            })?;
        }
        pause(HOLD_TIME);
        retry(WAIT_TIMEOUT, || {
            connect()?.call("STREAM.PURGE.FILLER", &json!({}))
        })?;
        self.await_publishers().context("after the purge")?;
        self.cluster.reload(&Settings::default())
    }

    /// Waits until each publisher has had a new message accepted.
    fn await_publishers(&self) -> Result<()> {
        let now = Instant::now();
        retry(RECOVERY_TIMEOUT, || {
            let ledger = self.run.ledger.lock();
            for name in publishers::names() {
                ensure!(
                    ledger.has_accepted_since(&name, now),
                    "the publisher {name} is stuck"
                );
            }
            Ok(())
        })
    }
}
