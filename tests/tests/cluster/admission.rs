//! Tests that the nodes of other clusters, and hosts without the shared secret, stay out of a cluster.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::free_ports;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::{binaries, http, kafka};
use serde_json::{Value, json};

use crate::repair::logs;

pub const SECRET: &str = "cluster: {secret: the secret of this cluster}";
pub const SECRET_REQUIRED: &str = "peers without it are now refused";
const INSECURE: &str = "cluster: {insecure: true}";
const OTHER_CLUSTER: &str = "belong to different clusters";

/// The addresses of three nodes whose cluster ports listen on all interfaces.
pub struct Peers(Vec<u16>);

impl Peers {
    pub fn new() -> Result<Self> {
        free_ports(3).map(Self)
    }

    fn launch(&self, program: &Path, name: &str, port: u16, yaml: &str) -> Result<Launch> {
        let peers: Vec<String> = self.0.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        Ok(Launch::serve(program, yaml)?
            .args(kafka::OTHER_PORT_ARGS)
            .args(["--kafka-port", "0"])
            .args(["--server-name", name, "--cluster-peers", &peers.join(",")])
            .args(["--cluster-listen", &format!("0.0.0.0:{port}")])
            .args(["--cluster-advertise", &format!("127.0.0.1:{port}")]))
    }

    /// Prepares the three nodes.
    pub fn launch_all(&self, program: &Path, yaml: &str) -> Result<Vec<Launch>> {
        let launch = |(number, port): (usize, &u16)| self.launch(program, &format!("n{number}"), *port, yaml);
        self.0.iter().enumerate().map(launch).collect()
    }

    fn start(&self, yaml: &str) -> Result<Vec<Server>> {
        self.launch_all(&binaries::broker()?, yaml)?
            .into_iter()
            .map(Launch::start)
            .collect()
    }

    /// Checks that a fourth node with the settings `yaml` is refused by all three.
    pub fn check_refused(&self, yaml: &str) -> Result<()> {
        let outsider = self
            .launch(&binaries::broker()?, "outsider", free_ports(1)?[0], yaml)?
            .start()?;
        for port in &self.0 {
            outsider.await_log(&format!("127.0.0.1:{port}: authentication failed"))?;
        }
        Ok(())
    }
}

fn data_dir(node: &Server) -> PathBuf {
    node.dir().join("mainstem-data")
}

pub fn configure(node: &Server, yaml: &str) -> Result<()> {
    Ok(fs::write(node.dir().join("mainstem.yaml"), yaml)?)
}

fn stop(node: &mut Server) -> Result<()> {
    node.signal(Signal::TERM)?;
    node.await_exit().map(drop)
}

fn start(node: &mut Server) -> Result<()> {
    node.start_again()?;
    node.await_ready()
}

fn recover(node: &Server) -> Result<Output> {
    let mut command = Command::new(binaries::broker()?.canonicalize()?);
    Ok(command
        .args(["cluster", "recover", "--force"])
        .arg(data_dir(node))
        .timed_output()?)
}

/// Waits until a node has saved a cluster ID, and returns the file's content.
pub async fn cluster_id(node: &Server) -> Result<Vec<u8>> {
    until("the node has a cluster ID", async || {
        Ok(fs::read(data_dir(node).join("cluster")).ok())
    })
    .await
}

/// Creates a stream with one message, and waits until all its replicas have it.
pub async fn store(node: &Server, stream: &str, replicas: usize) -> Result<()> {
    until("the stream has a message on all replicas", async || {
        let mut api = Api::open(node).await?;
        api.stream(stream, json!({"num_replicas": replicas})).await?;
        let info = api
            .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
            .await?;
        if info["state"]["messages"] == 0 {
            api.publish_stored(&format!("{stream}.a"), "kept").await?;
            return Ok(None);
        }
        let followers = info["cluster"]["replicas"]
            .as_array()
            .map_or(&[][..], Vec::as_slice);
        let current = followers
            .iter()
            .filter(|follower| follower["current"] == true)
            .count();
        Ok((current + 1 == replicas).then_some(()))
    })
    .await
}

pub async fn stream_names(node: &Server) -> Result<Value> {
    until("the node lists its streams", async || {
        let listed = Api::open(node)
            .await?
            .call_ok("STREAM.NAMES", &Value::Null)
            .await?;
        Ok(Some(listed["streams"].clone()))
    })
    .await
}

