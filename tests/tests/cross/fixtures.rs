//! Tests of fixtures and of the commands `pub`, `sub` and `topic`.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::{Amqp, Client, Message, Nats, Property, Protocol, retry};
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use mainstem_tests::{binaries, watch};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cross::brokers::{ADMIN, Brokers, user};

/// A user that is restricted to the subjects and topics under `open`.
const GUEST: &str = "guest";

struct FixtureSetup {
    brokers: Brokers,
    directory: TempDir,
}

impl FixtureSetup {
    fn start(nodes: usize, owner: Option<&str>, fixture: &str) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut guest = user(GUEST);
        std::fs::write(directory.path().join("a.yaml"), fixture)?;
        guest["permissions"] = json!({"publish": {"allow": ["open.>", "$JS.API.TOPIC.>"]}, "subscribe": {"allow": ["open.>", "_INBOX.>"]}});
        let config = json!({"auth": {"users": [user(ADMIN), guest]}, "fixtures": {"user": owner}, "kafka": {"fixtures_dir": directory.path()}});
        Ok(Self {
            brokers: Brokers::start(nodes, &config)?,
            directory,
        })
    }

    fn write_fixture(&self, fixture: &str) -> Result<()> {
        Ok(std::fs::write(self.directory.path().join("a.yaml"), fixture)?)
    }

    fn run_command(&self, node: usize, user: &str, command: &str) -> Result<String> {
        run_mainstem(&format!(
            "{command} --server nats://{user}:{user}@{}",
            self.brokers.endpoint(node, user).address(Protocol::Nats)
        ))
    }

    /// Waits until the payloads in a topic or stream are exactly the `expected` numbers.
    fn await_numbers(&self, node: usize, topic: &str, expected: impl IntoIterator<Item = u64>) -> Result<()> {
        let expected = Vec::from_iter(expected);
        retry(WAIT_TIMEOUT, || {
            let lines = self.run_command(node, ADMIN, &format!("topic consume {topic} --no-follow"))?;
            let found: Vec<u64> = lines
                .lines()
                .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
                .collect();
            ensure!(
                found == expected,
                "{topic} has {found:?}\n{}",
                self.brokers.server(node).log()
            );
            Ok(())
        })
    }

    fn await_metric(&self, sample: &str) -> Result<()> {
        retry(WAIT_TIMEOUT, || {
            watch::get_text(self.brokers.server(0), "/metrics")?
                .lines()
                .any(|line| line.ends_with(sample))
                .then_some(())
                .with_context(|| format!("no {sample}"))
        })
    }
}

