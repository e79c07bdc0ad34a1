//! Rolling upgrade under load from an older binary (`MAINSTEM_PREVIOUS`) to the one under test, with one node rolled back in
//! between. Acknowledged messages must be stored once and in order, and no consumer's ack floor may decrease. Run by `make
//! upgrade`.

mod batches;
mod format_6;
mod kept;
mod lead;
mod level;
mod passing;
mod queues;
mod routing;
mod worker;

use anyhow::Result;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::load::{Load, until_well};
use mainstem_tests::{binaries, operator, watch};
use serde_json::{Value, json};

use kept::Kept;
use passing::Passing;
use worker::Worker;

/// Name, storage and replica count of the streams that are published to continuously.
const LOADED: [(&str, &str, u64); 3] = [("FILE", "file", 3), ("MEMORY", "memory", 3), ("ONE", "file", 1)];
const PUBLISHERS: usize = 2;

/// The node restarted at each step, and whether it gets the new binary (`true`) or the old one.
const STEPS: [(usize, bool); 5] = [(0, true), (1, true), (0, false), (0, true), (2, true)];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an older binary: make upgrade"]
async fn a_rolling_upgrade_loses_nothing() -> Result<()> {
    let (previous, new) = (binaries::previous()?, binaries::broker()?);
    let mut cluster = Cluster::start_of(&previous, 3, operator::CONFIG).await?;
    let upgraded = async {
        for node in 0..cluster.len() {
            let votes = |raftz: &Value| raftz["$SYS"]["_meta_"]["size"] == cluster.len();
            watch::until(cluster.node(node), "/raftz", votes).await?;
        }
        let mut life = Life::begin(&cluster).await?;
        life.go_on(&cluster).await?;
        for (node, is_upgrade) in STEPS {
            let program = if is_upgrade { &new } else { &previous };
            println!("n{node} becomes a node of {}", program.display());
            cluster.exchange(node, program)?;
            until_well(&cluster, node).await?;
            life.go_on(&cluster).await?;
        }
        life.end(&cluster).await
    };
    let upgraded = upgraded.await;
    upgraded.map_err(|error| cluster.explain(error))
}

/// All client workloads of the test.
struct Life {
    loads: Vec<Load>,
    worker: Worker,
    kept: Kept,
    passing: Passing,
}

impl Life {
    async fn begin(cluster: &Cluster) -> Result<Self> {
        let mut loads = Vec::new();
        for (name, storage, replicas) in LOADED {
            let config = json!({"storage": storage, "num_replicas": replicas, "allow_direct": true});
            cluster.create_stream(0, name, config).await?;
            loads.push(Load::start(cluster, name, PUBLISHERS).await?);
        }
        Ok(Self {
            loads,
            worker: Worker::start(cluster, LOADED[0].0).await?,
            kept: Kept::create(cluster).await?,
            passing: Passing::default(),
        })
    }

    /// Runs every kind of operation through every node, transferring all leaderships to that node first.
    async fn go_on(&mut self, cluster: &Cluster) -> Result<()> {
        self.kept.must_stand(cluster).await?;
        for node in 0..cluster.len() {
            for stream in [LOADED[0].0, LOADED[1].0, kept::STREAM] {
                lead::hand_over(cluster, stream, node).await?;
            }
            lead::hand_names_over(cluster, node).await?;
            self.kept.go_on(cluster, node).await?;
            self.passing.go_on(cluster, node).await?;
        }
        for stream in [LOADED[0].0, LOADED[1].0, kept::STREAM, kept::BUCKET_STREAM] {
            lead::until_current(cluster, stream).await?;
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
        self.worker.finish(published[0].count()).await?;
        self.kept.finish(cluster).await?;
        operator::until_spread(cluster, 0, &["n0", "n1", "n2"]).await
    }
}