/// Waits until the overview has, or no longer has, an alarm of this kind.
pub async fn await_alarm(node: &Server, kind: &str, is_raised: bool) -> Result<()> {
    until(kind, async || {
        let overview = http::Client::for_api(node, "console")?
            .get("/api/v1/overview")?
            .ok()?;
        let alarms = overview["alarms"].as_array().context("no alarms")?;
        Ok((alarms.iter().any(|alarm| alarm["kind"] == kind) == is_raised).then_some(()))
    })
    .await
}

/// Returns the content of every file under `dir`.
fn files(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.append(&mut files(&path)?);
        } else {
            found.insert(path.clone(), fs::read(path)?);
        }
    }
    Ok(found)
}

/// Leaves node 2 stopped with the only copy of stream `OLD`. The other two have lost their disks and formed a new cluster.
async fn form_a_second_cluster(nodes: &mut [Server]) -> Result<()> {
    store(&nodes[0], "OLD", 3).await?;
    cluster_id(&nodes[2]).await?;
    nodes.iter_mut().rev().try_for_each(stop)?;
    for node in &mut nodes[..2] {
        fs::remove_dir_all(data_dir(node))?;
        start(node)?;
    }
    store(&nodes[0], "NEW", 2).await?;
    cluster_id(&nodes[0]).await?;
    cluster_id(&nodes[1]).await.map(drop)
}

#[tokio::test]
async fn a_directory_of_another_cluster_is_refused_unchanged_and_can_be_recovered() -> Result<()> {
    let mut nodes = Peers::new()?.start(SECRET)?;
    let test = async {
        form_a_second_cluster(&mut nodes).await?;
        let dir = data_dir(&nodes[2]);
        let old_id = cluster_id(&nodes[2]).await?;
        // Without the file, the directory is like one from before format 8.
        for has_id in [false, true] {
            if has_id {
                fs::write(dir.join("cluster"), &old_id)?;
            } else {
                fs::remove_file(dir.join("cluster"))?;
            }
            let before = files(&dir)?;
            ensure!(start(&mut nodes[2]).is_err(), "the node started");
            nodes[2].await_log(OTHER_CLUSTER)?;
            nodes[2].await_exit()?;
            ensure!(files(&dir)? == before, "the directory changed");
        }
        nodes[0].await_log(OTHER_CLUSTER)?;

        nodes[..2].iter_mut().try_for_each(stop)?;
        ensure!(recover(&nodes[2])?.status.success());
        start(&mut nodes[2])?;
        ensure!(cluster_id(&nodes[2]).await? != old_id, "the recovery kept the ID");
        nodes[2].restart(Signal::KILL)?;
        nodes[..2].iter_mut().try_for_each(start)?;
        ensure!(stream_names(&nodes[2]).await? == json!(["OLD"]));
        ensure!(stream_names(&nodes[0]).await? == json!(["NEW"]));
        Ok(())
    };
    test.await.with_context(|| logs(&nodes))
}

/// Replaces the cluster with one whose node 0 was standalone, and so has node ID 1. All nodes are stopped before and after.
async fn grow_from_standalone(nodes: &mut [Server], stream: &str) -> Result<()> {
    let mut standalone = Launch::serve(&binaries::broker()?, "")?.start()?;
    store(&standalone, &format!("{stream}_ALONE"), 1).await?;
    stop(&mut standalone)?;
    nodes
        .iter()
        .try_for_each(|node| fs::remove_dir_all(data_dir(node)))?;
    fs::rename(data_dir(&standalone), data_dir(&nodes[0]))?;
    nodes.iter_mut().try_for_each(start)?;
    store(&nodes[0], stream, 3).await?;
    for node in &*nodes {
        cluster_id(node).await?;
    }
    kill(nodes)?;
    // Without the file, the directory is like one from before format 8.
    Ok(fs::remove_file(data_dir(&nodes[0]).join("cluster"))?)
}

fn kill(nodes: &mut [Server]) -> Result<()> {
    nodes.iter_mut().try_for_each(|node| {
        node.signal(Signal::KILL)?;
        node.await_exit().map(drop)
    })
}

