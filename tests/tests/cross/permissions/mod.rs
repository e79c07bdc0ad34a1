//! Permission matrix: tests every access path to a subject, queue or exchange against every kind of rule, with the client set up
//! both before and after the rule is loaded.
//!
//! Each cell (combination) has its own user, names and thread, and tries to get a probe message along its path. Cells advance in
//! lockstep: restricted users try first, then the permitted control cases must succeed, and only then are sentinel messages sent
//! to prove that no denied probe arrived.
//!
//! `CROSS_PATHS=text,text` selects paths by name.

mod cell;
mod former_subjects;
mod gateway;
mod internal;
mod reads;
mod registry;
mod rest;
mod rules;
mod stored;
mod writes;

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Instant;

use anyhow::Result;
use serde_json::{Value, json};

use self::cell::Cell;
use self::rules::{AccessPolicy, Case, Resource, RuleSide, Timing};
use crate::cross::brokers::{ADMIN, Brokers, join, user};

/// Number of access paths tested at once, which bounds the open sockets. Each batch reloads the configuration with its own
/// users.
const PATHS_PER_BATCH: usize = 4;

/// Sends a probe message along an access path, and returns whether it got through.
type Attempt = dyn Fn(&Cell) -> Result<bool> + Sync;

struct AccessPath {
    name: String,
    side: RuleSide,
    resource: Resource,
    policy: AccessPolicy,
    attempt: Box<Attempt>,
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
    ) {
        self.0.push(AccessPath {
            name: name.into(),
            side,
            resource,
            policy,
            attempt: Box::new(attempt),
        });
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

fn config(users: impl Iterator<Item = Value>) -> Value {
    json!({"auth": {"users": users.chain([user(ADMIN)]).collect::<Vec<_>>()}})
}

fn run_batch(brokers: &Brokers, cases: &[Case]) -> Result<Vec<Result<()>>> {
    brokers.reload(&config(cases.iter().filter_map(Case::initial_user)))?;
    std::thread::scope(|scope| {
        let spawn = |case| {
            let (ours, theirs) = TurnChannel::pair();
            (ours, scope.spawn(move || Cell::run(brokers, case, theirs)))
        };
        let (turns, threads): (Vec<_>, Vec<_>) = cases.iter().map(spawn).unzip();
        let advance = |selects: fn(&Case) -> bool| {
            let selected = cases.iter().zip(&turns).filter(|(case, _)| selects(case));
            selected.clone().for_each(|(_, turn)| turn.pass());
            selected.for_each(|(_, turn)| turn.wait());
        };
        advance(|case| case.timing == Timing::BeforeReload);
        brokers.reload(&config(cases.iter().filter_map(Case::restricted_user)))?;
        advance(|case| case.timing == Timing::AfterReload);
        brokers.propagate_interest()?;
        advance(|case| !case.is_permitted());
        advance(|case| case.is_permitted());
        drop(turns);
        Ok(threads.into_iter().map(join).collect())
    })
}

fn check_all_rules(nodes: usize) -> Result<()> {
    let mut table = AccessPathTable::default();
    writes::add_paths(&mut table);
    reads::add_paths(&mut table);
    internal::add_paths(&mut table);
    gateway::add_paths(&mut table);
    registry::add_paths(&mut table);
    rest::add_paths(&mut table);
    stored::add_paths(&mut table);
    let selected = std::env::var("CROSS_PATHS").unwrap_or_default();
    table
        .0
        .retain(|path| selected.split(',').any(|part| path.name.contains(part)));

    let brokers = Brokers::start(nodes, &config(std::iter::empty()))?;
    let mut results = Vec::new();
    for paths in table.0.chunks(PATHS_PER_BATCH) {
        let cases = Case::all(paths, results.len());
        let start = Instant::now();
        results.extend(
            cases
                .iter()
                .map(Case::to_string)
                .zip(run_batch(&brokers, &cases)?),
        );
        println!("{:.1?} for the batch from {:?}", start.elapsed(), paths[0].name);
    }
    brokers.report(results)
}

#[test]
fn rules_hold_on_one_node() -> Result<()> {
    check_all_rules(1)
}

#[test]
fn rules_hold_on_three_nodes() -> Result<()> {
    check_all_rules(3)
}
