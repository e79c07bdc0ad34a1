//! `mainstem cluster scrub` and `mainstem cluster accept-loss`.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use serde_json::json;

use super::{Api, joined, note, or_dash, section, table, warn};
use crate::response::WithJson;
use crate::{Server, confirm, errln, escape, print};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// How long a command waits for repairs, and for nodes that stopped answering, after a scrub or an accepted loss.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
struct Report {
    nodes: Vec<Node>,
    missing: BTreeSet<String>,
}

#[derive(Deserialize)]
struct Node {
    name: String,
    read_only: bool,
    integrity: Integrity,
    unreadable: Vec<Unreadable>,
}

#[derive(Deserialize)]
struct Integrity {
    scrubbing: bool,
    verified_bytes: u64,
    total_bytes: u64,
    scrub_completed: Option<String>,
    damage_found: u64,
    damage_repaired: u64,
    damage_outstanding: u64,
}

#[derive(Deserialize)]
struct Unreadable {
    account: String,
    stream: String,
    sequences: Vec<Range>,
    lost: bool,
}

#[derive(Deserialize)]
struct Range {
    first: String,
    last: String,
}

#[derive(Deserialize)]
struct AcceptedLoss {
    deleted: Vec<Range>,
}

impl Server {
    /// Runs a scrub on every node unless `status_only`, and prints the result.
    pub(crate) async fn scrub(&self, status_only: bool) -> Result<()> {
        let api = Api {
            server: self,
            account: None,
        };
        let verb = if status_only { "SCRUB.INFO" } else { "SCRUB.START" };
        let mut report: WithJson<Report> = api.request(verb, &()).await?;
        // A node that missed the request to start the scrub has verified nothing, even if it answers later polls.
        let mut missing = report.missing.clone();
        if !status_only {
            report = await_scrub(&api, report).await?;
            missing.extend(report.missing.iter().cloned());
        }
        if self.as_json {
            print::json(&report)?;
        } else {
            report.print()?;
        }
        let mut problems = Vec::from_iter(missing.iter().map(|node| format!("node {node:?} did not answer")));
        for node in report.nodes.iter().filter(|node| node.read_only) {
            problems.push(format!("node {:?} has a read-only store: see its log", node.name));
        }
        if report.unreadable().any(|messages| !messages.lost) {
            problems.push("messages are unreadable until a replica with a good copy answers".to_owned());
        }
        if report.unreadable().any(|messages| messages.lost) {
            problems.push(
                "messages are lost: `mainstem cluster accept-loss STREAM` lets their consumers continue"
                    .to_owned(),
            );
        }
        ensure!(problems.is_empty(), "{}", problems.join("; "));
        Ok(())
    }

    pub(crate) async fn accept_loss(
        &self,
        stream: &str,
        account: Option<&str>,
        is_forced: bool,
    ) -> Result<()> {
        let api = Api {
            server: self,
            account: None,
        };
        let report: Report = api.request("SCRUB.INFO", &json!({ "stream": stream })).await?;
        for node in &report.missing {
            warn(&format!("node {node:?} did not answer"));
        }
        let listed = Vec::from_iter(
            report
                .unreadable()
                .filter(|messages| account.is_none_or(|name| name == messages.account)),
        );
        let accounts = BTreeSet::from_iter(listed.iter().map(|messages| &messages.account));
        let scope = account
            .map(|name| format!(" in account {name:?}"))
            .unwrap_or_default();
        ensure!(
            !accounts.is_empty(),
            "no node reports unreadable messages of stream {stream:?}{scope}"
        );
        ensure!(
            accounts.len() == 1,
            "stream {stream:?} has unreadable messages in the accounts {}: select one with --account",
            escape::text(&joined(accounts))
        );
        let lost = listed.iter().find(|messages| messages.lost).context(
            "a replica that has not answered may have a good copy: start, upgrade or remove its node first",
        )?;
        let target = format!("of stream {stream:?} in account {:?}", lost.account);
        note(&format!("lost sequences {target}: {}", joined(&lost.sequences)))?;
        confirm(is_forced, &format!("Delete the lost messages {target}"))?;
        let params = json!({ "account": lost.account, "stream": stream });
        let show =
            |loss: &AcceptedLoss| note(&format!("deleted sequences {target}: {}", joined(&loss.deleted)));
        api.show("LOSS.ACCEPT", &params, show).await?;
        if !matches!(
            tokio::time::timeout(SETTLE_TIMEOUT, await_cleared(&api, lost)).await,
            Ok(Ok(()))
        ) {
            warn("the stream may have more unreadable messages: see `mainstem cluster scrub --status`");
        }
        Ok(())
    }
}

