//! Tests `mainstem cluster scrub` and `mainstem cluster accept-loss`, with their metrics and their alarm.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::retry;
use mainstem_tests::random::Random;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{binaries, bulk, jetstream, kafka, watch};
use serde_json::{Value, json};

use crate::management::commands::{run, run_failing, run_json, run_ok};
use crate::management::support::{Api, json_contains};

/// The caches are small, because a node repairs a message from its own memory if it can.
const CONFIG: &str = "
streams: {tail: 1MiB, log_cache: 64KiB, scrub_rate: 0}
auth:
  no_auth_user: app
  accounts: [{name: B}]
  users:
    - {name: app, password: app, admin_role: administrator}
    - {name: tenant, password: tenant, admin_role: administrator, account: B}
    - {name: viewer, password: viewer, admin_role: viewer, account: $SYS}
    - {name: operator, password: operator, admin_role: operator, account: $SYS}
    - {name: sys, password: sys, account: $SYS}
";
const MESSAGE_BYTES: usize = 500_000;

fn command(user: &str, line: &str) -> String {
    format!("cluster {line} --user {user} --password {user} --timeout 30s")
}

fn expect_error(server: &Server, user: &str, line: &str, cause: &str) -> Result<()> {
    let error = run_failing(server, &command(user, line))?;
    ensure!(error.contains(cause), "{user}: {line}: {error}");
    Ok(())
}

fn metric(server: &Server, name: &str) -> Result<u64> {
    let name = format!("mainstem_storage_{name} ");
    let metrics = watch::get_text(server, "/metrics")?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(&name));
    Ok(value.context(name)?.parse()?)
}

fn payload(sequence: u64) -> Vec<u8> {
    Random::new(sequence).bytes(MESSAGE_BYTES)
}

/// Fills the stream `S`, so that every node has its first messages only in blob files.
async fn fill(nodes: &[Server]) -> Result<jetstream::Api> {
    let counts =
        || -> Result<Vec<usize>> { nodes.iter().map(|node| Ok(copies(node.dir())?.len())).collect() };
    // Retry, because a write that includes a Raft vote goes to the WAL instead of a blob file, as can happen in a new cluster.
    for _ in 0..10 {
        let before = counts()?;
        let mut api = create_and_publish(nodes).await?;
        if counts()?.iter().zip(before).all(|(now, before)| *now > before) {
            return Ok(api);
        }
        api.call_ok("STREAM.DELETE.S", &Value::Null).await?;
    }
    anyhow::bail!("the first message never goes to a blob on all nodes")
}

async fn create_and_publish(nodes: &[Server]) -> Result<jetstream::Api> {
    let mut api = jetstream::Api::open(&nodes[0]).await?;
    let create = format!("stream create S --subjects S.> --replicas {}", nodes.len());
    retry(WAIT_TIMEOUT, || run_ok(&nodes[0], &create))?;
    api.call_ok(
        "STREAM.UPDATE.S",
        &jetstream::stream_config("S", bulk::config(nodes.len(), -1)),
    )
    .await?;
    for sequence in 1..=2 {
        api.publish_stored("S.a", payload(sequence)).await?;
    }
    let last = bulk::store(&mut api, "S", 8, MESSAGE_BYTES).await?;
    for node in nodes {
        last.await_at(node.nats_address()?).await?;
    }
    Ok(api)
}

/// Returns the file and offset of each copy of the first message's payload in the blob files below `path`.
fn copies(path: &Path) -> Result<Vec<(PathBuf, u64)>> {
    let mut found = Vec::new();
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            found.extend(copies(&entry?.path())?);
        }
    } else if path.extension().is_some_and(|extension| extension == "blob") {
        let needle = &payload(1)[..16];
        let bytes = fs::read(path)?;
        let matches = (0..)
            .zip(bytes.windows(needle.len()))
            .filter(|(_, window)| *window == needle);
        found.extend(matches.map(|(offset, _)| (path.into(), offset)));
    }
    Ok(found)
}

/// Flips a bit of the first message, in its newest copy below `path`.
fn damage(path: &Path) -> Result<()> {
    let (blob, offset) = copies(path)?
        .into_iter()
        .max()
        .context("no blob has the message")?;
    let file = File::options().write(true).open(blob)?;
    file.write_all_at(&[payload(1)[0] ^ 1], offset)?;
    Ok(file.sync_data()?)
}

fn start_cluster() -> Result<Vec<Server>> {
    kafka::start_cluster_with(&binaries::broker()?, CONFIG)
}

fn alarms(server: &Server, user: &str) -> Result<Vec<String>> {
    let overview = Api::new(server)?.login(user).get("overview")?;
    let all = overview["alarms"].as_array().context("no alarms")?.iter();
    Ok(all
        .filter(|alarm| alarm["kind"] == "messages_unreadable")
        .map(|alarm| alarm["message"].to_string())
        .collect())
}

