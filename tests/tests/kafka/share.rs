//! Share groups (KIP-932). The checks of `kafka_share.py` and of the stock clients also pass on Apache Kafka.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::binaries;
use mainstem_tests::clients::{Client, natscli};
use mainstem_tests::kafka::{address, run, start, start_balanced_cluster};
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use serde_json::{Value, json};

use crate::kafka::common::reload;

/// Runs checks of `kafka_share.py` on one node.
fn run_common_checks(checks: &str) -> Result<()> {
    let server = start("")?;
    let (broker, checks) = (
        address(&server)?.to_string(),
        checks.split(' ').collect::<Vec<_>>(),
    );
    Client::Python
        .run_checks("kafka_share", &[&[&*broker], &checks[..]].concat(), &checks)
        .with_context(|| server.log())
}

/// Runs checks of `kafka_share_mainstem.py`, and the commands that they print.
fn run_own_checks(mut nodes: Vec<Server>, checks: &str) -> Result<()> {
    let files = tempfile::tempdir()?;
    let mut client = Client::Python
        .program("kafka_share_mainstem")?
        .args(checks.split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .timed_spawn()?;
    let mut input = client.stdin.take().context("no input")?;
    writeln!(input, "{}", listeners(&nodes)?)?;
    for line in BufReader::new(client.stdout.take().context("no output")?).lines() {
        obey(&line?, &mut nodes, files.path())?;
        writeln!(input, "{}", listeners(&nodes)?)?;
    }
    let output = client.wait_with_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}\n{stderr}", logs(&nodes));
    Ok(())
}

fn logs(nodes: &[Server]) -> String {
    nodes.iter().map(Server::log).collect()
}

fn listeners(nodes: &[Server]) -> Result<Value> {
    let of = |node: &Server| {
        Ok(json!({"kafka": address(node)?, "nats": node.nats_address()?, "mqtt": node.address("mqtt")?}))
    };
    nodes.iter().map(of).collect()
}

fn obey(line: &str, nodes: &mut Vec<Server>, files: &Path) -> Result<()> {
    let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
    let url = format!("nats://{}", nodes[0].nats_address()?);
    match verb {
        "restart" => nodes.iter_mut().try_for_each(|node| node.restart(Signal::KILL))?,
        "kill" => {
            let node = &mut nodes[rest.parse::<usize>()?];
            node.signal(Signal::KILL)?;
            node.await_exit()?;
        }
        "replace" if nodes.len() == 1 => *nodes = vec![start("")?],
        "replace" => *nodes = start_balanced_cluster()?,
        "reload" => reload(&nodes[0], rest)?,
        "await-moves" => retry(WAIT_TIMEOUT, || {
            ensure!(logs(nodes).matches("stream move completed").count() >= rest.parse()?);
            Ok(())
        })?,
        "await-log" => drop(nodes[0].await_log(rest)?),
        "nats" => drop(run(natscli(&url)?.args(rest.split(' ')).current_dir(files), "")?),
        "mainstem" => {
            let mut command = Command::new(binaries::broker()?);
            command
                .args(rest.split(' '))
                .args(["--timeout=60s", "--server", &url]);
            run(command.current_dir(files), "")?;
        }
        _ => bail!("unknown command: {line}"),
    }
    Ok(())
}

#[test]
fn sessions_follow_kafka() -> Result<()> {
    run_common_checks("sessions session_partitions closed_session lost_connection waiting_fetch")
}

#[test]
fn acknowledgements_follow_kafka() -> Result<()> {
    run_common_checks(
        "malformed_acknowledgements acknowledgement_types records_not_held repeated_acknowledgement",
    )
}

#[test]
fn locks_follow_kafka() -> Result<()> {
    run_common_checks("lock_timeout renewal lock_limit delivery_limit poison_record")
}

#[test]
fn fetches_follow_kafka() -> Result<()> {
    run_common_checks(
        "acquire_modes one_byte_fetches start_offsets added_partition compressed_batches transactions deleted_records",
    )
}

#[test]
fn administration_follows_kafka() -> Result<()> {
    run_common_checks("membership silent_member group_kinds offsets recreated_topic group_settings")
}

#[test]
fn librdkafka_works() -> Result<()> {
    run_common_checks("librdkafka_implicit librdkafka_explicit")
}

#[test]
fn franz_go_works() -> Result<()> {
    let checks = ["implicit", "explicit", "record_limit", "confirmed"];
    for nodes in [vec![start("")?], start_balanced_cluster()?] {
        Client::Go
            .run_checks("share", &[address(&nodes[0])?.to_string()], &checks)
            .with_context(|| logs(&nodes))?;
    }
    Ok(())
}

#[test]
fn records_of_other_protocols_and_compacted_topics_are_shared() -> Result<()> {
    run_own_checks(vec![start("")?], "other_protocols compaction")
}

#[test]
fn jetstream_does_not_show_a_groups_consumers() -> Result<()> {
    run_own_checks(vec![start("")?], "hidden_consumers")
}

#[test]
fn slow_and_delayed_records_do_not_stall_others() -> Result<()> {
    run_own_checks(
        vec![start("")?],
        "slow_record release_wakes_a_fetch redelivery_delay",
    )
}

#[test]
fn locks_end_with_their_session_and_no_earlier() -> Result<()> {
    run_own_checks(vec![start("")?], "replaced_session repeated_partition")?;
    run_own_checks(vec![start("kafka: {idle_timeout: 5s}")?], "idle_connection")
}

#[test]
fn a_group_skips_no_record() -> Result<()> {
    run_own_checks(vec![start("")?], "late_consumer withheld_record")
}

#[test]
fn settings_and_resets_are_bounded() -> Result<()> {
    run_own_checks(vec![start("")?], "bounds")
}

#[test]
fn rejected_and_exhausted_records_become_dead_letters() -> Result<()> {
    run_own_checks(vec![start("")?], "dead_letters dead_letters_of_expired_locks")
}

#[test]
fn a_refused_dead_letter_waits() -> Result<()> {
    run_own_checks(vec![start("")?], "refused_dead_letters full_dead_letter_topic")
}

#[test]
fn the_letter_of_any_accepted_record_fits() -> Result<()> {
    run_own_checks(vec![start("")?], "large_dead_letters")
}

#[test]
fn a_group_cannot_read_its_dead_letter_topic() -> Result<()> {
    run_own_checks(vec![start("")?], "own_dead_letter_topic")
}

#[test]
fn a_dead_letter_without_its_copy_is_logged() -> Result<()> {
    run_own_checks(vec![start("")?], "unreadable_original")
}

#[test]
fn permissions_and_quotas_apply() -> Result<()> {
    let config = "auth: {users: [{name: root, password: root}]}";
    run_own_checks(vec![start(config)?], "permissions dead_letter_permissions quota")
}

#[test]
fn acknowledgements_survive_a_restart() -> Result<()> {
    run_own_checks(vec![start("")?], "restart")
}

#[test]
fn acknowledgements_survive_a_move_and_the_loss_of_the_leader() -> Result<()> {
    run_own_checks(start_balanced_cluster()?, "move failover")
}

#[test]
fn acknowledgements_survive_a_backup_and_restore() -> Result<()> {
    run_own_checks(start_balanced_cluster()?, "backup")
}

#[test]
fn a_shared_partition_restores_from_a_stream_backup() -> Result<()> {
    run_own_checks(vec![start("")?], "stream_backup")
}
