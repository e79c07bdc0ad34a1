//! Kafka's own tools, its share consumer and Kafka Streams: `make test-kafka-tools`.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use mainstem_tests::clients::Client;
use mainstem_tests::kafka::{
    address, addresses, bootstrap_servers, on_standalone_and_cluster, run, start, start_cluster,
};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Signal;

use crate::kafka::common::reload;

fn java_command() -> Result<Command> {
    let libraries = std::env::var("KAFKA_LIBRARIES").context("run `make test-kafka-tools`")?;
    let mut command = Command::new("java");
    command.args(["-XX:TieredStopAtLevel=1", "-cp", &format!("{libraries}/*")]);
    Ok(command)
}

fn tool_class(tool: &str) -> String {
    match tool {
        "ConfigCommand" => format!("kafka.admin.{tool}"),
        _ => format!("org.apache.kafka.tools.{tool}"),
    }
}

/// One step per line: a tool and its arguments, then `|` and a substring of its expected output. Every tool gets two lines on
/// stdin.
const TOOL_STEPS: &str = "\
TopicCommand --create --topic t --partitions 2 --config segment.bytes=10000000 | Created topic t
FeatureCommand describe | FinalizedVersionLevel: 4.3-IV0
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
ConfigCommand --alter --entity-type groups --entity-name workers --add-config share.auto.offset.reset=earliest | Completed
ConfigCommand --describe --entity-type groups --entity-name workers | share.auto.offset.reset=earliest
consumer.ConsoleShareConsumer --topic t --group workers --max-messages 100 | two
ConfigCommand --describe --entity-type groups | share.auto.offset.reset=earliest
GroupsCommand --list --share | workers
consumer.group.ShareGroupCommand --list --state | Empty
consumer.group.ShareGroupCommand --describe --group workers --state | Empty
consumer.group.ShareGroupCommand --describe --group workers | LAG
consumer.group.ShareGroupCommand --reset-offsets --to-earliest --execute --topic p --group workers | NEW-OFFSET
ShareConsumerPerformance --topic p --group workers --num-records 5000 --timeout 60000 | 5000,
consumer.group.ShareGroupCommand --delete-offsets --topic t --group workers | Successful
consumer.group.ShareGroupCommand --delete --group workers | was successful
MetadataQuorumCommand describe --status | CurrentVoters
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
            command.arg(tool_class(tool));
            command
                .args(["--bootstrap-server", &bootstrap_servers(&addresses(nodes)?)])
                .args(arguments.split(' '));
            let output = run(&mut command, "one\ntwo\n")?;
            ensure!(output.contains(expected.trim()), "{line}: {output}");
        }
        Ok(())
    })
}

/// Like [`TOOL_STEPS`], after the user who runs the tool. `|!` precedes text that the output must not have. Output includes errors.
const SECURITY_STEPS: &str = "\
root ConfigCommand --alter --entity-type users --entity-name ann --add-config SCRAM-SHA-512=[iterations=8192,password=ann] | Completed
root AclCommand --add --allow-principal User:ann --producer --idempotent --transactional-id app --topic app --resource-pattern-type prefixed |! Exception
root AclCommand --add --allow-principal User:ann --consumer --topic app.a --group readers |! Exception
root AclCommand --add --allow-principal User:ann --operation All --topic own |! Exception
root AclCommand --add --allow-principal User:ann --allow-host 10.0.0.1 --operation Read --topic b | specific hosts are not supported
root AclCommand --list --principal User:ann | resourceType=TRANSACTIONAL_ID, name=app, patternType=PREFIXED
root ConfigCommand --alter --entity-type users --entity-name ann --add-config producer_byte_rate=20000,consumer_byte_rate=30000 | Completed
root ConfigCommand --alter --entity-type users --entity-default --add-config consumer_byte_rate=9000000 | Completed
root ConfigCommand --alter --entity-type users --entity-name ann --add-config request_percentage=50 | is not supported
root ConfigCommand --alter --entity-type clients --entity-name c --add-config producer_byte_rate=1 | not for client IDs
root ConfigCommand --describe --entity-type users --entity-name ann | producer_byte_rate=20000.0
root ConfigCommand --describe --entity-type users | SCRAM-SHA-512=iterations=8192
ann ProducerPerformance --topic app.a --num-records 50 --record-size 1000 --throughput -1 --transactional-id app-1 | 50 records sent
ann consumer.ConsoleConsumer --topic app.a --from-beginning --max-messages 50 --group readers | a total of 50 messages
ann consumer.ConsoleConsumer --topic app.a --from-beginning --max-messages 1 --group other | a total of 0 messages
ann ConfigCommand --describe --entity-type users | ClusterAuthorizationException
ann TopicCommand --create --topic own | Created topic own
ann TopicCommand --delete --topic own |! Error
ann TopicCommand --delete --topic app.a | uthorization failed
root AclCommand --remove --force --topic app --resource-pattern-type prefixed |! Exception
ann ProducerPerformance --topic app.a --num-records 1 --record-size 1 --throughput -1 | TopicAuthorizationException
root ConfigCommand --alter --entity-type users --entity-name ann --delete-config SCRAM-SHA-512 | Completed
ann TopicCommand --list | invalid username or password";

#[test]
#[ignore = "needs Java: make test-kafka-tools"]
fn kafkas_tools_manage_users() -> Result<()> {
    let server = start("auth: {users: [{name: root, password: root, admin_role: administrator}]}")?;
    for step in SECURITY_STEPS.lines() {
        let (line, expected) = step.split_once(" |").context("a step")?;
        let words: Vec<_> = line.split(' ').collect();
        let user = words[0];
        let config = server.dir().join("client.properties");
        let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
        let properties = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n\
             sasl.jaas.config={module} required username=\"{user}\" password=\"{user}\";"
        );
        std::fs::write(&config, properties)?;
        let java = java_command()?;
        let mut command = Command::new("sh");
        command
            .args(["-c", "java \"$@\" 2>&1; true", "-"])
            .args(java.get_args());
        command.arg(tool_class(words[1])).args(&words[2..]);
        command.args([
            "--bootstrap-server",
            &address(&server)?.to_string(),
            "--command-config",
        ]);
        let output = run(command.arg(config), "one\n")?;
        let is_expected = match expected.strip_prefix('!') {
            Some(absent) => !output.contains(absent.trim()),
            None => output.contains(expected.trim()),
        };
        ensure!(is_expected, "{line}: {output}");
    }
    Ok(())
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
#[ignore = "needs Java: make test-kafka-tools"]
fn the_share_consumer_works() -> Result<()> {
    on_standalone_and_cluster(|nodes| {
        let brokers = bootstrap_servers(&addresses(nodes)?);
        run(java_command()?.args(["clients/java/Share.java", &brokers]), "").map(drop)
    })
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
