//! Tests `deploy/local/cluster.sh`, which `make cluster` runs: clients need no password, the operator has one, and SIGHUP
//! triggers a rolling restart.

use std::io::{BufRead as _, BufReader, Lines};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use async_nats::jetstream;
use async_nats::jetstream::stream::Config;
use mainstem_tests::binaries;
use mainstem_tests::cluster::free_base;
use mainstem_tests::operator::until;
use mainstem_tests::package_dir;
use mainstem_tests::server::Signal;
use rustix::process::{Pid, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// The running script and its standard output.
struct Script {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    url: String,
    dir: TempDir,
}

impl Script {
    fn start() -> Result<Self> {
        let port_offsets: Vec<u16> = [0, 100, 200, 300, 400, 500, 600, 700, 800, 2000, 4000]
            .iter()
            .flat_map(|kind| [*kind, kind + 1, kind + 2])
            .collect();
        let port = free_base(&port_offsets)?;
        let dir = tempfile::tempdir()?;
        let mut child = Command::new(script())
            .arg(binary()?)
            .arg(dir.path())
            .env("PORT", port.to_string())
            .stdout(Stdio::piped())
            .spawn()?;
        let stdout = child.stdout.take().context("what it says")?;
        Ok(Self {
            child,
            lines: BufReader::new(stdout).lines(),
            url: format!("nats://127.0.0.1:{port}"),
            dir,
        })
    }

    /// Reads the script's output until it contains `text`.
    fn await_output(&mut self, text: &str) -> Result<()> {
        let mut all = String::new();
        for line in &mut self.lines {
            all.push_str(&line?);
            all.push('\n');
            if all.contains(text) {
                return Ok(());
            }
        }
        bail!("it did not say {text:?}: {all}{}", self.logs())
    }

    fn logs(&self) -> String {
        let log = |node| std::fs::read_to_string(self.dir.path().join(node).join("log")).unwrap_or_default();
        ["n1", "n2", "n3"].map(log).concat()
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = Pid::from_raw(self.child.id().try_into()?).context("a process")?;
        Ok(kill_process(pid, signal)?)
    }

    /// Runs `mainstem cluster status` with the operator credentials that the script prints.
    fn status(&self) -> Result<Value> {
        let output = Command::new(binary()?)
            .args([
                "cluster",
                "status",
                "--json",
                "--user",
                "sys",
                "--password",
                "sys",
            ])
            .args(["--server", &self.url])
            .output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    async fn await_three_voters(&self) -> Result<()> {
        until("three nodes are online and vote", async || {
            let status = self.status()?;
            let nodes = status["nodes"].as_array().context("nodes")?;
            let healthy = nodes
                .iter()
                .filter(|node| node["online"] == true && node["voter"] == true);
            Ok((healthy.count() == 3).then_some(()))
        })
        .await
        .map_err(|error| error.context(self.logs()))
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        // The script stops its nodes on SIGTERM. It may already have exited.
        let _ = self.signal(Signal::TERM);
        let _ = self.child.wait();
    }
}

fn script() -> PathBuf {
    package_dir().join("../deploy/local/cluster.sh")
}

/// Resolves symbolic links, because the binary acts as `nats-server` when invoked under that name.
fn binary() -> Result<PathBuf> {
    Ok(std::fs::canonicalize(binaries::broker()?)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn script_serves_clients_and_operators_across_a_rolling_restart() -> Result<()> {
    let mut script = Script::start()?;
    script.await_three_voters().await?;
    let context = jetstream::new(async_nats::connect(&script.url).await?);
    let config = || Config {
        name: "s".to_owned(),
        num_replicas: 3,
        ..Config::default()
    };
    until("a stream is made", async || {
        Ok(Some(context.create_stream(config()).await?))
    })
    .await?;
    context.publish("s", "kept".into()).await?.await?;
    drop(context);

    script.signal(Signal::HUP)?;
    script.await_output("All nodes were restarted.")?;
    script.await_three_voters().await?;
    let context = jetstream::new(async_nats::connect(&script.url).await?);
    let message = context.get_stream("s").await?.get_raw_message(1).await?;
    ensure!(message.payload == "kept", "{message:?}");
    drop(context);

    script.signal(Signal::TERM)?;
    let status = script.child.wait()?;
    ensure!(status.success(), "{status}");
    Ok(())
}
