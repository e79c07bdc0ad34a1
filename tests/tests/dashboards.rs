//! Dashboards and alerts of `deploy/monitoring`: what they name is there.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::{package_folder, watch};
use serde_json::{Value, json};

fn checkout() -> PathBuf {
    package_folder().join("..")
}

fn dashboards() -> Result<Vec<(PathBuf, String)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(checkout().join("deploy/monitoring/dashboards"))? {
        let path = entry?.path();
        let text = fs::read_to_string(&path)?;
        found.push((path, text));
    }
    ensure!(!found.is_empty(), "there are no dashboards");
    Ok(found)
}

fn alerts() -> Result<String> {
    Ok(fs::read_to_string(
        checkout().join("deploy/monitoring/alerts.yaml"),
    )?)
}

/// The metrics of ours that a text names.
fn named(text: &str) -> BTreeSet<&str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| word.starts_with("mainstem_") || word.starts_with("process_"))
        .collect()
}

#[tokio::test]
async fn every_metric_that_is_shown_or_watched_is_there() -> Result<()> {
    Cluster::run(2, async |cluster| {
        cluster
            .create_stream(0, "ORDERS", json!({"num_replicas": 2}))
            .await?;
        let mut api = Api::open(cluster.node(0)).await?;
        api.consumer("ORDERS", "worker", json!({"ack_policy": "explicit"}))
            .await?;
        let mut texts = dashboards()?;
        texts.push(("alerts.yaml".into(), alerts()?));
        // Only a group's leader reports its consumers, and a new group transfers leadership to its preferred leader.
        until("every metric is served", async || {
            let mut served = String::new();
            for node in 0..cluster.len() {
                served += &watch::text(cluster.node(node), "/metrics")?;
            }
            // Names at the beginnings of lines have values; those in comments may have none.
            let served: BTreeSet<&str> = served
                .lines()
                .filter_map(|line| line.split(['{', ' ']).next())
                .collect();
            for (path, text) in &texts {
                let named = named(text);
                let missing: Vec<_> = named.difference(&served).collect();
                ensure!(missing.is_empty(), "{} names {missing:?}", path.display());
            }
            Ok(Some(()))
        })
        .await
    })
    .await
}

#[test]
fn dashboards_are_told_apart() -> Result<()> {
    let mut uids = BTreeSet::new();
    for (path, text) in dashboards()? {
        let dashboard: Value = serde_json::from_str(&text).with_context(|| path.display().to_string())?;
        let uid = dashboard["uid"].as_str().context("a dashboard has a uid")?;
        ensure!(uids.insert(uid.to_owned()), "{uid} is there twice");
        let panels = dashboard["panels"].as_array().context("a dashboard has panels")?;
        let ids: BTreeSet<_> = panels.iter().filter_map(|panel| panel["id"].as_u64()).collect();
        ensure!(ids.len() == panels.len(), "{uid}: panels share an id");
    }
    Ok(())
}

#[test]
fn every_alert_says_what_to_do_and_where_it_is_explained() -> Result<()> {
    let alerts = alerts()?;
    let lines = |key: &str| -> Vec<String> {
        let values = alerts.lines().filter_map(|line| line.trim().strip_prefix(key));
        values.map(str::to_owned).collect()
    };
    let pages = lines("page: ");
    ensure!(!pages.is_empty(), "there are no alerts");
    assert_eq!(lines("- alert: ").len(), pages.len());
    assert_eq!(lines("action: ").len(), pages.len());
    for page in pages {
        let (file, anchor) = page.split_once('#').unwrap_or((&page, ""));
        ensure!(
            has_heading(&checkout().join(file), anchor)?,
            "{page} leads nowhere"
        );
    }
    Ok(())
}

/// An empty anchor is the page itself.
fn has_heading(page: &Path, anchor: &str) -> Result<bool> {
    let text = fs::read_to_string(page).with_context(|| page.display().to_string())?;
    let mut headings = text.lines().filter_map(|line| line.strip_prefix("## "));
    let anchored = |heading: &str| -> String {
        let kept = heading
            .chars()
            .filter(|c| c.is_alphanumeric() || "- _".contains(*c));
        kept.collect::<String>().to_lowercase().replace(' ', "-")
    };
    Ok(anchor.is_empty() || headings.any(|heading| anchored(heading) == anchor))
}
