//! Three-node test clusters whose environment a test controls: bandwidth-limited links, small disks or wall clocks.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::node::{Node, node_config};
use super::{Cluster, free_ports, routes};
use crate::binaries;
use crate::faultfs::WallClock;
use crate::jetstream::Api;
use crate::link::Link;
use crate::mount::Mount;
use crate::operator::until;
use crate::server::Launch;

impl Cluster {
    /// Like [`Cluster::run`], with a proxy in front of each cluster port. Needs a multi-threaded runtime.
    ///
    /// # Errors
    /// Startup or the test fails.
    pub async fn run_on_links(test: impl AsyncFnOnce(&Self, &[Arc<Link>]) -> Result<()>) -> Result<()> {
        let ports = free_ports(3)?;
        let links = ports
            .iter()
            .map(|port| Link::open(*port))
            .collect::<Result<Vec<_>, _>>()?;
        let proxies: Vec<u16> = links.iter().map(|link| link.address.port()).collect();
        let mut cluster = Self::empty(&binaries::broker()?, routes(&proxies), "", "");
        for (port, link) in ports.into_iter().zip(&links) {
            cluster.extra_cluster_lines = format!("advertise: \"{}\"", link.address);
            cluster.add_at(port, "max_payload: 16MB")?;
        }
        let cluster = cluster.into_ready().await?;
        test(&cluster, &links)
            .await
            .map_err(|error| cluster.attach_logs(error))
    }

    /// Like [`Cluster::run`], with a file system of `mib` MiB for each node.
    ///
    /// # Errors
    /// Mounting, startup or the test fails.
    pub async fn run_on_disks(
        mib: u64,
        test: impl AsyncFnOnce(&mut Self, &[Mount]) -> Result<()>,
    ) -> Result<()> {
        Self::run_on_disks_with(mib, "", test).await
    }

    /// Like [`Cluster::run_on_disks`], with `config` added to each node's configuration.
    ///
    /// # Errors
    /// As for [`Cluster::run_on_disks`].
    pub async fn run_on_disks_with(
        mib: u64,
        config: &str,
        test: impl AsyncFnOnce(&mut Self, &[Mount]) -> Result<()>,
    ) -> Result<()> {
        let ports = free_ports(3)?;
        let mut cluster = Self::empty(&binaries::broker()?, routes(&ports), "", "");
        let mut disks = Vec::new();
        // The default limit would refuse messages long before a disk is full.
        let config = format!("jetstream {{ max_file: {}MB }}\n{config}", mib / 4 * 3);
        for (number, port) in ports.into_iter().enumerate() {
            let launch = Launch::jetstream(
                &cluster.program,
                &node_config(number, port, &cluster.routes, "", &config),
            )?;
            disks.push(Mount::new(launch.dir(), mib)?);
            cluster.nodes.push(Node::new(launch.start()?, port));
        }
        cluster = cluster.into_ready().await?;
        test(&mut cluster, &disks)
            .await
            .map_err(|error| cluster.attach_logs(error))
    }

    /// Like [`Cluster::run`], with a wall clock for each node.
    ///
    /// # Errors
    /// Startup or the test fails.
    pub async fn run_on_clocks(test: impl AsyncFnOnce(&mut Self, &[WallClock]) -> Result<()>) -> Result<()> {
        Self::run_on_clocks_with("", test).await
    }

    /// Like [`Cluster::run_on_clocks`], with `config` added to each node's configuration.
    ///
    /// # Errors
    /// Startup or the test fails.
    pub async fn run_on_clocks_with(
        config: &str,
        test: impl AsyncFnOnce(&mut Self, &[WallClock]) -> Result<()>,
    ) -> Result<()> {
        let ports = free_ports(3)?;
        let mut cluster = Self::empty(&binaries::broker()?, routes(&ports), "", config);
        let mut clocks = Vec::new();
        for (number, port) in ports.into_iter().enumerate() {
            let config = node_config(number, port, &cluster.routes, "", config);
            let clock = WallClock::new()?;
            let launch = clock.attach(Launch::jetstream(&cluster.program, &config)?)?;
            cluster.nodes.push(Node::new(launch.start()?, port));
            clocks.push(clock);
        }
        cluster = cluster.into_ready().await?;
        test(&mut cluster, &clocks)
            .await
            .map_err(|error| cluster.attach_logs(error))
    }

    /// Waits until a stream has a leader and two current followers. Returns their node indexes, leader first.
    ///
    /// # Errors
    /// The wait times out.
    pub async fn await_replicas(&self, stream: &str) -> Result<[usize; 3]> {
        until("three replicas are current", async || {
            let mut api = Api::open(self.node(0)).await?;
            let info = api
                .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
                .await?;
            let group = &info["cluster"];
            ensure!((0..2).all(|n| group["replicas"][n]["current"] == true), "{group}");
            let leader = (0..3)
                .find(|n| group["leader"] == format!("n{n}"))
                .context("no leader")?;
            Ok(Some([0, 1, 2].map(|n| (leader + n) % 3)))
        })
        .await
    }

    /// Like [`Cluster::await_replicas`], but also waits for the preferred node to lead. A new group transfers leadership to that
    /// node, where it then stays.
    ///
    /// # Errors
    /// The wait times out.
    pub async fn await_preferred_leader(&self, stream: &str) -> Result<[usize; 3]> {
        let mut by_id = Vec::new();
        for node in 0..3 {
            let identity = std::fs::read(self.node(node).dir().join("store/jetstream/node"))?;
            by_id.push((u64::from_le_bytes(identity[8..16].try_into()?), node));
        }
        by_id.sort_unstable();
        until("the preferred node leads", async || {
            let info = Api::open(self.node(0))
                .await?
                .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
                .await?;
            let name = info["cluster"]["raft_group"].as_str().context("no group")?;
            let group: usize = name.trim_start_matches("R3F-").parse()?;
            Ok(Some(self.await_replicas(stream).await?).filter(|nodes| nodes[0] == by_id[group % 3].1))
        })
        .await
    }
}