#[tokio::test]
async fn scrub_repairs_a_flipped_bit_and_reports_a_missing_node() -> Result<()> {
    let nodes = start_cluster()?;
    fill(&nodes).await?;
    damage(nodes[1].dir())?;
    let node = |count| json!({"integrity": {"damage_found": count, "damage_repaired": count, "damage_outstanding": 0}});
    // The second scrub finds nothing new.
    for _ in 0..2 {
        let report = run_json(&nodes[2], &command("sys", "scrub"))?;
        ensure!(
            json_contains(&report["nodes"], &json!([node(0), node(1), node(0)])),
            "{report}"
        );
    }
    ensure!(metric(&nodes[1], "damage_found_total")? == 1);
    ensure!(metric(&nodes[1], "damage_repaired_total")? == 1);
    let completed = metric(&nodes[1], "scrub_completed_timestamp_seconds")?;
    ensure!(completed > 0 && metric(&nodes[1], "scrub_due_timestamp_seconds")? > completed);
    let repaired = bulk::StoredMessage {
        stream: "S",
        sequence: 1,
        payload: payload(1),
    };
    repaired.await_at(nodes[1].nats_address()?).await?;

    nodes[0].signal(Signal::KILL)?;
    expect_error(&nodes[1], "sys", "scrub", "\"n0\" did not answer")
}

/// Damages every copy of a message, and accepts its loss while a consumer waits for it.
async fn lose_a_message(nodes: &[Server]) -> Result<()> {
    let mut api = fill(nodes).await?;
    for node in nodes {
        damage(node.dir())?;
    }
    let server = nodes.last().context("no nodes")?;
    let output = run(server, &command("sys", "scrub --json"))?;
    let report: Value = serde_json::from_slice(&output.stdout)?;
    let sequences = json!([{"first": "1", "last": "1"}]);
    let lost =
        json!({"unreadable": [{"account": "$G", "stream": "S", "sequences": sequences, "lost": true}]});
    ensure!(
        json_contains(&report["nodes"], &json!(vec![lost; nodes.len()])),
        "{report}"
    );
    ensure!(output.status.code() == Some(1));
    ensure!(metric(server, "unreadable_messages")? == 1);
    for user in ["app", "sys"] {
        let alarms = alarms(server, user)?;
        ensure!(
            alarms
                .iter()
                .any(|alarm| alarm.contains("stream S in account $G: 1.")),
            "{alarms:?}"
        );
    }
    ensure!(alarms(server, "tenant")?.is_empty());

    api.consumer("S", "c", json!({})).await?;
    let pull = api.pull("S", "c", json!({"batch": 1})).await?;
    api.publish_stored("S.a", "publishing continues").await?;
    expect_error(server, "sys", "accept-loss S", "needs --force")?;
    expect_error(server, "sys", "accept-loss S -f --account B", "no node reports")?;
    expect_error(server, "operator", "accept-loss S -f", "administrator role")?;
    ensure!(api.consumer_info("S", "c").await?["delivered"]["consumer_seq"] == 0);

    let accepted = run_json(server, &command("sys", "accept-loss S -f"))?;
    ensure!(accepted["deleted"] == sequences, "{accepted}");
    ensure!(api.next(&pull).await?.payload == payload(2));
    retry(WAIT_TIMEOUT, || run_ok(server, &command("sys", "scrub --status")))?;
    ensure!(alarms(server, "sys")?.is_empty());
    let entries =
        json!({"items": [{"user": "sys", "target": "$G/S", "outcome": "ok"}, {"outcome": "refused"}]});
    Api::new(server)?
        .login("sys")
        .await_matching("audit?q=loss.accept", &entries)
        .map(drop)
}

#[tokio::test]
async fn accepting_a_loss_lets_a_consumer_continue_in_a_cluster() -> Result<()> {
    let nodes = start_cluster()?;
    lose_a_message(&nodes)
        .await
        .with_context(|| String::from_iter(nodes.iter().map(Server::log)))
}

#[tokio::test]
async fn accepting_a_loss_lets_a_consumer_continue_on_a_standalone_broker() -> Result<()> {
    let nodes = [kafka::start(CONFIG)?];
    lose_a_message(&nodes).await.with_context(|| nodes[0].log())
}

#[test]
fn scrub_and_accept_loss_need_the_system_account_and_a_role() -> Result<()> {
    let server = kafka::start(CONFIG)?;
    for line in ["scrub", "scrub --status", "accept-loss S -f"] {
        expect_error(&server, "app", line, "system account")?;
    }
    expect_error(&server, "viewer", "scrub", "operator role")?;
    run_ok(&server, &command("viewer", "scrub --status"))?;
    run_ok(&server, &command("operator", "scrub"))?;
    let api = Api::new(&server)?;
    let outcomes = ["ok", "refused", "refused"].map(|outcome| json!({"outcome": outcome}));
    api.login("sys")
        .await_matching("audit?q=scrub.start", &json!({"items": outcomes}))?;
    for method in ["GET", "POST"] {
        api.login("sys").call(method, "scrub")?;
    }
    let request = json!({"account": "$G", "stream": "S"});
    for (user, status) in [("app", 403), ("operator", 403), ("sys", 409)] {
        ensure!(
            api.login(user)
                .refusal_status("POST", "scrub/accept-loss", &request)?
                == status,
            "{user}"
        );
    }
    Ok(())
}
