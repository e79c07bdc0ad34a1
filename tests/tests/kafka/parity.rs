//! Behavior that applications expect from Apache Kafka, mostly checked by `clients/python/kafka_parity.py`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use mainstem_tests::clients::Client;
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::{self, address, addresses, bootstrap_servers, kcat, run, start, start_cluster};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Server, Signal};
use serde_json::json;

/// Runs `checks` of the Python program, which prints `restart` to restart all nodes, and `kill N` or `start N` for one.
fn run_python_checks(nodes: &mut [Server], checks: &str) -> Result<()> {
    let mut command = Client::Python.program("kafka_parity")?;
    command
        .arg(bootstrap_servers(&addresses(nodes)?))
        .args(checks.split(' '));
    let mut client = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .timed_spawn()?;
    let (mut input, output) = client
        .stdin
        .take()
        .zip(client.stdout.take())
        .context("no pipes")?;
    for line in BufReader::new(output).lines() {
        let line = line?;
        match line.split_once(' ') {
            Some(("kill", number)) => {
                let node = &mut nodes[number.parse::<usize>()?];
                node.signal(Signal::KILL)?;
                node.await_exit()?;
            }
            Some(("start", number)) => {
                let node = &mut nodes[number.parse::<usize>()?];
                node.start_again()?;
                node.await_ready()?;
            }
            _ => {
                assert_eq!(line, "restart");
                nodes.iter_mut().try_for_each(|node| node.restart(Signal::KILL))?;
            }
        }
        writeln!(input, "{}", bootstrap_servers(&addresses(nodes)?))?;
    }
    let output = client.wait_with_output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

#[test]
fn topic_settings_follow_kafka() -> Result<()> {
    run_python_checks(&mut [start("")?], "settings large_batches dry_runs compression")
}

#[test]
fn produce_and_fetch_follow_kafka() -> Result<()> {
    run_python_checks(
        &mut [start("")?],
        "malformed_batches timestamps acks_and_full_fetches recreated_topic",
    )
}

#[test]
fn static_members_and_leader_epochs_survive_a_restart() -> Result<()> {
    run_python_checks(&mut [start("")?], "static_members leader_epochs")
}

#[test]
fn records_and_offsets_expire_by_the_broker_defaults() -> Result<()> {
    let config = "kafka: {retention: 1h, retention_bytes: 2500B, offsets_retention: 1s}";
    run_python_checks(&mut [start(config)?], "retention")
}

#[test]
fn members_keep_their_partitions_under_a_new_coordinator() -> Result<()> {
    run_python_checks(&mut start_cluster()?, "failover")
}

#[test]
fn librdkafka_commits_offsets_in_a_transaction_while_the_former_coordinator_is_down() -> Result<()> {
    run_python_checks(&mut start_cluster()?, "lost_coordinator")
}

#[test]
fn librdkafka_can_retry_offset_fetch_on_any_node_until_there_is_a_quorum() -> Result<()> {
    run_python_checks(&mut start_cluster()?, "lost_quorum")
}

#[test]
fn a_new_transactional_id_evicts_the_oldest_finished_one() -> Result<()> {
    run_python_checks(&mut [start("kafka: {max_transactional_ids: 3}")?], "eviction")
}

#[test]
fn the_offset_that_was_sent_last_applies() -> Result<()> {
    run_python_checks(&mut [start("")?], "commit_order")
}

#[test]
fn kafkas_internal_topics_are_not_created() -> Result<()> {
    run_python_checks(&mut [start("")?], "internal_topics")
}

#[tokio::test]
async fn deleted_last_messages_yield_neither_junk_nor_repeats() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("stream", json!({"subjects": ["s"]})).await?;
    for value in ["a", "b", "c", "d"] {
        api.publish_stored("s", value).await?;
        kcat(&server, &["-t", "topic", "-P"], value)?;
    }
    for topic in ["stream", "topic"] {
        api.call_ok(&format!("STREAM.MSG.DELETE.{topic}"), &json!({"seq": 4}))
            .await?;
        assert_eq!(kcat(&server, &["-t", topic, "-C", "-e", "-q"], "")?, "a\nb\nc\n");
        let mut reader = Client::Go.program("kafka-go")?;
        assert_eq!(
            run(reader.args([&address(&server)?.to_string(), topic]), "")?,
            "0 a\n1 b\n2 c\n4 end\n"
        );
    }
    Ok(())
}

#[test]
fn a_read_only_store_serves_the_records_before_the_damage() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mut server = kafka::launch("")?.arg("--data-dir").arg(data.path()).start()?;
    for value in ["a", "b", "to be damaged", "c"] {
        kcat(&server, &["-t", "t", "-P"], value)?;
    }
    server.signal(Signal::TERM)?;
    server.await_exit()?;
    for file in std::fs::read_dir(data.path().join("log"))? {
        let path = file?.path();
        let mut bytes = std::fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(13).position(|text| text == b"to be damaged") {
            bytes[at] ^= 1;
            std::fs::write(path, bytes)?;
        }
    }
    server.start_again()?;
    server.await_ready()?;
    server.await_log("read-only")?;
    let mut client = kafka::Client::open(&server)?;
    assert!(client.fetch("t", 0, 1 << 20)? > client.fetch("t", 2, 1 << 20)?);
    assert_eq!(kcat(&server, &["-t", "t", "-C", "-q", "-c", "2"], "")?, "a\nb\n");
    Ok(())
}
