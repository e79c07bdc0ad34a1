//! Checks that the metrics and documentation pages referenced by the dashboards and alerts in `deploy/chart/monitoring` exist.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use mainstem_tests::clients::Client;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Server;
use mainstem_tests::{amqp, binaries, kafka, package_dir, watch};
use serde_json::{Value, json};

use crate::leaf::support::{Hub, start_leaf};

fn repository_root() -> PathBuf {
    package_dir().join("..")
}

fn read_dashboards() -> Result<Vec<(PathBuf, String)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(repository_root().join("deploy/chart/monitoring/dashboards"))? {
        let path = entry?.path();
        let text = fs::read_to_string(&path)?;
        found.push((path, text));
    }
    ensure!(!found.is_empty(), "there are no dashboards");
    Ok(found)
}

fn read_alerts() -> Result<String> {
    Ok(fs::read_to_string(
        repository_root().join("deploy/chart/monitoring/alerts.yaml"),
    )?)
}

/// Returns the broker metric names that occur in `text`.
fn metric_names(text: &str) -> BTreeSet<&str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| word.starts_with("mainstem_") || word.starts_with("process_"))
        .collect()
}

fn run_cli(server: &Server, line: &str) -> Result<String> {
    let mut command = Command::new(fs::canonicalize(binaries::broker()?)?);
    let url = format!("nats://{}", server.nats_address()?);
    command
        .args(line.split(' '))
        .args(["--server", &url, "--timeout", "60s"]);
    kafka::run(&mut command, "")
}