fn run_mainstem(command: &str) -> Result<String> {
    let output = Command::new(binaries::broker()?.canonicalize()?)
        .args(command.split(' '))
        .timed_output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn every_protocol_sends_keys_headers_and_properties() -> Result<()> {
    let entries = ["nats: in.a", "mqtt: in/b, retain: true", "amqp: shop", "stomp: /exchange/shop/k1", "kafka: orders"]
        .map(|to| format!("  - {{ {to}, key: 'k{{{{ seq }}}}', headers: {{ h: é }}, properties: {{ correlation_id: c }}, body: {{ n: '{{{{ seq }}}}' }} }}\n"));
    let declarations = "topics: [{ name: orders, partitions: 2, config: { mainstem.to: in.c } }]
queues: [{ name: all }]
exchanges: [{ name: shop, type: direct }]
bindings: [{ exchange: shop, queue: all, key: k1 }, { exchange: amq.topic, queue: all, key: in.* }]";
    let setup = FixtureSetup::start(
        1,
        None,
        &format!("{declarations}\nmessages:\n{}", entries.concat()),
    )?;
    let endpoint = setup.brokers.endpoint(0, ADMIN);
    let mut amqp = Amqp::connect(&endpoint)?;
    let mut mqtt = endpoint.connect(Protocol::Mqtt)?;
    amqp.consume("all")?;
    for _ in entries {
        let message = amqp.receive()?;
        assert_eq!(
            (&*message.body, message.get(Property::CorrelationId).as_deref()),
            (r#"{"n":1}"#, Some("c"))
        );
        assert!(message.headers.contains(&("h".into(), "é".into())), "{message:?}");
        assert_eq!(message.get(Property::Key).unwrap_or(message.subject), "k1");
    }
    mqtt.subscribe("in.b")?;
    assert_eq!(mqtt.receive()?.body, r#"{"n":1}"#);
    for verb in ["produced", "consumed"] {
        setup.await_metric(&format!(
            r#"exchange_{verb}_total{{account="$G",exchange="shop"}} 2"#
        ))?;
        setup.await_metric(&format!(r#"topic_{verb}_total{{account="$G",topic="orders"}} 1"#))?;
    }
    Ok(())
}

#[test]
fn bodies_are_encoded_through_the_registry() -> Result<()> {
    let setup = FixtureSetup::start(
        1,
        None,
        r#"
schemas:
  - { subject: avro, schema: { type: record, name: A, fields: [{ name: n, type: int }] } }
  - { subject: proto, type: protobuf, schema: 'syntax = "proto3"; message A { int32 n = 1; }' }
messages:
  - { kafka: t, schema: avro, body: { n: "{{ seq + 2 }}" } }
  - { kafka: t, schema: proto, body: { n: "{{ seq + 2 }}" } }"#,
    )?;
    setup.brokers.server(0).await_log("fixture has sent all")?;
    let records = setup.run_command(0, ADMIN, "topic consume t --no-follow --json")?;
    let payloads = records
        .lines()
        .map(|line| Ok(line.parse::<Value>()?["payload"].take()))
        .collect::<Result<Vec<_>>>()?;
    assert_eq!(payloads, ["\0\0\0\0\x01\x06", "\0\0\0\0\x02\0\x08\x03"]);
    Ok(())
}

#[test]
fn requests_of_every_protocol_get_canned_replies() -> Result<()> {
    let setup = FixtureSetup::start(1, None, "replies:
  - { mqtt: ask/+, when: request.body.n > 1, body: '{{ request.tokens[1] }} {{ request.body.n }}', delay: 10ms }
  - { mqtt: ask/+, body: other }
  - { amqp: rpc, body: '{{ request.body | upper }}' }")?;
    for protocol in Protocol::SUBJECT_BASED {
        let mut client = setup.brokers.endpoint(0, ADMIN).connect(protocol)?;
        let inbox = client.inbox()?;
        let request = |body| {
            Message::new(body)
                .with(Property::ReplyTo, &inbox)
                .with(Property::CorrelationId, "7")
        };
        client.publish("ask.me", &request("fails the template"))?;
        for (body, expected) in [(r#"{"n": 2}"#, "me 2"), (r#"{"n": 1}"#, "other")] {
            client.publish("ask.me", &request(body))?;
            let reply = client.receive()?;
            assert_eq!(
                (&*reply.body, reply.get(Property::CorrelationId).as_deref()),
                (expected, Some("7")),
                "{protocol}"
            );
        }
        if protocol == Protocol::Amqp || protocol == Protocol::Stomp {
            client.send(
                if protocol == Protocol::Amqp {
                    "rpc"
                } else {
                    "/queue/rpc"
                },
                &request("queued"),
            )?;
            let reply = client.receive()?;
            assert_eq!(
                (&*reply.body, reply.get(Property::CorrelationId).as_deref()),
                ("QUEUED", Some("7")),
                "{protocol}"
            );
        }
    }
    Ok(())
}

#[test]
fn files_are_reloaded_and_a_restart_repeats_nothing() -> Result<()> {
    let version = |n: u64| {
        format!(
            "topics: [{{ name: t }}]\nmessages: [{{ kafka: t, body: {n} }}]\nreplies: [{{ nats: version, body: {n} }}]"
        )
    };
    let mut setup = FixtureSetup::start(1, None, &version(1))?;
    setup.await_numbers(0, "t", [1])?;
    setup.write_fixture("mesages: []")?;
    setup
        .brokers
        .server(0)
        .await_log("a.yaml:1:1: mesages: unknown key")?;
    let doubling = "{% set a = [a, a] %}".repeat(40);
    setup.write_fixture(
        &[
            "messages: [{ nats: a, body: '{% set a = 1 %}",
            doubling.as_str(),
            "{{ a | string }}' }]",
        ]
        .concat(),
    )?;
    setup
        .brokers
        .server(0)
        .await_log("messages[0].body: the template was stopped")?;
    assert_eq!(setup.run_command(0, ADMIN, "pub --request version ?")?, "1\n");
    setup.write_fixture(&version(2))?;
    setup.await_numbers(0, "t", [1, 2])?;
    setup.brokers.crash()?;
    retry(WAIT_TIMEOUT, || {
        setup.run_command(0, ADMIN, "pub --request version ?")
    })?;
    setup.write_fixture(&version(3))?;
    setup.await_numbers(0, "t", [1, 2, 3])?;
    std::fs::remove_file(setup.directory.path().join("a.yaml"))?;
    retry(WAIT_TIMEOUT, || {
        setup
            .run_command(0, ADMIN, "pub --request version ?")
            .err()
            .context("it still replies")
    })
    .map(drop)
}

#[test]
fn requests_are_answered_while_a_file_is_saved_and_reloaded() -> Result<()> {
    let version = |n: u64| format!("topics: [{{ name: t{n} }}]\nreplies: [{{ nats: version, body: {n} }}]");
    let setup = FixtureSetup::start(1, None, &version(1))?;
    let address = setup
        .brokers
        .endpoint(0, ADMIN)
        .address(Protocol::Nats)
        .to_string();
    let requests = async {
        let options = async_nats::ConnectOptions::with_user_and_password(ADMIN.into(), ADMIN.into());
        let client = options.connect(address).await?;
        // An editor truncates the file, and writes it some time later.
        setup.write_fixture("")?;
        let mut saving = std::pin::pin!(tokio::time::sleep(std::time::Duration::from_millis(600)));
        loop {
            tokio::select! {
                () = &mut saving => break,
                reply = client.request("version", "".into()) => ensure!(reply?.payload == "1"),
            }
        }
        setup.write_fixture(&version(2))?;
        while client.request("version", "".into()).await?.payload != "2" {}
        Ok(())
    };
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, requests).await? })
}

#[test]
fn a_cluster_runs_a_file_once_and_fails_over() -> Result<()> {
    const MESSAGES: u64 = 30;
    let setup = FixtureSetup::start(3, None, "")?;
    let others = [
        "nats: nats",
        "mqtt: mqtt",
        "amqp: amq.topic, key: amqp",
        "stomp: /topic/stomp",
    ]
    .map(|to| format!("  - {{ {to}, after: order, body: '{{{{ order.body }}}}' }}\n"));
    let streams =
        Protocol::SUBJECT_BASED.map(|protocol| json!({"name": protocol.name(), "subjects": protocol.name()}));
    let mut watcher = Nats::connect(&setup.brokers.endpoint(0, ADMIN))?;
    watcher.subscribe("mqtt")?;
    setup.write_fixture(&format!("streams: {}\nreplies: [{{ nats: ping }}]\nmessages:\n  - {{ name: order, kafka: kafka, rate: 12, count: {MESSAGES}, body: '{{{{ seq }}}}' }}\n{}", json!(streams), others.concat()))?;
    watcher.receive()?;
    let has_run = |node: &usize| {
        setup
            .brokers
            .server(*node)
            .log()
            .contains("fixture runs on this node")
    };
    let first = retry(WAIT_TIMEOUT, || (0..3).find(has_run).context("no node runs it"))?;
    setup.brokers.server(first).signal(Signal::KILL)?;

    let second = retry(WAIT_TIMEOUT, || {
        (0..3)
            .filter(has_run)
            .find(|node| *node != first)
            .context("no node took over")
    })?;
    setup.brokers.server(second).await_log("fixture has sent all")?;
    setup.run_command(second, ADMIN, "pub --request ping ?")?;
    Protocol::ALL
        .iter()
        .try_for_each(|protocol| setup.await_numbers(second, protocol.name(), 1..=MESSAGES))
}

#[test]
fn fixtures_and_commands_have_only_their_users_permissions() -> Result<()> {
    let setup = FixtureSetup::start(1, Some(GUEST), "streams: [{ name: S, subjects: secret }]
queues: [{ name: secret }]
messages: [{ nats: secret }, { mqtt: secret }, { amqp: amq.topic, key: secret }, { stomp: /topic/secret }, { kafka: secret }, { kafka: open.t, body: 1 }]")?;
    setup.await_numbers(0, "open.t", [1])?;
    setup.await_metric(r#"{file="a.yaml",result="failed"} 5"#)?;
    assert!(
        !setup
            .run_command(0, ADMIN, "stream ls --json")?
            .contains("secret")
    );

    setup.run_command(0, ADMIN, "topic produce secret 1")?;
    for command in [
        "pub secret x",
        "sub secret",
        "topic consume secret",
        "topic produce secret x",
        "topic rm open.t -f",
        "topic create open.spy --config mainstem.from=secret",
    ] {
        let error = setup
            .run_command(0, GUEST, command)
            .err()
            .context(command)?
            .to_string();
        assert!(error.to_lowercase().contains("permission"), "{command}: {error}");
    }
    setup.run_command(0, ADMIN, "topic edit open.t --config mainstem.from=open.in")?;
    setup.run_command(0, GUEST, "pub open.in 2")?;
    setup.await_numbers(0, "open.t", [1, 2])?;
    setup.run_command(0, ADMIN, "topic rm open.t -f")?;
    assert_eq!(setup.run_command(0, GUEST, "topic ls --json")?, "[]\n");
    Ok(())
}

#[test]
fn a_frontends_directory_may_appear_later() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let later = directory.path().join("fixtures/kafka");
    let check = |option: &str| run_mainstem(&format!("serve --check-config {option}={}", later.display()));
    check("--set kafka.fixtures_dir")?;
    assert!(check("--fixtures").is_err());

    let config = json!({"auth": {"users": [user(ADMIN)]}, "kafka": {"fixtures_dir": later}});
    let setup = FixtureSetup {
        brokers: Brokers::start(1, &config)?,
        directory,
    };
    setup
        .brokers
        .server(0)
        .await_log("fixtures/kafka does not exist")?;
    std::fs::create_dir_all(&later)?;
    std::fs::write(
        later.join("a.yaml"),
        "topics: [{ name: t, messages: [{ value: 7, auto_produce: { enabled: true, rate_per_second: 9, total_count: 2 } }] }]",
    )?;
    setup.await_numbers(0, "t", [7, 7])
}

#[test]
fn mockforge_keys_are_aliases() -> Result<()> {
    let print = |[a, b, c, d]: [&str; 4]| {
        run_mainstem(&format!(
            "serve --print-config --set kafka.{a}=false --set kafka.{b}=7 --set mqtt.{c}=8 --set amqp.{d}=9"
        ))
    };
    assert_eq!(
        print([
            "auto_create_topics",
            "default_partitions",
            "keep_alive_secs",
            "heartbeat_interval"
        ])?,
        print(["auto_create", "partitions", "max_keep_alive", "heartbeat"])?
    );
    assert_eq!(
        run_mainstem("serve --print-config --set mqtt.max_packet_size=2048")?,
        run_mainstem("serve --print-config --set mqtt.max_packet=2KiB")?
    );
    Ok(())
}
