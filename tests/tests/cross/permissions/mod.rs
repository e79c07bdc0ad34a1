//! Permission matrix: tests every access path to a subject, queue or exchange against every kind of rule, with the client set up
//! both before and after the rule is loaded.
//!
//! Each cell (combination) has its own user, names and thread, and tries to get a probe message along its path. Cells advance in
//! lockstep: restricted users try first, then the permitted control cases must succeed, and only then are sentinel messages sent
//! to prove that no denied probe arrived.
//!
//! The user is configured, managed, or has a token. Paths that outlive the user's connection are also tried with an expiry, a
//! restart or a failover between the reload and the probe.
//!
//! `CROSS_PATHS=text,text` selects paths by name. `CROSS_ALL=1` runs the cells that are otherwise sampled.

mod accounts;
mod amqp10;
mod cell;
mod disruption;
mod former_subjects;
mod gateway;
mod internal;
mod reads;
mod registry;
mod rest;
mod rules;
mod secrets;
mod stored;
mod streams;
mod users;
mod writes;

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::RwLock;

use self::cell::Cell;
use self::disruption::Disruption;
use self::rules::{AccessPolicy, Case, Resource, RuleSide, Timing};
use self::secrets::Secrets;
use self::users::{Source, Users};
use crate::cross::brokers::{Brokers, join};

/// Number of access paths that each source's users test at once, which bounds the open sockets. Each batch reloads the
/// configuration with its own users. With a disruption, which is slow, there is only one batch.
const PATHS_PER_BATCH: usize = 4;

/// Within the one batch of a disruption, so that its metadata changes do not time out behind each other.
const SETUPS_AT_ONCE: usize = 10;
/// For the token with which a cell is set up, if it is to expire.
const MIN_SETUP_TOKEN_LIFETIME: Duration = Duration::from_secs(5);

struct Plan {
    nodes: usize,
    sources: &'static [Source],
    disruption: Option<Disruption>,
}

/// Sends a probe message along an access path, and returns whether it got through.
type Attempt = dyn Fn(&Cell) -> Result<bool> + Sync;

struct AccessPath {
    index: usize,
    name: String,
    side: RuleSide,
    resource: Resource,
    policy: AccessPolicy,
    attempt: Box<Attempt>,
    disruptions: &'static [Disruption],
}

impl AccessPath {
    /// Also tries the path across these disruptions. It must not use a connection from before them.
    fn across(&mut self, disruptions: &'static [Disruption]) {
        self.disruptions = disruptions;
    }
}

#[derive(Default)]
struct AccessPathTable(Vec<AccessPath>);

impl AccessPathTable {
    fn add(
        &mut self,
        name: impl Into<String>,
        (side, resource): (RuleSide, Resource),
        policy: AccessPolicy,
        attempt: impl Fn(&Cell) -> Result<bool> + Sync + 'static,
    ) -> &mut AccessPath {
        let index = self.0.len();
        self.0.push(AccessPath {
            index,
            name: name.into(),
            side,
            resource,
            policy,
            attempt: Box::new(attempt),
            disruptions: &[],
        });
        &mut self.0[index]
    }

    /// Adds a path that the broker stores, so that it outlives every disruption.
    fn add_stored(
        &mut self,
        name: impl Into<String>,
        target: (RuleSide, Resource),
        policy: AccessPolicy,
        attempt: impl Fn(&Cell) -> Result<bool> + Sync + 'static,
    ) {
        self.add(name, target, policy, attempt).across(Disruption::ALL);
    }
}

/// One end of the channel pair with which a cell's thread and the scheduler take turns. A finished cell drops its end.
struct TurnChannel(SyncSender<()>, Receiver<()>);

impl TurnChannel {
    fn pair() -> (Self, Self) {
        let to_cell = sync_channel(1);
        let to_scheduler = sync_channel(1);
        (Self(to_cell.0, to_scheduler.1), Self(to_scheduler.0, to_cell.1))
    }

    fn pass(&self) {
        let _ = self.0.send(());
    }

    fn wait(&self) {
        let _ = self.1.recv();
    }
}

