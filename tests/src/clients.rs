//! Runs the client programs of `tests/clients` against a broker.
//!
//! `make clients` installs them in a cache directory, which [`DIR_VARIABLE`] overrides.

use std::env;
use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;

use crate::binaries;
use crate::mqtt::Version;
use crate::process::Timed as _;
use crate::server::{Launch, Server, Signal};

/// Environment variable that overrides the install directory of the client programs.
pub const DIR_VARIABLE: &str = "MAINSTEM_CLIENTS";

/// Environment variable that `make test` sets, so that a light test fails on every machine if it needs more than the Python clients.
const ONLY_PYTHON_VARIABLE: &str = "ONLY_PYTHON_CLIENTS";

/// The Python interpreter, relative to the install directory.
const PYTHON: &str = "python/venv/bin/python";

/// Checks that every NATS client program runs, as listed in `tests/clients/README.md`.
pub const CHECKS: [&str; 25] = [
    "connect",
    "pub_sub",
    "wildcards",
    "queue_group",
    "request_reply",
    "no_responders",
    "headers",
    "auto_unsubscribe",
    "large_payload",
    "drain",
    "streams",
    "publish",
    "pull",
    "push",
    "ordered",
    "acknowledge",
    "redelivery",
    "filters",
    "messages",
    "mistakes",
    "key_value",
    "key_history",
    "key_watch",
    "objects",
    "steady",
];

/// Names of the checks that the MQTT client programs run; the last two need MQTT 5.
const MQTT_CHECKS: [&str; 7] = [
    "pub_sub",
    "wildcards",
    "retained",
    "will",
    "session",
    "message_properties",
    "options",
];

/// Checks of the kafka-python program.
const KAFKA_CHECKS: [&str; 8] = [
    "records",
    "idempotent",
    "partitions",
    "times",
    "group",
    "static_member",
    "topics",
    "operate",
];

/// Checks of the stomp.py program; the last one needs STOMP 1.1.
const STOMP_CHECKS: [&str; 5] = [
    "topics",
    "queues",
    "acknowledgements",
    "transactions",
    "heart_beats",
];

/// Checks of the pika program.
const AMQP_CHECKS: [&str; 8] = [
    "queues",
    "confirms",
    "acknowledgements",
    "properties",
    "exchanges",
    "transactions",
    "dead_letters",
    "replies",
];

const AMQP_QUEUE_CHECKS: [&str; 16] = [
    "priorities",
    "consumer_priorities",
    "logs",
    "delays",
    "full",
    "purge",
    "deleted_under_a_consumer",
    "deleted_under_a_transaction",
    "declared_again_at_once",
    "name_of_a_deleted_exclusive_queue",
    "cancelled_with_a_message",
    "prefetch_of_a_channel",
    "deliveries_that_nobody_got",
    "delivery_counts",
    "transaction_of_a_consumer_with_a_priority",
    "kept_by_a_consumer_without_room",
];

/// Language of a client test program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    Python,
    Node,
    Go,
    Rust,
}

/// Starts the broker under test on a free port, with JetStream enabled and otherwise default settings.
///
/// # Errors
/// The binary is missing or fails to start.
pub fn start_broker() -> Result<Server> {
    Launch::jetstream(&binaries::broker()?, "")?.start()
}

/// Builds a command for the official `nats` CLI, pointed at `url`.
///
/// # Errors
/// The CLI is not installed.
pub fn natscli(url: &str) -> Result<Command> {
    let mut command = command_at_path(&install_dir()?.join("natscli/nats"))?;
    command.args(["--server", url, "--no-context", "--timeout", "10s"]);
    Ok(command)
}

/// Builds a command for the Python interpreter that has the client libraries, and tells it where the other clients are.
///
/// # Errors
/// The interpreter is not installed.
pub fn python() -> Result<Command> {
    let dir = install_dir()?;
    let mut command = command_at_path(&dir.join(PYTHON))?;
    command.env(DIR_VARIABLE, dir);
    Ok(command)
}

/// Starts a broker and runs the client's NATS checks against it.
///
/// # Errors
/// The program is not installed, a check fails, or the report is malformed or incomplete.
pub fn check(client: Client) -> Result<()> {
    client.run("all", &CHECKS, &start_broker()?)
}

/// For each signal: stores data with the client's program, restarts the broker with that signal, and verifies the data.
///
/// # Errors
/// As for [`check`], or the broker fails to restart.
pub fn check_restart(client: Client, signals: &[Signal]) -> Result<()> {
    for signal in signals {
        let mut server = start_broker()?;
        client.run("store", &["store", "steady"], &server)?;
        server.restart(*signal)?;
        client
            .run("verify", &["verify", "steady"], &server)
            .with_context(|| format!("after {signal:?}"))?;
    }
    Ok(())
}

