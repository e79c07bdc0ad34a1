//! Kafka on a three-node cluster: metadata, failover and leader epochs.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstem_tests::clients::{kafka_python, natscli};
use mainstem_tests::kafka::{Client, address, kcat, run, start_cluster};
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::pause;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};

const METADATA: i16 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[test]
fn every_node_lists_all_brokers_and_serves_the_topic() -> Result<()> {
    let nodes = start_cluster()?;
    kcat(&nodes[0], &["-t", "t", "-P"], "x\n")?;
    for node in &nodes {
        await_brokers(node, 3)?;
        let listed = kcat(node, &["-L", "-t", "t"], "")?;
        for other in &nodes {
            ensure!(listed.contains(&address(other)?.to_string()), "{listed}");
        }
        assert_eq!(kcat(node, &["-t", "t", "-C", "-e", "-q"], "")?, "x\n");
    }
    Ok(())
}

/// Kills each node in turn, to cover the loss of both the partition leader and the group coordinator.
#[test]
fn producers_and_groups_survive_the_loss_of_a_node() -> Result<()> {
    for victim in 0..3 {
        let mut nodes = start_cluster()?;
        let addresses = nodes.iter().map(address).collect::<Result<Vec<_>>>()?;
        let mut client = kafka_python("go-on", &addresses)?
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .timed_spawn()?;
        let stdout = client.stdout.take().context("it has an output")?;
        let mut lines = BufReader::new(stdout).lines();
        let first_line = lines.next().context("it said nothing")??;
        assert_eq!(first_line, "half");
        drop(nodes.remove(victim));
        // If the client fails, its stderr has the reason.
        let last_line = lines.next().transpose()?.unwrap_or_default();
        let output = client.wait_with_output()?;
        let logs: Vec<String> = nodes.iter().map(Server::log).collect();
        ensure!(
            output.status.success() && last_line == "all",
            "without node {victim}: {last_line}\n{}\n{}",
            String::from_utf8_lossy(&output.stderr),
            logs.join("\n")
        );
    }
    Ok(())
}

/// Polls a node's metadata until it lists `count` brokers.
fn await_brokers(node: &Server, count: i32) -> Result<()> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        // kcat would also see the nodes that went down recently.
        let mut client = Client::open(node)?;
        client.send(METADATA, 1, &[0; 4])?;
        let listed = client.read_response()?;
        if listed.starts_with(&count.to_be_bytes()) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "{listed:?}");
        pause(POLL_INTERVAL);
    }
}

#[test]
fn a_node_without_quorum_still_lists_all_brokers() -> Result<()> {
    let mut nodes = start_cluster()?;
    await_brokers(&nodes[0], 3)?;
    kcat(&nodes[0], &["-t", "t", "-P"], "x\n")?;
    nodes.truncate(2);
    await_brokers(&nodes[0], 2)?;
    nodes.truncate(1);
    // This produce takes longer to fail than the cached addresses of the other nodes stay fresh (2 s).
    ensure!(
        kcat(
            &nodes[0],
            &["-t", "t", "-P", "-X", "message.timeout.ms=3000"],
            "y\n"
        )
        .is_err()
    );
    let listed = kcat(&nodes[0], &["-L", "-m", "30"], "")?;
    ensure!(listed.contains("3 brokers"), "{listed}");
    await_brokers(&nodes[0], 3)
}

/// Polls until all nodes report the same leader with an epoch greater than `after`, and returns that epoch.
fn await_epoch(nodes: &[Server], after: i32) -> Result<i32> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let leaders = nodes.iter().map(|node| Client::open(node)?.leader("TOPIC"));
        let leaders: Vec<_> = leaders.collect::<Result<_>>()?;
        if leaders
            .iter()
            .all(|leader| *leader == leaders[0] && leader.1 > after)
        {
            return Ok(leaders[0].1);
        }
        ensure!(Instant::now() < deadline, "{leaders:?} after {after}");
        pause(POLL_INTERVAL);
    }
}

/// With one replica, the other two nodes are outside the Raft group and learn the epoch only from the leader.
#[test]
fn the_leader_epoch_increases_with_each_election_and_stream_move() -> Result<()> {
    let nodes = start_cluster()?;
    let url = format!("nats://{}", nodes[0].nats_address()?);
    let mut epoch = -1;
    for command in [
        "stream add TOPIC --subjects t --replicas 3 --defaults",
        "stream cluster step-down TOPIC --force",
        "stream edit TOPIC --replicas 1 --force",
        "stream edit TOPIC --replicas 3 --force",
    ] {
        run(natscli(&url)?.args(command.split(' ')), "")?;
        epoch = await_epoch(&nodes, epoch).context(command)?;
    }
    Ok(())
}
