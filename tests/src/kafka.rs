//! Starts brokers with the Kafka listener, and provides kcat and a raw Kafka client.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::clients::installed_command;
use crate::cluster::free_base;
use crate::process::Timed as _;
use crate::server::{Launch, Server, WAIT_TIMEOUT};
use crate::{binaries, watch};

/// Arguments that put the other protocols' listeners on ephemeral ports.
pub const OTHER_PORT_ARGS: [&str; 6] = ["--amqp-port", "0", "--stomp-port", "0", "--mqtt-port", "0"];

/// Starts a broker with Kafka on a free port; `yaml` is its configuration file.
///
/// # Errors
/// The binary is missing or fails to start.
pub fn start(yaml: &str) -> Result<Server> {
    launch(yaml)?.start()
}

/// Prepares the launch that [`start`] runs.
///
/// # Errors
/// The binary is missing.
pub fn launch(yaml: &str) -> Result<Launch> {
    let launch = Launch::serve(&binaries::broker()?, yaml)?;
    Ok(launch.args(OTHER_PORT_ARGS).args(["--kafka-port", "0"]))
}

/// Starts a three-node cluster. The Kafka and cluster ports are stable across restarts.
///
/// # Errors
/// The binary is missing, or a node fails to start.
pub fn start_cluster() -> Result<Vec<Server>> {
    start_cluster_binary(&binaries::broker()?)
}

/// Like [`start_cluster`], and waits until the new cluster has transferred each replicated group to its preferred leader.
/// Afterwards, only a failure changes a partition's leader or a group's coordinator.
///
/// # Errors
/// As for [`start_cluster`], or the wait times out.
pub fn start_balanced_cluster() -> Result<Vec<Server>> {
    let nodes = start_cluster()?;
    watch::await_balanced(&nodes)?;
    Ok(nodes)
}

/// Like [`start_cluster`], running the binary `program`.
///
/// # Errors
/// As for [`start_cluster`].
pub fn start_cluster_binary(program: &Path) -> Result<Vec<Server>> {
    start_cluster_with(program, "")
}

/// Like [`start_cluster_binary`]; `yaml` is each node's configuration file.
///
/// # Errors
/// As for [`start_cluster`].
pub fn start_cluster_with(program: &Path, yaml: &str) -> Result<Vec<Server>> {
    launch_cluster(program, yaml)?
        .into_iter()
        .map(Launch::start)
        .collect()
}

/// Prepares the nodes of [`start_cluster_with`] without starting them.
///
/// # Errors
/// Too few ports are free, or a node's directory cannot be written.
pub fn launch_cluster(program: &Path, yaml: &str) -> Result<Vec<Launch>> {
    let base = free_base(&[0, 1, 2, 3, 4, 5])?;
    let peers: Vec<String> = (base..base + 3).map(|port| format!("127.0.0.1:{port}")).collect();
    let launch = |(peer, number): (&String, u16)| {
        Ok(Launch::serve(program, yaml)?
            .args(OTHER_PORT_ARGS)
            .args(["--kafka-port", &(base + 3 + number).to_string()])
            .args(["--server-name", &format!("n{number}")])
            .args(["--cluster-listen", peer, "--cluster-peers", &peers.join(",")]))
    };
    peers.iter().zip(0..).map(launch).collect()
}

/// Returns the server's Kafka address.
///
/// # Errors
/// The server reported no Kafka listener.
pub fn address(server: &Server) -> Result<SocketAddr> {
    server.address("kafka")
}

/// Returns the Kafka address of each node.
///
/// # Errors
/// As for [`address`].
pub fn addresses(nodes: &[Server]) -> Result<Vec<SocketAddr>> {
    nodes.iter().map(address).collect()
}