/// Returns the outcome of each case, and of the checks for secrets.
fn run_batch(brokers: &RwLock<Brokers>, users: &Users, cases: &[Case]) -> Result<Vec<(String, Result<()>)>> {
    let start = Instant::now();
    users.apply(&brokers.read(), cases, Case::initial_grant)?;
    // Scaled, so that a slow machine can also finish a setup.
    let token_lifetime = MIN_SETUP_TOKEN_LIFETIME + 2 * start.elapsed();
    std::thread::scope(|scope| {
        let spawn = |case| {
            let (ours, theirs) = TurnChannel::pair();
            let cell = Cell::new(brokers, users, case, theirs, token_lifetime);
            (ours, scope.spawn(move || cell.run()))
        };
        let (turns, threads): (Vec<_>, Vec<_>) = cases.iter().map(spawn).unzip();
        let advance = |selects: &dyn Fn(&Case) -> bool| {
            let selected = cases.iter().zip(&turns).filter(|(case, _)| selects(case));
            selected.clone().for_each(|(_, turn)| turn.pass());
            selected.for_each(|(_, turn)| turn.wait());
        };
        let disruption = cases.first().and_then(|case| case.disruption);
        let setups_at_once = match disruption {
            None => usize::MAX,
            // Each setup must take a small part of its token's lifetime.
            Some(Disruption::Expiry) => 1,
            Some(_) => SETUPS_AT_ONCE,
        };
        for group in cases.chunks(setups_at_once) {
            let numbers = group[0].number..group[0].number + group.len();
            advance(&|case| case.timing == Timing::BeforeReload && numbers.contains(&case.number));
        }
        users.apply(&brokers.read(), cases, Case::restricted_grant)?;
        let mut checks = Vec::new();
        if let Some(disruption) = disruption {
            let secrets = Secrets::new(&users.issuer);
            let permitted = || {
                cases
                    .iter()
                    .filter(|case| case.source == Source::Token && case.is_permitted())
            };
            checks.push((
                "lists".to_owned(),
                secrets.check_lists(&brokers.read(), permitted()),
            ));
            checks.push(("logs".to_owned(), secrets.check_logs(&brokers.read())));
            checks.push(("files".to_owned(), secrets.check_files(&brokers.read())));
            disruption.cause(
                brokers,
                users,
                permitted().next().context("no permitted token")?,
                token_lifetime,
            )?;
        }
        advance(&|case| case.timing == Timing::AfterReload);
        brokers.read().propagate_interest()?;
        advance(&|case| !case.is_permitted());
        advance(&|case| case.is_permitted());
        drop(turns);
        let outcomes = cases
            .iter()
            .map(Case::to_string)
            .zip(threads.into_iter().map(join));
        Ok(outcomes.chain(checks).collect())
    })
}

fn check_rules(nodes: usize, sources: &'static [Source], disruption: Option<Disruption>) -> Result<()> {
    let plan = Plan {
        nodes,
        sources,
        disruption,
    };
    let mut table = AccessPathTable::default();
    writes::add_paths(&mut table);
    reads::add_paths(&mut table);
    amqp10::add_paths(&mut table);
    internal::add_paths(&mut table);
    gateway::add_paths(&mut table);
    registry::add_paths(&mut table);
    rest::add_paths(&mut table);
    stored::add_paths(&mut table);
    streams::add_paths(&mut table);
    accounts::add_paths(&mut table);
    let selected = std::env::var("CROSS_PATHS").unwrap_or_default();
    table.0.retain(|path| {
        selected.split(',').any(|part| path.name.contains(part))
            && (sources == [Source::File] || !path.name.starts_with(accounts::IMPORT_PATH_PREFIX))
            && disruption.is_none_or(|disruption| path.disruptions.contains(&disruption))
    });

    let users = Users::new(sources)?;
    let brokers = RwLock::new(Brokers::start(nodes, &users.config(Vec::new(), &[]))?);
    let mut results = Vec::new();
    let batch_size = disruption.map_or(PATHS_PER_BATCH * sources.len(), |_| usize::MAX);
    for paths in table.0.chunks(batch_size) {
        let cases = Case::all(&plan, paths, results.len());
        let start = Instant::now();
        results.extend(run_batch(&brokers, &users, &cases)?);
        println!("{:.1?} for the batch from {:?}", start.elapsed(), paths[0].name);
    }
    let brokers = brokers.into_inner();
    results.push((
        "logs".to_owned(),
        Secrets::new(&users.issuer).check_logs(&brokers),
    ));
    brokers.report(results)
}

const ALL_SOURCES: &[Source] = &[Source::File, Source::Managed, Source::Token];

#[test]
fn rules_hold_on_one_node() -> Result<()> {
    check_rules(1, &[Source::File], None)
}

#[test]
fn rules_hold_on_three_nodes() -> Result<()> {
    check_rules(3, &[Source::File], None)
}

#[test]
fn managed_and_token_users_obey_rules_on_one_node() -> Result<()> {
    check_rules(1, &[Source::Managed, Source::Token], None)
}

#[test]
fn managed_and_token_users_obey_rules_on_three_nodes() -> Result<()> {
    check_rules(3, &[Source::Managed, Source::Token], None)
}

#[test]
fn rules_outlive_a_token_on_one_node() -> Result<()> {
    check_rules(1, &[Source::Token], Some(Disruption::Expiry))
}

#[test]
fn rules_outlive_a_token_on_three_nodes() -> Result<()> {
    check_rules(3, &[Source::Token], Some(Disruption::Expiry))
}

#[test]
fn rules_outlive_a_restart_of_one_node() -> Result<()> {
    check_rules(1, ALL_SOURCES, Some(Disruption::Restart))
}

#[test]
fn rules_outlive_a_restart_of_three_nodes() -> Result<()> {
    check_rules(3, ALL_SOURCES, Some(Disruption::Restart))
}

#[test]
fn rules_outlive_a_failover() -> Result<()> {
    check_rules(3, ALL_SOURCES, Some(Disruption::Failover))
}