/// Runs the paho-mqtt or MQTT.js checks against a broker.
///
/// # Errors
/// As for [`check`].
pub fn check_mqtt(client: Client, url: &str, version: Version) -> Result<()> {
    let count = if version == Version::V5 { 7 } else { 5 };
    let number = (version as u8).to_string();
    let output = client
        .command(&install_dir()?, "mqtt")?
        .args([url, &number])
        .timed_output()?;
    verify_report(&output, &MQTT_CHECKS[..count])
}

/// Runs the stomp.py checks against a broker, using the given STOMP version.
///
/// # Errors
/// As for [`check`].
pub fn check_stomp(url: &str, version: &str) -> Result<()> {
    let count = if version == "1.0" { 4 } else { 5 };
    let output = Client::Python
        .command(&install_dir()?, "stomp_py")?
        .args([url, version])
        .timed_output()?;
    verify_report(&output, &STOMP_CHECKS[..count])
}

/// Runs one part of the pika checks against a broker.
///
/// # Errors
/// As for [`check`].
pub fn check_amqp(url: &str, part: &str) -> Result<()> {
    let output = Client::Python
        .command(&install_dir()?, "amqp")?
        .args([url, part])
        .timed_output()?;
    match part {
        "all" => verify_report(&output, &AMQP_CHECKS),
        "queues" => verify_report(&output, &AMQP_QUEUE_CHECKS),
        part => verify_report(&output, &[part]),
    }
}

/// Runs Celery tasks against a broker, once with default queues and once with quorum queues.
///
/// # Errors
/// As for [`check`].
pub fn check_celery(url: &str) -> Result<()> {
    let output = Client::Python
        .command(&install_dir()?, "celery_tasks")?
        .arg(url)
        .timed_output()?;
    verify_report(&output, &["defaults", "quorum_queues"])
}

/// Uses pika to publish `count` messages to a queue and consume them through the nodes at `urls`. Calls `half_way` once half of
/// them have arrived. Messages have priorities up to `max_priority`.
///
/// # Errors
/// As for [`check`].
pub fn load_amqp(urls: &[String], (count, max_priority): (usize, u8), half_way: impl FnOnce()) -> Result<()> {
    let mut child = Client::Python
        .command(&install_dir()?, "amqp_load")?
        .args([urls.join(","), count.to_string(), max_priority.to_string()])
        .stdout(Stdio::piped())
        .timed_spawn()?;
    let mut stdout = BufReader::new(child.stdout.take().context("no output")?);
    let mut line = String::new();
    stdout.read_line(&mut line)?;
    if line == "half\n" {
        half_way();
        line.clear();
    }
    stdout.read_to_string(&mut line)?;
    let output = Output {
        status: child.wait()?,
        stdout: line.into_bytes(),
        stderr: Vec::new(),
    };
    verify_report(&output, &["load"])
}

/// Runs the kafka-python checks against the brokers.
///
/// # Errors
/// As for [`check`].
pub fn check_kafka_python(brokers: &[SocketAddr]) -> Result<()> {
    let output = kafka_python("checks", brokers)?.timed_output()?;
    verify_report(&output, &KAFKA_CHECKS)
}

/// Builds the command that runs `task` of the kafka-python program against the given brokers.
///
/// # Errors
/// The program is not installed.
pub fn kafka_python(task: &str, addresses: &[SocketAddr]) -> Result<Command> {
    let mut command = Client::Python.command(&install_dir()?, "kafka_py")?;
    command
        .arg(task)
        .args(addresses.iter().map(SocketAddr::to_string));
    Ok(command)
}

/// Logs in with MQTT.js using SCRAM-SHA-256. Returns `false` if the broker refuses the login.
///
/// # Errors
/// MQTT.js is not installed, or the server's signature is invalid.
pub fn scram_js(url: &str, user: &str, password: &str) -> Result<bool> {
    let mut command = Client::Node.command(&install_dir()?, "scram")?;
    let output = command.args([url, user, password]).timed_output()?;
    match output.status.code() {
        Some(0) => Ok(true),
        Some(2) => Ok(false),
        _ => Err(anyhow!("{}", String::from_utf8_lossy(&output.stderr))),
    }
}

/// Builds a command for one of mosquitto's client programs, pointed at `address`.
///
/// # Errors
/// The program is not installed.
pub fn mosquitto(program: &str, address: SocketAddr) -> Result<Command> {
    let mut command = installed_command(program)?;
    let host = address.ip().to_string();
    let port = address.port().to_string();
    command.args(["-h", &host, "-p", &port]);
    Ok(command)
}