/// Formats addresses as a `bootstrap.servers` value.
#[must_use]
pub fn bootstrap_servers(addresses: &[SocketAddr]) -> String {
    addresses
        .iter()
        .map(SocketAddr::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

/// Runs a test on a standalone node, then on a three-node cluster.
///
/// # Errors
/// The test's error, with the nodes' logs attached.
pub fn on_standalone_and_cluster(test: impl Fn(&[Server]) -> Result<()>) -> Result<()> {
    [vec![start("")?], start_cluster()?].iter().try_for_each(|nodes| {
        let logs = || nodes.iter().map(Server::log).collect::<Vec<_>>().join("\n");
        test(nodes).with_context(|| format!("{} nodes wrote:\n{}", nodes.len(), logs()))
    })
}

/// Runs kcat against a server and returns its stdout.
///
/// # Errors
/// kcat is not installed, or fails; the error includes its stderr.
pub fn kcat(server: &Server, arguments: &[&str], input: &str) -> Result<String> {
    let mut command = installed_command("kcat")?;
    let broker = address(server)?.to_string();
    command.args(["-b", &broker, "-X", "message.timeout.ms=30000"]);
    run(command.args(arguments), input)
}

/// Runs a command with `input` on stdin and returns its stdout.
///
/// # Errors
/// The command fails.
pub fn run(command: &mut Command, input: &str) -> Result<String> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .timed_spawn()?;
    let mut stdin = child.stdin.take().context("it has an input")?;
    stdin.write_all(input.as_bytes())?;
    drop(stdin);
    let output = child.wait_with_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {stderr}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Encodes a record batch without keys. `producer` holds the producer ID and base sequence of an idempotent producer.
#[must_use]
pub fn batch(producer: (i64, i32), values: &[&str]) -> Vec<u8> {
    let records = values.iter().zip(0..).map(|(value, offset)| {
        // Values are short enough for one-byte varint lengths. Zigzag encoding doubles them.
        let length = 2 * value.len() as u8;
        [
            &[length + 12, 0, 0, 2 * offset, 1, length][..],
            value.as_bytes(),
            &[0],
        ]
        .concat()
    });
    encode_batch(producer, &records.collect::<Vec<_>>())
}

pub(crate) fn encode_batch((producer, base_sequence): (i64, i32), records: &[Vec<u8>]) -> Vec<u8> {
    let mut batch = vec![0; 21];
    batch[16] = 2;
    let count = records.len() as i32;
    batch.extend_from_slice(&[0, 0]);
    batch.extend_from_slice(&(count - 1).to_be_bytes());
    batch.extend_from_slice(&[0; 16]);
    batch.extend_from_slice(&producer.to_be_bytes());
    batch.extend_from_slice(&[0, 0]);
    batch.extend_from_slice(&base_sequence.to_be_bytes());
    batch.extend_from_slice(&count.to_be_bytes());
    batch.extend(records.concat());
    let length = batch.len() as i32 - 12;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    let checksum = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    batch
}

/// A raw Kafka connection that can send arbitrary requests.
#[derive(Debug)]
pub struct Client(TcpStream);

impl Client {
    /// # Errors
    /// The connection fails.
    pub fn open(server: &Server) -> Result<Self> {
        Self::connect(address(server)?, WAIT_TIMEOUT)
    }

    /// # Errors
    /// The connection fails.
    pub fn connect(address: SocketAddr, timeout: Duration) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
        Ok(Self(stream))
    }

    /// Sends a request with the given API key, version and body.
    ///
    /// # Errors
    /// The connection is closed.
    pub fn send(&mut self, key: i16, version: i16, message: &[u8]) -> Result<()> {
        let header = [
            &key.to_be_bytes()[..],
            &version.to_be_bytes(),
            &[0, 0, 0, 7],
            &[255, 255],
        ]
        .concat();
        let length = (header.len() + message.len()) as i32;
        self.send_raw(&[&length.to_be_bytes()[..], &header, message].concat())
    }

    /// # Errors
    /// The connection is closed.
    pub fn send_raw(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.0.write_all(bytes)?)
    }

    /// Produces a batch to partition 0 of a topic. Returns the error code and the base offset.
    ///
    /// # Errors
    /// No response arrives.
    pub fn produce(&mut self, topic: &str, batch: &[u8]) -> Result<(i16, i64)> {
        let mut message = vec![255, 255, 255, 255, 0, 0, 0x75, 0x30, 0, 0, 0, 1];
        message.extend_from_slice(&(topic.len() as i16).to_be_bytes());
        message.extend_from_slice(topic.as_bytes());
        message.extend_from_slice(&[0, 0, 0, 1, 0, 0, 0, 0]);
        message.extend_from_slice(&(batch.len() as i32).to_be_bytes());
        message.extend_from_slice(batch);
        self.send(0, 3, &message)?;
        let response = self.read_response()?;
        // Skip the topic count, topic name, partition count and partition index.
        let partition = &response[4 + 2 + topic.len() + 4 + 4..];
        let code = partition[..2].try_into()?;
        let offset = partition[2..10].try_into()?;
        Ok((i16::from_be_bytes(code), i64::from_be_bytes(offset)))
    }

    /// Fetches from partition 0 of a topic, and returns the response size in bytes.
    ///
    /// # Errors
    /// No response arrives.
    pub fn fetch(&mut self, topic: &str, offset: i64, max_bytes: i32) -> Result<usize> {
        self.send_fetch(topic, offset, max_bytes)?;
        Ok(self.read_response()?.len())
    }

    /// Like [`fetch`](Self::fetch), but leaves the response unread.
    ///
    /// # Errors
    /// The connection is closed.
    pub fn send_fetch(&mut self, topic: &str, offset: i64, max_bytes: i32) -> Result<()> {
        // Replica ID -1 (a consumer), no wait, no minimum size; the isolation level is `read_uncommitted`.
        let mut message = [-1, 0, 0, max_bytes].map(i32::to_be_bytes).concat();
        message.extend_from_slice(&[0, 0, 0, 0, 1]);
        message.extend_from_slice(&(topic.len() as i16).to_be_bytes());
        message.extend_from_slice(topic.as_bytes());
        message.extend_from_slice(&[0, 0, 0, 1, 0, 0, 0, 0]);
        message.extend_from_slice(&offset.to_be_bytes());
        message.extend_from_slice(&max_bytes.to_be_bytes());
        self.send(1, 4, &message)
    }

    /// Returns the leader ID and leader epoch of a single-partition topic.
    ///
    /// # Errors
    /// No response arrives.
    pub fn leader(&mut self, topic: &str) -> Result<(i32, i32)> {
        let name = [&(topic.len() as i16).to_be_bytes(), topic.as_bytes()].concat();
        self.send(3, 7, &[&[0, 0, 0, 1], &name[..], &[0]].concat())?;
        let response = self.read_response()?;
        let at = response.windows(name.len()).rposition(|part| part == name);
        // Skip `is_internal`, the partition count, and the first partition's error code and index.
        let partition = at.and_then(|at| {
            response
                .get(at + name.len() + 1 + 4 + 2 + 4..)?
                .first_chunk::<8>()
        });
        let (leader, epoch) = partition.context("no partition")?.split_at(4);
        Ok((
            i32::from_be_bytes(leader.try_into()?),
            i32::from_be_bytes(epoch.try_into()?),
        ))
    }

    /// Reads the next response, and returns the bytes after its correlation ID.
    ///
    /// # Errors
    /// No response arrives.
    pub fn read_response(&mut self) -> Result<Vec<u8>> {
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut response = vec![0; i32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut response)?;
        ensure!(
            response.starts_with(&[0, 0, 0, 7]),
            "{response:?} is no answer to a request"
        );
        Ok(response.split_off(4))
    }

    /// Expects the broker to close the connection without sending more data.
    ///
    /// # Errors
    /// Data arrives, or the connection stays open.
    pub fn expect_close(&mut self) -> Result<()> {
        match self.0.read(&mut [0; 100]) {
            Ok(0) => Ok(()),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(()),
            other => bail!("not closed: {other:?}"),
        }
    }
}
