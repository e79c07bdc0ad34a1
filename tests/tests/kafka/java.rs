//! Kafka's own tools, and Kafka Streams: `make test-kafka-tools`.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use mainstem_tests::clients::Client;
use mainstem_tests::kafka::{addresses, bootstrap_servers, on_standalone_and_cluster, run, start_cluster};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Signal;

use crate::kafka::common::reload;

fn java_command() -> Result<Command> {
    let libraries = std::env::var("KAFKA_LIBRARIES").context("run `make test-kafka-tools`")?;
    let mut command = Command::new("java");
    command.args(["-XX:TieredStopAtLevel=1", "-cp", &format!("{libraries}/*")]);
    Ok(command)
}

/// One step per line: a tool and its arguments, then `|` and a substring of its expected output. Every tool gets two lines on
/// stdin.
const TOOL_STEPS: &str = "\
TopicCommand --create --topic t --partitions 2 --config segment.bytes=10000000 | Created topic t
TopicCommand --describe --topic t | PartitionCount: 2
ConsoleProducer --topic t |
consumer.ConsoleConsumer --topic t --from-beginning --max-messages 2 --group classic | two
VerifiableProducer --topic t --max-messages 98 | \"acked\":98
VerifiableConsumer --topic t --max-messages 100 --group-id new --group-protocol consumer | \"success\":true
consumer.group.ConsumerGroupCommand --list | classic
consumer.group.ConsumerGroupCommand --reset-offsets --to-earliest --execute --topic t --group new | NEW-OFFSET
consumer.group.ConsumerGroupCommand --describe --group new | LAG
ProducerPerformance --topic p --num-records 5000 --record-size 100 --throughput -1 --transactional-id perf --transaction-duration-ms 50 | 5000 records sent
ConsumerPerformance --topic p --num-records 5000 --timeout 60000 | 5000,
TransactionsCommand list | CompleteCommit
TransactionsCommand describe --transactional-id perf | CompleteCommit
TransactionsCommand describe-producers --topic p --partition 0 | None
GetOffsetShell --topic t --time -2 | t:1:0
LogDirsCommand --describe --topic-list t | \"partition\":\"t-1\"
TopicCommand --delete --topic t | ";

#[test]
#[ignore = "needs Java: make test-kafka-tools"]
fn kafkas_tools_work() -> Result<()> {
    on_standalone_and_cluster(|nodes| {
        for step in TOOL_STEPS.lines() {
            let (line, expected) = step.split_once(" |").context("a step")?;
            let (tool, arguments) = line.split_once(' ').context("a tool")?;
            let mut command = java_command()?;
            command.arg(format!("org.apache.kafka.tools.{tool}"));
            command
                .args(["--bootstrap-server", &bootstrap_servers(&addresses(nodes)?)])
                .args(arguments.split(' '));
            let output = run(&mut command, "one\ntwo\n")?;
            ensure!(output.contains(expected.trim()), "{line}: {output}");
        }
        Ok(())
    })
}

#[test]
#[ignore = "needs Java: make test-kafka-tools"]
fn kafka_streams_counts_exactly_while_each_node_is_killed() -> Result<()> {
    let mut nodes = start_cluster()?;
    let state = tempfile::tempdir()?;
    let mut command = java_command()?;
    command
        .arg("clients/java/Counts.java")
        .arg(bootstrap_servers(&addresses(&nodes)?))
        .arg(state.path());
    let mut client = command.stdout(Stdio::piped()).timed_spawn()?;
    let mut output = BufReader::new(client.stdout.take().context("it has an output")?).lines();
    for node in &mut nodes {
        assert_eq!(output.next().transpose()?.as_deref(), Some("a quarter"));
        node.restart(Signal::KILL)?;
    }
    ensure!(client.wait()?.success(), "the counts are not right");
    Ok(())
}

#[test]
#[ignore = "needs Java: make test-kafka-migration"]
fn mirror_maker_migrates_records_settings_and_offsets() -> Result<()> {
    let nodes = start_cluster()?;
    nodes
        .iter()
        .try_for_each(|node| reload(node, "kafka: {auto_create: false}"))?;
    let mut python = Command::new(Client::Python.program("client")?.get_program());
    python.args([
        "-B",
        "differential/migrate_kafka.py",
        &bootstrap_servers(&addresses(&nodes)?),
    ]);
    run(&mut python, "").with_context(|| nodes[0].log()).map(drop)
}