/// Builds a command for a program on `PATH`.
///
/// # Errors
/// The program is not installed.
pub fn installed_command(program: &str) -> Result<Command> {
    ensure_allowed(program.as_ref())?;
    let path = env::var_os("PATH").unwrap_or_default();
    ensure!(
        env::split_paths(&path).any(|dir| dir.join(program).is_file()),
        "no {program}: run `make clients`"
    );
    Ok(Command::new(program))
}

/// Builds the command that runs a Java source file. A relative path starts at `tests/clients/java`.
///
/// # Errors
/// Java is not installed.
pub fn java(source: impl AsRef<Path>) -> Result<Command> {
    let mut command = installed_command("java")?;
    command.arg("-cp").arg(install_dir()?.join("java/*"));
    command.arg(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/java")).join(source));
    Ok(command)
}

/// Requires a client program's report to list exactly `checks` as passed.
///
/// # Errors
/// A check has failed, or the report is malformed or incomplete.
pub fn verify_report(output: &Output, checks: &[&str]) -> Result<()> {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let report: Value =
        serde_json::from_str(stdout.trim()).with_context(|| format!("no report: {stdout}{stderr}"))?;
    let passed: Vec<&str> = report["passed"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    ensure!(
        output.status.success() && passed == checks,
        "{}: failed {}; passed {passed:?} of {checks:?}\n{stderr}",
        report["client"],
        report["failed"]
    );
    Ok(())
}

fn install_dir() -> Result<PathBuf> {
    if let Some(dir) = env::var_os(DIR_VARIABLE) {
        return Ok(dir.into());
    }
    let cache = match env::var_os("XDG_CACHE_HOME").filter(|dir| !dir.is_empty()) {
        Some(dir) => PathBuf::from(dir),
        None => PathBuf::from(env::var_os("HOME").context("no home folder")?).join(".cache"),
    };
    Ok(cache.join("mainstem").join("clients"))
}

fn ensure_allowed(program: &Path) -> Result<()> {
    ensure!(
        program.ends_with(PYTHON) || env::var_os(ONLY_PYTHON_VARIABLE).is_none(),
        "`make test` does not install {}: exclude this test from `default-filter` in .config/nextest.toml",
        program.display()
    );
    Ok(())
}

fn command_at_path(program: &Path) -> Result<Command> {
    ensure_allowed(program)?;
    ensure!(
        program.exists(),
        "no {}: run `make clients`, or set {DIR_VARIABLE}",
        program.display()
    );
    Ok(Command::new(program))
}

impl Client {
    /// Builds the command for the test program `name`. Go and Rust have a single binary, which takes `name` as its first
    /// argument.
    ///
    /// # Errors
    /// The program is not installed.
    pub fn program(self, name: &str) -> Result<Command> {
        let mut command = self.command(&install_dir()?, name)?;
        command.args(matches!(self, Self::Go | Self::Rust).then_some(name));
        Ok(command)
    }

    /// Runs the test program `name` and requires exactly `checks` to pass.
    ///
    /// # Errors
    /// As for [`check`].
    pub fn run_checks(self, name: &str, arguments: &[impl AsRef<OsStr>], checks: &[&str]) -> Result<()> {
        verify_report(&self.program(name)?.args(arguments).timed_output()?, checks)
    }

    /// Runs one part of the client's NATS program (see `tests/clients/README.md`) and requires exactly `checks` to pass.
    fn run(self, part: &str, checks: &[&str], server: &Server) -> Result<()> {
        let url = format!("nats://{}", server.nats_address()?);
        let output = self
            .command(&install_dir()?, "client")?
            .args([&url, part])
            .timed_output()?;
        verify_report(&output, checks)
            .map_err(|error| anyhow!("{error:#}\nthe broker wrote:\n{}", server.log()))
    }

    /// Builds the command for the script `name` (Python, Node) or for the language's single binary (Go, Rust).
    fn command(self, dir: &Path, name: &str) -> Result<Command> {
        let (program, argument) = match self {
            Self::Python => (PYTHON, Some(format!("python/{name}.py"))),
            Self::Node => ("node/node", Some(format!("node/{name}.mjs"))),
            Self::Go => ("go/client", None),
            Self::Rust => ("rust/debug/client", None),
        };
        let mut command = command_at_path(&dir.join(program))?;
        command.args(argument.map(|argument| dir.join(argument)));
        Ok(command)
    }
}
