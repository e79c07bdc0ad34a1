//! Tests `deploy/local/cluster.sh`, which `make cluster` runs: clients need no password, the operator has one, and SIGHUP
//! triggers a rolling restart.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use async_nats::jetstream;
use async_nats::jetstream::stream::Config;
use mainstem_tests::binaries;
use mainstem_tests::cluster::free_base;
use mainstem_tests::operator::until;
use mainstem_tests::package_dir;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Launch, Server, Signal};
use serde_json::Value;

struct Script {
    server: Server,
    url: String,
}

impl Script {
    fn start() -> Result<Self> {
        let port_offsets: Vec<u16> = [0, 100, 200, 300, 400, 500, 600, 700, 800, 900, 2000, 4000]
            .iter()
            .flat_map(|kind| [*kind, kind + 1, kind + 2])
            .collect();
        let port = free_base(&port_offsets)?;
        // Under `nohup` the script starts with SIGHUP ignored, and must still restart on it.
        let server = Launch::program(Path::new("nohup"), "Stop the cluster")?
            .arg(script())
            .arg(binary()?)
            .arg(".")
            .env("PORT", port.to_string())
            .stop_signal(Signal::TERM)
            .start()?;
        Ok(Self {
            server,
            url: format!("nats://127.0.0.1:{port}"),
        })
    }

    /// Returns the output of the script and of its nodes.
    fn logs(&self) -> String {
        let log =
            |node| std::fs::read_to_string(self.server.dir().join(node).join("log")).unwrap_or_default();
        self.server.log() + &["n1", "n2", "n3"].map(log).concat()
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
            .timed_output()?;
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

    script.server.signal(Signal::HUP)?;
    script
        .server
        .await_log("All nodes were restarted.")
        .with_context(|| script.logs())?;
    script.await_three_voters().await?;
    let context = jetstream::new(async_nats::connect(&script.url).await?);
    let message = context.get_stream("s").await?.get_raw_message(1).await?;
    ensure!(message.payload == "kept", "{message:?}");
    drop(context);

    script.server.signal(Signal::TERM)?;
    let status = script.server.await_exit()?;
    ensure!(status.success(), "{status}");
    Ok(())
}