/// Returns the metrics of a broker with a queue backlog, a lagging consumer group and a bridge that cannot connect.
async fn scrape_with_backlogs() -> Result<String> {
    let silent_peer = TcpListener::bind("127.0.0.1:0")?;
    let server = kafka::start(&format!(
        "bridges: [{{name: hub, client_id: edge, address: '{}', topics: [{{filter: 'out/#', direction: out}}]}}]",
        silent_peer.local_addr()?
    ))?;
    for line in [
        "queue declare jobs.eu",
        "queue declare history --arg x-queue-type=stream",
        "queue publish jobs.eu a",
        "topic create orders --partitions 1",
        "topic produce orders a",
    ] {
        run_cli(&server, line)?;
    }
    // Publish through AMQP so that the exchange metrics have samples too.
    let mut publisher = amqp::Client::connect(amqp::address(&server)?).await?;
    publisher.enable_confirms().await?;
    ensure!(
        publisher.publish_confirmed("jobs.eu", "b").await?,
        "the publish was rejected"
    );
    kafka::kcat(
        &server,
        &[
            "-G",
            "billing",
            "-X",
            "auto.offset.reset=earliest",
            "-e",
            "orders",
        ],
        "",
    )?;
    kafka::kcat(&server, &["-P", "-t", "orders"], "b\nc\n")?;
    until("the backlogs are reported", async || {
        let scrape = watch::get_text(&server, "/metrics")?;
        for sample in [
            r#"mainstem_queue_depth{account="$G",queue="jobs.eu"} 2"#,
            r#"mainstem_queue_attached_consumers{account="$G",queue="jobs.eu"} 0"#,
            r#"mainstem_kafka_group_offset{account="$G",group="billing",topic="orders"} 1"#,
            r#"mainstem_kafka_group_lag{account="$G",group="billing",topic="orders"} 2"#,
            r#"mainstem_bridge_active{bridge="hub"} 1"#,
            r#"mainstem_bridge_connected{bridge="hub"} 0"#,
            r#"mainstem_bridge_waiting_messages{bridge="hub"} 0"#,
        ] {
            ensure!(scrape.lines().any(|line| line == sample), "missing {sample}");
        }
        ensure!(
            !scrape.contains(r#"queue="history""#),
            "a stream queue has a depth"
        );
        Ok(Some(scrape))
    })
    .await
}

/// Returns the metrics of a broker with a share group whose dead-letter topic has not stored a record.
async fn scrape_with_held_dead_letter() -> Result<String> {
    let server = kafka::start("")?;
    let mut holder = Client::Python
        .program("kafka_share_holder")?
        .arg(kafka::address(&server)?.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .timed_spawn()?;
    let sample =
        r#"mainstem_kafka_share_awaiting_dead_letter_records{account="$G",group="jobs",topic="jobs"} 1"#;
    let scrape = until("the dead letter is reported", async || {
        let scrape = watch::get_text(&server, "/metrics")?;
        Ok(scrape.contains(sample).then_some(scrape))
    })
    .await?;
    drop(holder.stdin.take());
    ensure!(holder.wait_with_output()?.status.success(), "the member failed");
    Ok(scrape)
}

/// Returns the metrics of a leaf that has a link.
async fn scrape_with_leaf_link() -> Result<String> {
    let hub = Hub::start("", "")?;
    let leaf = start_leaf(hub.port, "", "", "http: \"127.0.0.1:-1\"")?;
    until("the link is reported", async || {
        let scrape = watch::get_text(&leaf, "/metrics")?;
        Ok(scrape.contains("mainstem_leaf_links{").then_some(scrape))
    })
    .await
}

/// Returns the metrics of a broker with a tiered topic, whose bucket does not answer.
async fn scrape_with_tiered_topic() -> Result<String> {
    let silent_store = TcpListener::bind("127.0.0.1:0")?;
    let server = kafka::start(&format!(
        "tiered_storage: {{bucket: b, endpoint: 'http://{}', access_key_id: id, secret_access_key: secret}}",
        silent_store.local_addr()?
    ))?;
    run_cli(
        &server,
        "topic create orders.eu --partitions 2 --config remote.storage.enable=true",
    )?;
    run_cli(&server, "topic produce orders.eu a")?;
    let sample = r#"mainstem_tier_remote_bytes{account="$G",topic="orders.eu"} 0"#;
    until("the tiered topic is reported", async || {
        let scrape = watch::get_text(&server, "/metrics")?;
        Ok(scrape.contains(sample).then_some(scrape))
    })
    .await
}

#[tokio::test]
async fn every_dashboard_and_alert_metric_is_exported() -> Result<()> {
    let mut backlogs = scrape_with_backlogs().await?;
    backlogs += &scrape_with_held_dead_letter().await?;
    backlogs += &scrape_with_leaf_link().await?;
    backlogs += &scrape_with_tiered_topic().await?;
    Cluster::run(2, async |cluster| {
        cluster
            .create_stream(0, "ORDERS", json!({"num_replicas": 2}))
            .await?;
        let mut api = Api::open(cluster.node(0)).await?;
        api.consumer("ORDERS", "worker", json!({"ack_policy": "explicit"}))
            .await?;
        let mut texts = read_dashboards()?;
        texts.push(("alerts.yaml".into(), read_alerts()?));
        // Only a group's leader reports its consumers, and a new group transfers leadership to its preferred leader.
        until("every metric is served", async || {
            let mut served = backlogs.clone();
            for node in 0..cluster.len() {
                served += &watch::get_text(cluster.node(node), "/metrics")?;
            }
            // Count only metrics with samples: a name in a `# HELP` or `# TYPE` line may have none.
            let served: BTreeSet<&str> = served
                .lines()
                .filter_map(|line| line.split(['{', ' ']).next())
                .collect();
            for (path, text) in &texts {
                let referenced = metric_names(text);
                let missing: Vec<_> = referenced.difference(&served).collect();
                ensure!(missing.is_empty(), "{} names {missing:?}", path.display());
            }
            Ok(Some(()))
        })
        .await
    })
    .await
}

#[test]
fn dashboard_and_panel_ids_are_unique() -> Result<()> {
    let mut uids = BTreeSet::new();
    for (path, text) in read_dashboards()? {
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
fn every_alert_has_an_action_and_a_valid_doc_link() -> Result<()> {
    let alerts = read_alerts()?;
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
            has_heading(&repository_root().join(file), anchor)?,
            "{page} leads nowhere"
        );
    }
    Ok(())
}

/// Returns whether `page` has a heading with this anchor. An empty anchor always matches.
fn has_heading(page: &Path, anchor: &str) -> Result<bool> {
    let text = fs::read_to_string(page).with_context(|| page.display().to_string())?;
    let mut headings = text
        .lines()
        .filter_map(|line| line.strip_prefix("## ").or(line.strip_prefix("### ")));
    let anchored = |heading: &str| -> String {
        let kept = heading
            .chars()
            .filter(|c| c.is_alphanumeric() || "- _".contains(*c));
        kept.collect::<String>().to_lowercase().replace(' ', "-")
    };
    Ok(anchor.is_empty() || headings.any(|heading| anchored(heading) == anchor))
}
