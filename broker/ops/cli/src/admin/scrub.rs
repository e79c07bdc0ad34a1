//! `mainstem cluster scrub` and `mainstem cluster accept-loss`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use mainstem_admin_api::verbs::admin::{GetScrub, StartScrub};
use mainstem_admin_api::{
    AcceptLoss, AcceptedLoss, Integrity, NodeScrub, ScrubReport, SequenceRange, UnreadableStream,
};

use super::{Api, joined, note, or_dash, section, table, warn};
use crate::{Server, confirm, errln, escape, print};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// How long a command waits for repairs, and for nodes that stopped answering, after a scrub or an accepted loss.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);

impl Server {
    /// Runs a scrub on every node unless `status_only`, and prints the result.
    pub(crate) async fn scrub(&self, status_only: bool) -> Result<()> {
        let api = Api {
            server: self,
            account: None,
        };
        let mut report = if status_only {
            api.request(&GetScrub::default()).await?
        } else {
            api.request(&StartScrub {}).await?
        };
        // A node that missed the request to start the scrub has verified nothing, even if it answers later polls.
        let mut missing = BTreeSet::from_iter(report.missing.clone());
        if !status_only {
            report = await_scrub(&api, report).await?;
            missing.extend(report.missing.iter().cloned());
        }
        if self.as_json {
            print::json(&report)?;
        } else {
            print_report(&report)?;
        }
        let mut problems = Vec::from_iter(missing.iter().map(|node| format!("node {node:?} did not answer")));
        for node in report.nodes.iter().filter(|node| node.read_only) {
            problems.push(format!("node {:?} has a read-only store: see its log", node.name));
        }
        if unreadable(&report).any(|messages| !messages.lost) {
            problems.push("messages are unreadable until a replica with a good copy answers".to_owned());
        }
        if unreadable(&report).any(|messages| messages.lost) {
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
        let report = api
            .request(&GetScrub {
                stream: Some(stream.to_owned()),
            })
            .await?;
        for node in &report.missing {
            warn(&format!("node {node:?} did not answer"));
        }
        let listed = Vec::from_iter(
            unreadable(&report).filter(|messages| account.is_none_or(|name| name == messages.account)),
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
            "a replica that has not answered may have a good copy: start or remove its node first",
        )?;
        let target = format!("of stream {stream:?} in account {:?}", lost.account);
        note(&format!(
            "lost sequences {target}: {}",
            sequences(&lost.sequences)
        ))?;
        confirm(is_forced, &format!("Delete the lost messages {target}"))?;
        let verb = AcceptLoss {
            account: lost.account.clone(),
            stream: stream.to_owned(),
        };
        let show = |loss: &AcceptedLoss| {
            note(&format!(
                "deleted sequences {target}: {}",
                sequences(&loss.deleted)
            ))
        };
        api.show(&verb, show).await?;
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
async fn await_cleared(api: &Api<'_>, lost: &UnreadableStream) -> Result<()> {
    loop {
        let report = api
            .request(&GetScrub {
                stream: Some(lost.stream.clone()),
            })
            .await?;
        if unreadable(&report).all(|messages| messages.account != lost.account) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Polls until the scrubs and their repairs have ended, and returns the last report.
async fn await_scrub(api: &Api<'_>, mut report: ScrubReport) -> Result<ScrubReport> {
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
            let is_settled = report.missing.iter().all(|node| not_started.contains(node))
                && !report.nodes.iter().any(is_repairing);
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
                        .map(|node| format!("{}: {}", node.name, progress(node))),
                ))?;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        report = api
            .request(&GetScrub::default())
            .await
            .context("cannot follow the scrub, which continues")?;
    }
}

fn unreadable(report: &ScrubReport) -> impl Iterator<Item = &UnreadableStream> {
    report.nodes.iter().flat_map(|node| &node.unreadable)
}

fn print_report(report: &ScrubReport) -> Result<()> {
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
    let rows = report
        .nodes
        .iter()
        .map(cells)
        .chain(report.missing.iter().map(silent));
    table(&titles, rows)?;
    let mut rows = Vec::new();
    for node in &report.nodes {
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
                sequences(&messages.sequences),
            ]
        }));
    }
    section(
        &["NODE", "ACCOUNT", "STREAM", "STATE", "UNREADABLE SEQUENCES"],
        rows.into_iter(),
    )
}

/// Whether the node has damage that is not known to be beyond repair.
fn is_repairing(node: &NodeScrub) -> bool {
    if node.unreadable.is_empty() {
        node.integrity.damage_outstanding > 0
    } else {
        node.unreadable.iter().any(|messages| !messages.lost)
    }
}

fn progress(node: &NodeScrub) -> String {
    let Integrity {
        verified_bytes,
        total_bytes,
        ..
    } = node.integrity;
    format!(
        "{} of {}",
        print::bytes(&verified_bytes.into()),
        print::bytes(&total_bytes.max(verified_bytes).into())
    )
}

fn cells(node: &NodeScrub) -> Vec<String> {
    let integrity = &node.integrity;
    vec![
        node.name.clone(),
        match (node.read_only, integrity.scrubbing) {
            (true, _) => "READ-ONLY".to_owned(),
            (false, true) => progress(node),
            (false, false) => "idle".to_owned(),
        },
        or_dash(integrity.scrub_completed.as_ref()),
        integrity.damage_found.to_string(),
        integrity.damage_repaired.to_string(),
        integrity.damage_outstanding.to_string(),
    ]
}

fn sequences(ranges: &[SequenceRange]) -> String {
    joined(ranges.iter().map(|SequenceRange { first, last }| {
        if first == last {
            first.to_string()
        } else {
            format!("{first}-{last}")
        }
    }))
}
