//! Rolling upgrade under load from an older binary (`MAINSTEM_PREVIOUS`) to the one under test, with one node rolled back in
//! between. Acknowledged messages must be stored once and in order, and no consumer's ack floor may decrease. Run by `make
//! upgrade`.

mod admission;
mod durable_consumer;
mod format_8;
mod forwarding;
mod identity;
mod leadership;
mod persistent;
mod queues;
mod routing;
mod schemas;
mod topics;
mod transient;

use anyhow::{Context as _, Result};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::load::{Load, until_healthy};
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::{binaries, operator, watch};
use serde_json::{Value, json};

use durable_consumer::ConsumerClient;
use persistent::PersistentStreams;
use transient::TransientStreams;

/// Name, storage and replica count of the streams that are published to continuously.
const LOADED_STREAMS: [(&str, &str, u64); 3] =
    [("FILE", "file", 3), ("MEMORY", "memory", 3), ("ONE", "file", 1)];
const PUBLISHERS: usize = 2;

/// The node restarted at each step, and whether it gets the new binary (`true`) or the old one.
const UPGRADE_STEPS: [(usize, bool); 5] = [(0, true), (1, true), (0, false), (0, true), (2, true)];

/// Restarts a node with the new binary, or else with the old one.
fn replace_binary(node: &mut Server, is_upgrade: bool) -> Result<()> {
    let program = if is_upgrade {
        binaries::broker()?
    } else {
        binaries::previous()?
    };
    node.set_program(&program.canonicalize()?);
    node.restart(Signal::TERM)
}

/// Runs `exercise` on a cluster of the old binary, and again after each of the [`UPGRADE_STEPS`].
fn exercise_during_upgrade(
    nodes: &mut [Server],
    mut exercise: impl FnMut(&[Server]) -> Result<()>,
) -> Result<()> {
    exercise(nodes).context("before the upgrade")?;
    for (step, (node, is_upgrade)) in UPGRADE_STEPS.into_iter().enumerate() {
        replace_binary(&mut nodes[node], is_upgrade)?;
        exercise(nodes).with_context(|| format!("after step {step}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an older binary: make upgrade"]
async fn a_rolling_upgrade_loses_nothing() -> Result<()> {
    let previous = binaries::previous()?;
    let new = binaries::broker()?;
    let mut cluster = Cluster::start_binary(&previous, 3, operator::CONFIG).await?;
    let upgraded = async {
        for node in 0..cluster.len() {
            let votes = |raftz: &Value| raftz["$SYS"]["_meta_"]["size"] == cluster.len();
            watch::until(cluster.node(node), "/raftz", votes).await?;
        }
        let mut workloads = Workloads::begin(&cluster).await?;
        workloads.exercise(&cluster).await?;
        for (node, is_upgrade) in UPGRADE_STEPS {
            let program = if is_upgrade { &new } else { &previous };
            println!("n{node} becomes a node of {}", program.display());
            cluster.replace_binary(node, program)?;
            until_healthy(&cluster, node).await?;
            workloads.exercise(&cluster).await?;
        }
        workloads.end(&cluster).await
    };
    let upgraded = upgraded.await;
    upgraded.map_err(|error| cluster.attach_logs(error))
}

/// All client workloads of the test.
struct Workloads {
    loads: Vec<Load>,
    consumer_client: ConsumerClient,
    persistent: PersistentStreams,
    transient: TransientStreams,
}

impl Workloads {
    async fn begin(cluster: &Cluster) -> Result<Self> {
        let mut loads = Vec::new();
        for (name, storage, replicas) in LOADED_STREAMS {
            let config = json!({"storage": storage, "num_replicas": replicas, "allow_direct": true});
            cluster.create_stream(0, name, config).await?;
            loads.push(Load::start(cluster, name, PUBLISHERS).await?);
        }
        Ok(Self {
            loads,
            consumer_client: ConsumerClient::start(cluster, LOADED_STREAMS[0].0).await?,
            persistent: PersistentStreams::create(cluster).await?,
            transient: TransientStreams::default(),
        })
    }

    /// Runs every kind of operation through every node, transferring all leaderships to that node first.
    async fn exercise(&mut self, cluster: &Cluster) -> Result<()> {
        self.persistent.verify(cluster).await?;
        for node in 0..cluster.len() {
            for stream in [LOADED_STREAMS[0].0, LOADED_STREAMS[1].0, persistent::STREAM] {
                leadership::transfer(cluster, stream, node).await?;
            }
            leadership::transfer_metadata(cluster, node).await?;
            self.persistent.exercise(cluster, node).await?;
            self.transient.exercise(cluster, node).await?;
        }
        for stream in [
            LOADED_STREAMS[0].0,
            LOADED_STREAMS[1].0,
            persistent::STREAM,
            persistent::BUCKET_STREAM,
        ] {
            leadership::await_replicas_current(cluster, stream).await?;
        }
        Ok(())
    }

    async fn end(self, cluster: &Cluster) -> Result<()> {
        let mut published = Vec::new();
        for load in self.loads {
            published.push(load.stop().await?);
        }
        for acknowledged in &published {
            acknowledged.check(cluster).await?;
        }
        self.consumer_client.finish(published[0].count()).await?;
        self.persistent.finish(cluster).await?;
        operator::until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await
    }
}