#[tokio::test]
async fn a_former_standalone_node_without_an_id_is_admitted_only_by_its_own_cluster() -> Result<()> {
    let mut nodes = Peers::new()?.start(SECRET)?;
    let test = async {
        let dir = data_dir(&nodes[0]);
        let [old, new] = ["old", "new"].map(|name| dir.with_file_name(name));
        kill(&mut nodes)?;
        grow_from_standalone(&mut nodes, "OLD").await?;
        fs::rename(&dir, &old)?;
        fs::create_dir(&dir)?;
        grow_from_standalone(&mut nodes, "NEW").await?;
        fs::rename(&dir, &new)?;
        nodes[1..].iter_mut().try_for_each(start)?;

        fs::rename(&old, &dir)?;
        let before = files(&dir)?;
        ensure!(start(&mut nodes[0]).is_err(), "the node started");
        nodes[0].await_log(OTHER_CLUSTER)?;
        nodes[0].await_exit()?;
        ensure!(files(&dir)? == before, "the directory changed");

        fs::remove_dir_all(&dir)?;
        fs::rename(&new, &dir)?;
        start(&mut nodes[0])?;
        ensure!(cluster_id(&nodes[0]).await? == cluster_id(&nodes[1]).await?);
        Ok(())
    };
    test.await.with_context(|| logs(&nodes))
}

#[tokio::test]
async fn a_running_node_of_another_cluster_is_refused_with_an_alarm() -> Result<()> {
    let mut nodes = Peers::new()?.start(SECRET)?;
    let test = async {
        form_a_second_cluster(&mut nodes).await?;
        nodes[..2].iter_mut().try_for_each(stop)?;
        nodes.iter_mut().rev().try_for_each(start)?;
        await_alarm(&nodes[0], "other_cluster", true).await?;
        nodes[2].await_log(OTHER_CLUSTER)?;
        store(&nodes[0], "NEWER", 2).await?;

        // With an empty directory, the node joins and takes the ID.
        stop(&mut nodes[2])?;
        fs::remove_dir_all(data_dir(&nodes[2]))?;
        start(&mut nodes[2])?;
        store(&nodes[2], "NEWEST", 3).await?;
        ensure!(cluster_id(&nodes[2]).await? == cluster_id(&nodes[0]).await?);

        // So does a member that has no ID.
        stop(&mut nodes[1])?;
        fs::remove_file(data_dir(&nodes[1]).join("cluster"))?;
        start(&mut nodes[1])?;
        ensure!(cluster_id(&nodes[1]).await? == cluster_id(&nodes[0]).await?);
        Ok(())
    };
    test.await.with_context(|| logs(&nodes))
}

#[tokio::test]
async fn a_new_cluster_beyond_loopback_needs_a_secret_from_its_first_start() -> Result<()> {
    let peers = Peers::new()?;
    let refused = peers.start("").err().context("the cluster started")?;
    ensure!(
        format!("{refused:#}").contains("cluster.insecure: true"),
        "{refused:#}"
    );
    let refused = peers
        .start("cluster: {secret: hunter2}")
        .err()
        .context("the cluster started")?;
    let refused = format!("{refused:#}");
    ensure!(
        refused.contains("too short") && !refused.contains("hunter2"),
        "{refused}"
    );

    let nodes = peers.start(SECRET)?;
    peers.check_refused(INSECURE)?;
    peers.check_refused("cluster: {secret: the secret of another cluster}")?;
    store(&nodes[0], "S", 3).await?;
    ensure!(!logs(&nodes).contains("are accepted until"), "{}", logs(&nodes));
    Ok(())
}

#[tokio::test]
async fn an_open_cluster_keeps_running_and_takes_a_secret_node_by_node() -> Result<()> {
    let peers = Peers::new()?;
    let mut nodes = peers.start(INSECURE)?;
    let test = async {
        store(&nodes[0], "A", 3).await?;
        await_alarm(&nodes[0], "cluster_port_open", false).await?;
        configure(&nodes[0], "")?;
        nodes[0].restart(Signal::TERM)?;
        await_alarm(&nodes[0], "cluster_port_open", true).await?;

        configure(&nodes[0], SECRET)?;
        nodes[0].restart(Signal::TERM)?;
        store(&nodes[0], "B", 3).await?;
        // A node that is replaced during the change must still reach the member without the secret.
        configure(&nodes[1], SECRET)?;
        stop(&mut nodes[1])?;
        fs::remove_dir_all(data_dir(&nodes[1]))?;
        start(&mut nodes[1])?;
        store(&nodes[1], "C", 3).await?;
        ensure!(!logs(&nodes).contains(SECRET_REQUIRED), "required too early");

        configure(&nodes[2], SECRET)?;
        nodes[2].restart(Signal::TERM)?;
        for node in &nodes {
            node.await_log(SECRET_REQUIRED)?;
        }
        peers.check_refused(INSECURE)?;
        await_alarm(&nodes[0], "cluster_port_open", false).await?;

        // The requirement outlives a restart, also while no other member can present the secret.
        let marker = data_dir(&nodes[0]).join("secret-required");
        until("the requirement is saved", async || {
            Ok(marker.exists().then_some(()))
        })
        .await?;
        nodes.iter_mut().try_for_each(stop)?;
        start(&mut nodes[0])?;
        configure(&nodes[1], "")?;
        start(&mut nodes[1])?;
        nodes[1].await_log("`cluster.secret` is missing").map(drop)
    };
    test.await.with_context(|| logs(&nodes))
}

