//! `mainstem migrate nats`. The origin is the nats-server that `MIGRATE_FROM` names, or else this broker.

use std::process::{Command, Output};

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::{self, Api, numbers};
use mainstem_tests::server::{Launch, Server};
use serde_json::{Value, json};

use crate::sources::{configure, get, until};
use crate::support::{self, Disruption};

fn origin() -> Result<Server> {
    let program = std::env::var_os("MIGRATE_FROM").map_or_else(binaries::broker, |path| Ok(path.into()))?;
    Launch::jetstream(&program, "")?.start()
}

fn migrate(from: &Server, to: &Server, options: &[&str]) -> Result<Output> {
    let (from, to) = (from.nats_address()?.to_string(), to.nats_address()?.to_string());
    Ok(Command::new(binaries::broker()?)
        .args(["migrate", "nats", &from, "--server", &to])
        .args(options)
        .output()?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_resumes_and_keeps_sequences_times_and_positions() -> Result<()> {
    let origin = origin()?;
    let old = &mut Api::open(&origin).await?;
    for name in ["limits", "workqueue", "interest"] {
        old.stream(name, json!({"retention": name, "first_seq": 101}))
            .await?;
        old.consumer(name, "c", json!({"durable_name": "c", "ack_policy": "explicit"}))
            .await?;
        old.fill(&format!("{name}.a"), 6).await?;
        old.consume(name, "c", 2).await?;
    }
    configure(old, "CREATE", "copy", json!({"sources": [{"name": "limits"}]})).await?;
    until(old, "copy", "/state/messages", 6).await?;
    Cluster::run(3, async |cluster| {
        support::create(cluster, "ready", json!({})).await?;
        let output = migrate(&origin, cluster.node(0), &["--replicas=3", "--keep-open"])?;
        ensure!(output.status.success(), "{output:?}");
        let new = &mut Disruption::Crash.apply(cluster, "limits").await?;

        for name in ["limits", "workqueue", "interest"] {
            old.consume(name, "c", 1).await?;
            old.put(&format!("{name}.b"), &[("A", "b")], "7").await?;
        }
        old.stored("limits.a", "deleted").await?;
        until(old, "copy", "/state/messages", 8).await?;
        until(old, "workqueue", "/state/messages", 4).await?;
        until(old, "interest", "/state/messages", 4).await?;
        for seq in [102, 108] {
            old.done("STREAM.MSG.DELETE.limits", &json!({"seq": seq})).await?;
        }
        for node in [1, 2] {
            let output = migrate(&origin, cluster.node(node), &["--replicas=3"])?;
            ensure!(output.status.success(), "{output:?}");
        }
        for name in ["limits", "workqueue", "interest"] {
            let state = old.state(name).await?;
            let copy = support::request(new, &format!("STREAM.INFO.{name}"), &Value::Null).await?;
            for field in [
                "messages",
                "bytes",
                "first_seq",
                "first_ts",
                "last_seq",
                "consumer_count",
            ] {
                assert_eq!(copy["state"][field], state[field], "{name} {field}");
            }
            for seq in 104..=107 {
                assert_eq!(get(new, name, seq).await?, get(old, name, seq).await?);
            }
            assert_eq!(new.consume(name, "c", 4).await?, numbers(4..=7));
        }
        support::retry("the publish", async || {
            ensure!(new.put("limits.a", &[("Nats-Msg-Id", "new")], "new").await?["seq"] == 109);
            Ok(())
        })
        .await?;
        assert_eq!(
            get(new, "copy", 9).await?["data"],
            get(new, "limits", 109).await?["data"]
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn only_an_incomplete_copy_takes_imports_and_only_valid_ones() -> Result<()> {
    let (origin, target) = (origin()?, jetstream::start("")?);
    let (old, new) = (&mut Api::open(&origin).await?, &mut Api::open(&target).await?);
    for name in ["a", "b"] {
        old.stream(name, json!({})).await?;
        old.fill(&format!("{name}.x"), 2).await?;
    }
    new.stream("a", json!({})).await?;
    let output = migrate(&origin, &target, &["--keep-open"])?;
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("a different stream"),
        "{output:?}"
    );
    new.refused(10052, "STREAM.IMPORT.a", &json!({})).await?;
    assert_eq!(
        new.put("b.x", &[], "early").await?["error"]["description"],
        "stream is being migrated"
    );
    for (previous, seq, year, subject, code) in [
        (5, 6_u64, 2020, "b.x", 10071),
        (2, 2, 2020, "b.x", 10003),
        (2, 3, 2200, "b.x", 10003),
        (2, 3, 2020, "b x", 10003),
        (2, 3, 2020, "b", 10003),
        (2, 1 << 60, 2020, "b.x", 10052),
    ] {
        let item = json!({"seq": seq, "time": format!("{year}-01-01T00:00:00Z"), "sizes": [3, 0, 0]});
        let response = new
            .put(
                "$JS.API.STREAM.IMPORT.b",
                &[],
                format!("{}\n{item}\n{subject}", json!({"previous": previous})),
            )
            .await?;
        assert_eq!(response["error"]["err_code"], code, "{item}");
    }
    let ahead = json!({"config": {"durable_name": "c"}, "created": "2020-01-01T00:00:00Z", "stream_seq": 3, "consumer_seq": 3});
    new.refused(10052, "STREAM.IMPORT.b", &json!({"consumer": ahead}))
        .await?;
    assert_eq!(new.state("a").await?["last_seq"], 0);
    assert_eq!(new.state("b").await?["last_seq"], 2);
    Ok(())
}
