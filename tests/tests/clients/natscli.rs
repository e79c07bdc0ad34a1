//! The official `nats` CLI inspects and manages a cluster as it would a nats-server cluster.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::clients::natscli;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::operator::{publish, run, status, until, until_replicas_on};
use mainstem_tests::process::Timed as _;
use serde_json::Value;

/// User that a command logs in as: the default one, or the system user.
#[derive(Clone, Copy)]
enum CliUser {
    Client,
    Operator,
}

/// Runs `nats` against the first node, and returns its stdout followed by its stderr.
fn run_natscli(cluster: &Cluster, user: CliUser, line: &str) -> Result<String> {
    let url = cluster.urls()?.swap_remove(0);
    let mut command = natscli(&url)?;
    if let CliUser::Operator = user {
        command.args(["--user", "sys", "--password", "secret"]);
    }
    let output = command.args(line.split(' ')).timed_output()?;
    let text =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "nats {line}: {}\n{text}", output.status);
    Ok(text)
}

/// Runs `nats` and requires its output to contain every string in `wanted`.
fn expect_output(cluster: &Cluster, user: CliUser, line: &str, wanted: &[&str]) -> Result<()> {
    let text = run_natscli(cluster, user, line)?;
    for wanted in wanted {
        ensure!(text.contains(wanted), "nats {line}: no {wanted:?} in\n{text}");
    }
    Ok(())
}

/// Returns the names of the nodes that host stream `s`, leader first.
fn nodes_of_stream(cluster: &Cluster) -> Result<Vec<String>> {
    let info: Value = serde_json::from_str(&run_natscli(cluster, CliUser::Client, "stream info s --json")?)?;
    let leader = info["cluster"]["leader"].as_str().context("a leader")?;
    let others = info["cluster"]["replicas"].as_array().context("replicas")?;
    let others = others.iter().filter_map(|other| other["name"].as_str());
    Ok(std::iter::once(leader).chain(others).map(str::to_owned).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn natscli_inspects_and_reconfigures_a_cluster() -> Result<()> {
    run(4, async |cluster| {
        publish(cluster, 0, "a", 3).await?;
        run_natscli(cluster, CliUser::Client, "consumer add s c --pull --defaults")?;
        let all = ["n0", "n1", "n2", "n3"];
        // Retry each report, because a new cluster's links, leaders and followers are still changing.
        for line in ["server list 4", "server report jetstream", "server report health"] {
            until(line, async || {
                expect_output(cluster, CliUser::Operator, line, &all).map(Some)
            })
            .await?;
        }
        let leaders = ["Stream Leaders", "Consumer Leaders"];
        expect_output(
            cluster,
            CliUser::Operator,
            "server report jetstream --leaders",
            &leaders,
        )?;
        expect_output(
            cluster,
            CliUser::Operator,
            "server report connections",
            &["NATS CLI", "$SYS"],
        )?;
        expect_output(cluster, CliUser::Operator, "server report accounts", &["$SYS"])?;
        expect_output(
            cluster,
            CliUser::Operator,
            "server info n2",
            &["Server information for n2", "JetStream"],
        )?;
        until("the stream has a leader and current replicas", async || {
            let leader = nodes_of_stream(cluster)?.swap_remove(0);
            expect_output(
                cluster,
                CliUser::Client,
                "stream report",
                &[&format!("{leader}*")],
            )?;
            expect_output(
                cluster,
                CliUser::Client,
                "server check jetstream",
                &["OK JetStream", "replicas_ok=1"],
            )?;
            Ok(Some(()))
        })
        .await?;

        for line in ["stream cluster step-down s", "consumer cluster step-down s c"] {
            expect_output(cluster, CliUser::Client, line, &["New leader elected"])?;
        }
        expect_output(
            cluster,
            CliUser::Operator,
            "server cluster step-down",
            &["New leader elected"],
        )?;

        let leaving = nodes_of_stream(cluster)?.swap_remove(1);
        run_natscli(
            cluster,
            CliUser::Client,
            &format!("stream cluster peer-remove s {leaving} --force"),
        )?;
        until("another node has the replica", async || {
            let nodes = nodes_of_stream(cluster)?;
            Ok((nodes.len() == 3 && !nodes.contains(&leaving)).then_some(()))
        })
        .await?;

        // Remove neither the metadata leader, which natscli refuses to remove, nor n0, which serves the commands.
        let leader = status(cluster, 0)?["leader"].clone();
        let leaving = all[1..].iter().find(|name| leader != **name).context("a node")?;
        run_natscli(
            cluster,
            CliUser::Operator,
            &format!("server cluster peer-remove {leaving} --force"),
        )?;
        let staying: Vec<&str> = all.into_iter().filter(|name| name != leaving).collect();
        until_replicas_on(cluster, 0, &staying).await
    })
    .await
}