#[tokio::test]
async fn a_node_is_not_recovered_while_it_or_its_cluster_runs() -> Result<()> {
    let mut nodes = Peers::new()?.start(SECRET)?;
    let test = async {
        store(&nodes[0], "A", 3).await?;
        for node in &nodes {
            cluster_id(node).await?;
        }
        let marker = data_dir(&nodes[2]).join("recover");
        let refused = recover(&nodes[2])?;
        ensure!(!refused.status.success() && !marker.exists(), "{refused:?}");

        stop(&mut nodes[2])?;
        ensure!(recover(&nodes[2])?.status.success());
        for has_id in [true, false] {
            // Without the file, the directory is like one from before format 8.
            if !has_id {
                fs::remove_file(data_dir(&nodes[2]).join("cluster"))?;
            }
            ensure!(start(&mut nodes[2]).is_err(), "the node started");
            nodes[2].await_log("To cancel the recovery")?;
            nodes[2].await_exit()?;
        }
        fs::remove_file(marker)?;
        start(&mut nodes[2])?;
        store(&nodes[2], "B", 3).await
    };
    test.await.with_context(|| logs(&nodes))
}

/// Starts a forced recovery of the third node while the others are paused. Returns once it waits for them.
async fn recover_beside_paused_peers(nodes: &mut [Server]) -> Result<()> {
    store(&nodes[0], "A", 3).await?;
    cluster_id(&nodes[2]).await?;
    stop(&mut nodes[2])?;
    ensure!(recover(&nodes[2])?.status.success());
    nodes[..2].iter().try_for_each(Server::pause)?;
    nodes[2].start_again()?;
    nodes[2]
        .await_log("the recovery waits for peers that do not respond")
        .map(drop)
}

#[tokio::test]
async fn a_recovery_waits_for_peers_that_miss_its_first_probe() -> Result<()> {
    let mut nodes = Peers::new()?.start(SECRET)?;
    let test = async {
        recover_beside_paused_peers(&mut nodes).await?;
        for node in &nodes[..2] {
            node.signal(Signal::CONT)?;
        }
        ensure!(nodes[2].await_ready().is_err(), "the node started");
        nodes[2].await_log("To cancel the recovery").map(drop)
    };
    test.await.with_context(|| logs(&nodes))
}

#[tokio::test]
async fn a_recovery_proceeds_without_peers_that_never_respond() -> Result<()> {
    let mut nodes = Peers::new()?.start(SECRET)?;
    let test = async {
        recover_beside_paused_peers(&mut nodes).await?;
        nodes[2].await_ready()?;
        ensure!(stream_names(&nodes[2]).await? == json!(["A"]));
        store(&nodes[2], "B", 1).await
    };
    test.await.with_context(|| logs(&nodes))
}

#[tokio::test]
async fn a_recovery_can_be_cancelled_while_it_waits() -> Result<()> {
    let mut nodes = Peers::new()?.start(SECRET)?;
    let test = async {
        recover_beside_paused_peers(&mut nodes).await?;
        fs::remove_file(data_dir(&nodes[2]).join("recover"))?;
        ensure!(nodes[2].await_ready().is_err(), "the node started");
        nodes[2].await_log("the forced recovery was cancelled")?;
        nodes[2].await_exit()?;
        for node in &nodes[..2] {
            node.signal(Signal::CONT)?;
        }
        start(&mut nodes[2])?;
        store(&nodes[2], "B", 3).await
    };
    test.await.with_context(|| logs(&nodes))
}