/// Polls until no node reports unreadable messages in the stream. A replica updates its report at its next repair attempt.
async fn await_cleared(api: &Api<'_>, lost: &Unreadable) -> Result<()> {
    loop {
        let report: Report = api
            .request("SCRUB.INFO", &json!({ "stream": lost.stream }))
            .await?;
        if report
            .unreadable()
            .all(|messages| messages.account != lost.account)
        {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Polls until the scrubs and their repairs have ended, and returns the last report.
async fn await_scrub(api: &Api<'_>, mut report: WithJson<Report>) -> Result<WithJson<Report>> {
    let not_started = report.missing.clone();
    let mut last_running = Instant::now();
    let mut last_printed = Instant::now();
    errln!(
        "scrubbing {}; this continues if you interrupt the command",
        print::count(report.nodes.len() as u64, "node", "nodes")
    );
    loop {
        let running = Vec::from_iter(
            report
                .nodes
                .iter()
                .filter(|node| node.integrity.scrubbing && !node.read_only),
        );
        if running.is_empty() {
            let is_settled =
                report.missing.is_subset(&not_started) && !report.nodes.iter().any(Node::is_repairing);
            if is_settled || last_running.elapsed() >= SETTLE_TIMEOUT {
                return Ok(report);
            }
        } else {
            last_running = Instant::now();
            if last_printed.elapsed() >= PROGRESS_INTERVAL {
                last_printed = last_running;
                note(&joined(
                    running
                        .iter()
                        .map(|node| format!("{}: {}", node.name, node.progress())),
                ))?;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        report = api
            .request("SCRUB.INFO", &())
            .await
            .context("cannot follow the scrub, which continues")?;
    }
}

impl Report {
    fn unreadable(&self) -> impl Iterator<Item = &Unreadable> {
        self.nodes.iter().flat_map(|node| &node.unreadable)
    }

    fn print(&self) -> Result<()> {
        let titles = [
            "NODE",
            "SCRUB",
            "LAST COMPLETED",
            "FOUND",
            "REPAIRED",
            "OUTSTANDING",
        ];
        let silent = |name: &String| {
            [name.as_str(), "NO ANSWER", "-", "-", "-", "-"]
                .map(str::to_owned)
                .to_vec()
        };
        let rows = self
            .nodes
            .iter()
            .map(Node::cells)
            .chain(self.missing.iter().map(silent));
        table(&titles, rows)?;
        let mut rows = Vec::new();
        for node in &self.nodes {
            rows.extend(node.unreadable.iter().map(|messages| {
                let state = if messages.lost {
                    "lost"
                } else {
                    "awaiting a replica"
                };
                vec![
                    node.name.clone(),
                    messages.account.clone(),
                    messages.stream.clone(),
                    state.to_owned(),
                    joined(&messages.sequences),
                ]
            }));
        }
        section(
            &["NODE", "ACCOUNT", "STREAM", "STATE", "UNREADABLE SEQUENCES"],
            rows.into_iter(),
        )
    }
}

impl Node {
    /// Whether the node has damage that is not known to be beyond repair.
    fn is_repairing(&self) -> bool {
        if self.unreadable.is_empty() {
            self.integrity.damage_outstanding > 0
        } else {
            self.unreadable.iter().any(|messages| !messages.lost)
        }
    }

    fn progress(&self) -> String {
        let Integrity {
            verified_bytes,
            total_bytes,
            ..
        } = self.integrity;
        format!(
            "{} of {}",
            print::bytes(&verified_bytes.into()),
            print::bytes(&total_bytes.max(verified_bytes).into())
        )
    }

    fn cells(&self) -> Vec<String> {
        let integrity = &self.integrity;
        vec![
            self.name.clone(),
            match (self.read_only, integrity.scrubbing) {
                (true, _) => "READ-ONLY".to_owned(),
                (false, true) => self.progress(),
                (false, false) => "idle".to_owned(),
            },
            or_dash(integrity.scrub_completed.as_ref()),
            integrity.damage_found.to_string(),
            integrity.damage_repaired.to_string(),
            integrity.damage_outstanding.to_string(),
        ]
    }
}

impl Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            f.write_str(&self.first)
        } else {
            write!(f, "{}-{}", self.first, self.last)
        }
    }
}
