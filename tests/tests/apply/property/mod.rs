//! Applies random revisions of a set while the command and the broker are killed, and publishes in between.
//!
//! `APPLY_ROUNDS` sets the number of revisions, and `APPLY_SEED` their contents and the step at which each run is interrupted.

mod revision;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::{pause, retry};
use mainstem_tests::random::Random;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{http, watch};
use serde_json::{Value, json};

use self::revision::{Destination, Revision};
use super::{Cli, start};

const CONFIG: &str =
    "auth: {users: [{name: sys, password: sys, account: $SYS}, {name: app, password: app}]}\n";
const PRUNE: &str = "--account $G --set test --prune";

#[test]
fn interrupted_runs_converge_and_lose_no_message() -> Result<()> {
    let setting = |name, default: u64| std::env::var(name).map_or(Ok(default), |text| text.parse());
    let seed = setting("APPLY_SEED", 1)?;
    let rounds = setting("APPLY_ROUNDS", 8)?;
    let mut random = Random::new(seed);
    let mut broker = Broker::start()?;
    let initial_export = broker.export()?;

    let mut revision = Revision::default();
    for round in 0..rounds {
        revision = Revision::generate(&mut random, 1 + 3 * round / rounds);
        broker
            .run_round(&revision, &mut random.split())
            .with_context(|| format!("APPLY_SEED={seed}, round {round}:\n{}", revision.yaml))?;
    }
    broker.finish(&revision)?;
    broker.check_messages()?;
    let mut fresh = Broker::start()?;
    fresh.finish(&revision)?;
    assert_eq!(broker.export()?, fresh.export()?, "APPLY_SEED={seed}");

    broker.finish(&Revision {
        yaml: "{}".to_owned(),
        ..Revision::default()
    })?;
    assert_eq!(broker.export()?, initial_export, "APPLY_SEED={seed}");
    broker.check_messages()
}

struct Broker {
    server: Server,
    /// The acknowledged payloads that each destination must still have.
    expected: BTreeMap<Destination, Vec<String>>,
    published: u64,
}

struct Plan {
    /// The flags that the changes need.
    flags: String,
    steps: u64,
}

impl Broker {
    /// Starts a broker with resources that no set has created. Their names begin with `manual`.
    fn start() -> Result<Self> {
        let mut broker = Self {
            server: start(CONFIG)?,
            expected: BTreeMap::new(),
            published: 0,
        };
        let api = broker.api()?;
        for kind in ["stream", "bucket", "queue", "topic"] {
            let name = if kind == "topic" { "manual-topic" } else { "manual" };
            let mut settings = json!({"name": name});
            if kind == "stream" {
                settings["subjects"] = json!(["stream.manual.>"]);
            }
            api.json("POST", &format!("/api/v1/{kind}s?account=$G"), &settings)?
                .ok()?;
            broker.expected.insert(
                Destination {
                    account: "$G",
                    kind,
                    name,
                },
                Vec::new(),
            );
        }
        for (list, settings) in [
            ("accounts", json!({})),
            ("roles", json!({})),
            ("users", json!({"password": "manual"})),
        ] {
            api.json("PUT", &format!("/api/v1/{list}/manual?account=$G"), &settings)?
                .ok()?;
        }
        Ok(broker)
    }

    fn cli(&self) -> Result<Cli> {
        Ok(Cli::new(&self.server)?.login("sys"))
    }

    fn api(&self) -> Result<http::Client> {
        Ok(http::Client::for_api(&self.server, "console")?.login("sys", "sys"))
    }

    /// Exports everything but the version numbers of schemas, which continue when a pruned subject is declared again.
    fn export(&self) -> Result<String> {
        let export = self.cli()?.export()?;
        Ok(export
            .split_inclusive('\n')
            .filter(|line| !line.trim_start().starts_with("version:"))
            .collect())
    }

    fn run_round(&mut self, revision: &Revision, random: &mut Random) -> Result<()> {
        let kills_broker = random.chance(60);
        self.interrupt(revision, kills_broker, &mut random.split())?;
        self.publish()?;
        // A killed command's last request can still be running, so only a killed broker goes straight to another revision.
        if !kills_broker || random.chance(50) {
            self.finish(revision)?;
        }
        self.check_messages()
    }

