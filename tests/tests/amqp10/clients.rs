//! The same scenarios with six stock clients: on one node, on three, and while a queue's leader is killed.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use mainstem_tests::clients::{self, Client, verify_report};
use mainstem_tests::kafka::{start, start_balanced_cluster};
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::Nats;
use mainstem_tests::server::{Server, Signal};
use serde_json::json;

use super::connect;
use crate::management::support::endpoint;

const COMMON_CHECKS: [&str; 5] = ["queues", "outcomes", "large_message", "refusals", "replies"];
const RABBITMQ_CHECKS: [&str; 2] = ["management", "streams"];
const JMS_CHECKS: [&str; 7] = [
    "topics",
    "durable_subscriptions",
    "shared_subscriptions",
    "selectors",
    "transactions",
    "delivery_delay",
    "priorities",
];

fn url(server: &Server) -> Result<String> {
    Ok(format!("amqp://guest:guest@{}", server.address("amqp")?))
}

fn check(program: impl Fn() -> Result<Command>, own_checks: &[&str]) -> Result<()> {
    let checks = [&COMMON_CHECKS, own_checks].concat();
    let nodes = start_balanced_cluster()?;
    for server in [&start("")?, &nodes[0]] {
        let output = program()?.args([&url(server)?, "all"]).timed_output()?;
        verify_report(&output, &checks).with_context(|| format!("the broker wrote:\n{}", server.log()))?;
    }
    check_failover(program()?, &nodes)
}

fn check_failover(mut program: Command, nodes: &[Server]) -> Result<()> {
    connect(&nodes[0])?.declare_queue("failover", &[])?;
    let info = Nats::connect(&endpoint(&nodes[0], "")?)?.call("STREAM.INFO.$QUEUE_failover", &json!({}))?;
    let is_leader = |node: &Server| {
        let own = mainstem_tests::watch::get_json(node, "/varz");
        own.is_ok_and(|own| own["server_name"] == info["cluster"]["leader"])
    };
    let leader = nodes.iter().position(is_leader).context("no leader")?;
    let survivor = &nodes[(leader + 1) % nodes.len()];
    program.args([&url(survivor)?, "failover"]);
    let mut child = program
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .timed_spawn()?;
    let mut stdout = BufReader::new(child.stdout.take().context("no output")?);
    let mut line = String::new();
    stdout.read_line(&mut line)?;
    ensure!(line == "half\n", "{line}");
    nodes[leader].signal(Signal::KILL)?;
    child.stdin.take().context("no input")?.write_all(b"\n")?;
    let mut report = Vec::new();
    stdout.read_to_end(&mut report)?;
    let output = Output {
        status: child.wait()?,
        stdout: report,
        stderr: Vec::new(),
    };
    verify_report(&output, &["failover"]).with_context(|| format!("the broker wrote:\n{}", survivor.log()))
}

#[test]
fn proton_works() -> Result<()> {
    check(|| Client::Python.program("amqp10_proton"), &[])
}

#[test]
fn rhea_works() -> Result<()> {
    check(|| Client::Node.program("amqp10"), &[])
}

#[test]
fn go_amqp_works() -> Result<()> {
    check(|| Client::Go.program("amqp10"), &[])
}

#[test]
fn rabbitmq_python_client_works() -> Result<()> {
    check(|| Client::Python.program("amqp10_rabbitmq"), &RABBITMQ_CHECKS)
}

#[test]
#[ignore = "needs Java: make test-amqp10"]
fn rabbitmq_java_client_works() -> Result<()> {
    check(|| clients::java("RabbitAmqp10.java"), &RABBITMQ_CHECKS)
}

#[test]
#[ignore = "needs Java: make test-amqp10"]
fn qpid_jms_works() -> Result<()> {
    check(|| clients::java("Jms.java"), &JMS_CHECKS)
}

/// Runs the manual's example in `language`, and returns what it prints.
fn run_example(language: &str, program: impl FnOnce(&Path) -> Result<Command>) -> Result<String> {
    let server = start("")?;
    let page = include_str!("../../../docs/develop/amqp/amqp-1.0.md");
    let code = page.split("```").find_map(|block| block.strip_prefix(language));
    let address = server.address("amqp")?.to_string();
    let directory = tempfile::tempdir()?;
    let source = directory.path().join("example").with_extension(language);
    fs::write(
        &source,
        code.context("no example")?.replace("127.0.0.1:5672", &address),
    )?;
    let output = program(&source)?.timed_output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn the_manuals_python_example_works() -> Result<()> {
    let printed = run_example("python", |source| {
        let mut command = clients::python()?;
        command.arg(source);
        Ok(command)
    })?;
    assert_eq!(printed, "hello\n");
    Ok(())
}

#[test]
#[ignore = "needs Java: make test-amqp10"]
fn the_manuals_jms_example_works() -> Result<()> {
    assert_eq!(
        run_example("java", |source| clients::java(source))?,
        "a bicycle\n"
    );
    Ok(())
}
