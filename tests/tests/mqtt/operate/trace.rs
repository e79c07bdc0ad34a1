//! Tracing one client's packets, on any node.

use std::io::{BufRead as _, BufReader, Read};
use std::process::{Command, Stdio};
use std::thread;

use anyhow::{Context, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::mqtt::{Broker, Login, Publish, Version, address};
use mainstem_tests::process::{Process, Timed as _};
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use serde_json::Value;
use tokio::sync::mpsc::{Receiver, channel};
use tokio::time::timeout;

use super::{mqtt_command, subcommand};

/// A running `mainstem mqtt trace` process.
struct Trace {
    child: Process,
    lines: Receiver<String>,
}

impl Drop for Trace {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Forwards the lines of `pipe` to a channel as they arrive.
fn forward_lines(pipe: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, lines) = channel(1_000);
    thread::spawn(move || {
        let read = BufReader::new(pipe).lines().map_while(Result::ok);
        read.map(|line| sender.blocking_send(line))
            .take_while(Result::is_ok)
            .for_each(drop);
    });
    lines
}

async fn next_line(lines: &mut Receiver<String>) -> Result<String> {
    timeout(WAIT_TIMEOUT, lines.recv()).await?.context("it has ended")
}

impl Trace {
    async fn start(server: &Server, arguments: &[&str]) -> Result<Self> {
        Self::spawn(mqtt_command(server, &[&["trace"], arguments].concat())?).await
    }

    async fn spawn(mut command: Command) -> Result<Self> {
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .timed_spawn()?;
        let lines = forward_lines(child.stdout.take().context("stdout")?);
        let mut stderr = forward_lines(child.stderr.take().context("stderr")?);
        let trace = Self { child, lines };
        let first = next_line(&mut stderr).await?;
        ensure!(first.contains("Ctrl-C"), "{first}");
        Ok(trace)
    }

    async fn read_line(&mut self) -> Result<String> {
        next_line(&mut self.lines).await
    }

    /// Returns the direction and type of the next `count` packets.
    async fn read_packets(&mut self, count: usize) -> Result<Vec<String>> {
        let mut read_packets = Vec::new();
        for _ in 0..count {
            let event: Value = serde_json::from_str(&self.read_line().await?)?;
            let text = |name: &str| event[name].as_str().unwrap_or_default().to_owned();
            read_packets.push(format!("{} {}", text("direction"), text("packet")));
        }
        Ok(read_packets)
    }

    /// Sends SIGINT, like Ctrl-C, and expects a successful exit.
    async fn interrupt(mut self) -> Result<()> {
        let pid = rustix::process::Pid::from_raw(i32::try_from(self.child.id())?);
        rustix::process::kill_process(pid.context("a process has an id")?, Signal::INT)?;
        // Stdout closes when the process exits.
        while timeout(WAIT_TIMEOUT, self.lines.recv()).await?.is_some() {}
        let status = self.child.wait()?;
        ensure!(status.success(), "{status}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn packets_are_traced_in_both_directions() -> Result<()> {
    let broker = Broker::start()?;
    let by_protocol = subcommand("trace", &broker.server, &["mqtt", "--client-id", "c", "--json"])?;
    let mut trace = Trace::spawn(by_protocol).await?;
    let mut other = Login::v5("other").connect(broker.address()?).await?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    client.subscribe("a", 1).await?;
    client.publish(&Publish::new("a", "secret").qos(1)).await?;
    let message = client.message().await?;
    client.acknowledge(&message).await?;
    client.round_trip().await?;
    other.publish(&Publish::new("a", "live")).await?;
    client.receive_and_ack().await?;
    client.disconnect().await?;
    let mut seen = trace.read_packets(13).await?;
    // The PUBACK and the delivery may arrive in either order.
    seen[5..7].sort();
    let wanted = [
        "in CONNECT",
        "out CONNACK",
        "in SUBSCRIBE",
        "out SUBACK",
        "in PUBLISH",
        "out PUBACK",
        "out PUBLISH",
        "in PUBACK",
        "in PINGREQ",
        "out PINGRESP",
        "out PUBLISH",
        "in DISCONNECT",
        " ",
    ];
    assert_eq!(seen, wanted);
    trace.interrupt().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_already_connected_client_is_traced() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::new(Version::V3_1_1, "c")
        .connect(broker.address()?)
        .await?;
    let mut trace = Trace::start(&broker.server, &["c", "--payload"]).await?;
    let mut without_payload = Trace::start(&broker.server, &["c"]).await?;
    client.publish(&Publish::new("a/b", "hello\u{1b}").qos(1)).await?;
    let line = trace.read_line().await?;
    ensure!(
        line.contains("<<- PUBLISH id 1, QoS 1, a/b") && line.ends_with(r"payload 6: hello\u{1b}"),
        "{line}"
    );
    let line = without_payload.read_line().await?;
    ensure!(line.ends_with("payload 6"), "{line}");
    ensure!(trace.read_line().await?.contains("->> PUBACK id 1"), "no answer");
    trace.interrupt().await?;
    // The second trace keeps running.
    ensure!(without_payload.read_line().await?.contains("PUBACK"), "no answer");
    drop(client);
    ensure!(
        without_payload.read_line().await?.contains("closed: "),
        "it is not said"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_events_are_not_traced() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    // `#` also matches the subject of the client's own trace events.
    client.subscribe("#", 0).await?;
    let mut trace = Trace::start(&broker.server, &["c", "--json"]).await?;
    client.publish(&Publish::new("a", "live")).await?;
    client.round_trip().await?;
    client.round_trip().await?;
    let mut seen = trace.read_packets(6).await?;
    seen.sort();
    let wanted = [
        "in PINGREQ",
        "in PINGREQ",
        "in PUBLISH",
        "out PINGRESP",
        "out PINGRESP",
        "out PUBLISH",
    ];
    assert_eq!(seen, wanted);
    trace.interrupt().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_on_another_node_is_traced() -> Result<()> {
    let cluster = Cluster::start_with(3, "mqtt { listen: \"127.0.0.1:-1\" }").await?;
    let mut trace = Trace::start(cluster.node(0), &["c"]).await?;
    for number in [2, 1] {
        let client = Login::v5("c").connect(address(cluster.node(number))?).await?;
        let wanted = [format!("n{number} <<- CONNECT"), format!("n{number} ->> CONNACK")];
        for wanted in wanted {
            let line = trace.read_line().await?;
            ensure!(line.contains(&wanted), "{line}: {wanted}");
        }
        client.disconnect().await?;
        for wanted in ["DISCONNECT", "closed"] {
            let line = trace.read_line().await?;
            ensure!(line.contains(wanted), "{line}: {wanted}");
        }
    }
    Ok(())
}