    /// Stops expecting the messages that the revision gives up, but only if the plan announces their loss.
    fn plan(&mut self, revision: &Revision) -> Result<Plan> {
        let report = self
            .cli()?
            .report(&revision.yaml, &format!("{PRUNE} --dry-run"))?;
        let changes = report["changes"].as_array().context("no changes")?;
        let lossy: Vec<&Value> = changes
            .iter()
            .filter(|change| change["data_loss"][0].is_string())
            .collect();
        self.expected.retain(|destination, _| {
            let Destination { account, kind, name } = *destination;
            let is_announced = lossy.iter().any(|change| {
                change["account"] == account && change["kind"] == kind && change["name"] == name
            });
            name.starts_with("manual") || revision.lossless.contains(destination) || !is_announced
        });
        let mut flags = PRUNE.to_owned();
        if !lossy.is_empty() {
            flags += " --allow-data-loss";
        }
        Ok(Plan {
            flags,
            steps: changes.len() as u64,
        })
    }

    fn interrupt(&mut self, revision: &Revision, kills_broker: bool, random: &mut Random) -> Result<()> {
        let plan = self.plan(revision)?;
        let last_write = self.audited_writes() + random.within(0..plan.steps + 1);
        let line = format!("apply -f - {}", plan.flags);
        let mut command = self.cli()?.command(&line, &revision.yaml)?.timed_spawn()?;
        while self.audited_writes() < last_write && command.try_wait()?.is_none() {
            pause(Duration::from_micros(200));
        }
        // A write is audited before its ownership is recorded. The delay spreads the kills over that gap and the next step.
        let max_delay = 1 << random.within(6..15);
        pause(Duration::from_micros(random.within(0..max_delay)));
        if let Some(status) = command.try_wait()? {
            ensure!(status.success(), "{:?}", command.wait_with_output()?);
        }
        if kills_broker {
            self.server.restart(Signal::KILL)?;
            retry(WAIT_TIMEOUT, || watch::get_text(&self.server, "/readyz"))?;
        } else {
            command.kill()?;
        }
        command.wait_with_output()?;
        Ok(())
    }

    fn audited_writes(&self) -> u64 {
        self.server.log().matches(" outcome=").count() as u64
    }

    /// Applies a revision completely, and checks that another run changes nothing.
    fn finish(&mut self, revision: &Revision) -> Result<()> {
        let plan = self.plan(revision)?;
        self.cli()?.apply(&revision.yaml, &plan.flags)?;
        for destination in &revision.lossless {
            self.expected.entry(*destination).or_default();
        }
        self.publish()
    }

    fn publish(&mut self) -> Result<()> {
        let api = self.api()?;
        for (destination, payloads) in &mut self.expected {
            let Destination { account, kind, name } = *destination;
            self.published += 1;
            let id = self.published.to_string();
            let mut message = match kind {
                "stream" => json!({"kind": "subject", "name": format!("stream.{name}.{id}")}),
                "bucket" => json!({"kind": "subject", "name": format!("$KV.{name}.{id}")}),
                "topic" => json!({"kind": kind, "name": name, "key": id}),
                _ => json!({"kind": kind, "name": name}),
            };
            message["payload"] = json!(id);
            let response = api.json("POST", &format!("/api/v1/messages?account={account}"), &message)?;
            response
                .ok()
                .with_context(|| format!("publishing to {destination:?}"))?;
            payloads.push(id);
        }
        Ok(())
    }

    fn check_messages(&self) -> Result<()> {
        let api = self.api()?;
        for (destination, payloads) in &self.expected {
            let Destination { account, kind, name } = destination;
            let response = api.get(&format!(
                "/api/v1/messages/export?account={account}&kind={kind}&name={name}"
            ))?;
            ensure!(response.status == 200, "{destination:?}: {}", response.text());
            let mut lost: BTreeSet<&str> = payloads.iter().map(String::as_str).collect();
            for line in response.text().lines() {
                let message: Value = serde_json::from_str(line)?;
                lost.remove(message["value"]["text"].as_str().context("no payload")?);
            }
            ensure!(lost.is_empty(), "{destination:?} lost {lost:?}");
        }
        Ok(())
    }
}
