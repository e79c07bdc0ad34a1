//! Checks that stores written by older releases (`tests/stores/`) open with all their data, accept new writes and move to the
//! newest format.
//!
//! Each archive is named after the commit that wrote it. Half of its data is applied, and half is only in the log's tail.

mod archive;
mod buckets;
mod consumers;
mod read_only;
mod streams;
mod write;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::clients::Client;
use mainstem_tests::cluster::free_ports;
use mainstem_tests::jetstream::Api;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{binaries, kafka, watch};
use serde_json::{Value, json};

use self::archive::OPENED_AT_S;

const NEWEST_FORMAT: u8 = 8;
/// The format that an older cluster commits without waiting for all its nodes.
const MIN_CLUSTER_FORMAT: u8 = 7;

struct Release {
    commit: &'static str,
    format: u8,
}

/// The releases with an archive of a standalone broker.
const RELEASES: [Release; 5] = [
    Release {
        commit: "301b644",
        format: 1,
    },
    FORMAT_2,
    Release {
        commit: "fc8c57df",
        format: 5,
    },
    FORMAT_6,
    Release {
        commit: "ab0398f2",
        format: 7,
    },
];

// These releases also have an archive of each node of a cluster.
const FORMAT_2: Release = Release {
    commit: "4662c1f",
    format: 2,
};
const FORMAT_6: Release = Release {
    commit: "379b8e16",
    format: 6,
};
const CLUSTER_SIZE: usize = 3;

fn logs(nodes: &[Server]) -> String {
    nodes.iter().map(Server::log).collect::<Vec<_>>().join("---\n")
}

fn await_health(nodes: &[Server]) -> Result<()> {
    // After a restart of the whole cluster, the group for memory streams has no leader until all its nodes are back.
    let path = if nodes.len() == CLUSTER_SIZE - 1 {
        "/healthz?js-meta-only=true"
    } else {
        "/healthz"
    };
    for node in nodes {
        retry(WAIT_TIMEOUT, || watch::get_text(node, path))?;
    }
    Ok(())
}

/// Waits until each replica with streams has a leader and has applied its log, because followers answer direct gets too.
async fn await_replicas(nodes: &[Server]) -> Result<()> {
    fn is_current(group: &Value) -> bool {
        group["streams"] == 0 || (group["leader"].is_string() && group["applied"] == group["pindex"])
    }
    for node in nodes {
        watch::until(node, "/raftz", |raftz| {
            raftz["$SYS"]
                .as_object()
                .is_some_and(|groups| groups.values().all(is_current))
        })
        .await?;
    }
    Ok(())
}

/// Runs one part of `older_store.py`, which covers the features that came after format 1.
fn run_other_protocols(nodes: &[Server], part: &str, format: u8) -> Result<()> {
    if format == 1 {
        return Ok(());
    }
    let mut command = Client::Python.program("older_store")?;
    command.args([part, &format.to_string()]);
    for node in nodes {
        let mut ports = json!({});
        for listener in ["nats", "mqtt", "amqp", "kafka", "registry", "rest", "console"] {
            if let Ok(address) = node.address(listener) {
                ports[listener] = address.port().into();
            }
        }
        command.arg(ports.to_string());
    }
    kafka::run(&mut command, "").map(drop)
}

/// Checks the data that `release` wrote with `replicas` replicas, and that the nodes move to `format` and no further.
async fn check(nodes: &[Server], release: &Release, replicas: usize, format: u8) -> Result<()> {
    let is_logged = |format: u8| logs(nodes).contains(&format!("format version {format} is now in use"));
    retry(WAIT_TIMEOUT, || {
        ensure!(is_logged(format), "format {format} is not in use");
        Ok(())
    })?;
    await_health(nodes)?;
    if replicas > 1 {
        await_replicas(nodes).await?;
    }
    let mut api = Api::open(&nodes[0]).await?;
    streams::check(&mut api, replicas).await?;
    consumers::check(&mut api, replicas).await?;
    buckets::check(&nodes[0]).await?;
    run_other_protocols(nodes, "new", release.format)?;
    ensure!(!is_logged(format + 1), "a format after {format} is in use");
    Ok(())
}

#[tokio::test]
async fn stores_of_older_brokers_open_intact() -> Result<()> {
    let clock = archive::clock_at(OPENED_AT_S)?;
    for release in RELEASES {
        let launch = archive::standalone(&binaries::broker()?, &clock)?;
        archive::unpack(release.commit, &launch)?;
        let nodes = [launch.start().context(release.commit)?];
        let checked = check(&nodes, &release, 1, NEWEST_FORMAT).await;
        checked.with_context(|| format!("{}: {}", release.commit, logs(&nodes)))?;
    }
    Ok(())
}

async fn check_cluster(release: &Release, started_nodes: usize, format: u8) -> Result<()> {
    let clock = archive::clock_at(OPENED_AT_S)?;
    let ports = free_ports(CLUSTER_SIZE)?;
    let mut nodes = Vec::new();
    for number in 0..started_nodes {
        let launch = archive::cluster_node(&binaries::broker()?, &clock, number, &ports)?;
        archive::unpack(&format!("{}-n{number}", release.commit), &launch)?;
        nodes.push(launch.start()?);
    }
    let checked = check(&nodes, release, CLUSTER_SIZE, format).await;
    checked.with_context(|| logs(&nodes))
}

#[tokio::test]
async fn a_format_2_cluster_opens_with_all_nodes_upgraded_at_once() -> Result<()> {
    check_cluster(&FORMAT_2, CLUSTER_SIZE, NEWEST_FORMAT).await
}

#[tokio::test]
async fn a_format_2_cluster_serves_with_two_of_three_nodes() -> Result<()> {
    check_cluster(&FORMAT_2, 2, MIN_CLUSTER_FORMAT).await
}

#[tokio::test]
async fn a_format_6_cluster_opens_with_all_nodes_upgraded_at_once() -> Result<()> {
    check_cluster(&FORMAT_6, CLUSTER_SIZE, NEWEST_FORMAT).await
}

#[tokio::test]
async fn a_format_6_cluster_serves_with_two_of_three_nodes() -> Result<()> {
    check_cluster(&FORMAT_6, 2, MIN_CLUSTER_FORMAT).await
}
