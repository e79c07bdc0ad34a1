//! Reads and polls a running broker's monitoring endpoints and its `/proc` statistics.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::backoff::Backoff;
use crate::binaries;
use crate::protocols::retry;
use crate::server::{Launch, Server, WAIT_TIMEOUT};

/// Shortest delay between polls while waiting for a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Starts the broker under test in nats-server mode, with `config` and monitoring enabled.
///
/// # Errors
/// The binary is missing or fails to start.
pub fn start_monitored_broker(config: &str) -> Result<Server> {
    Launch::nats_server(&binaries::broker()?, &format!("http: \"127.0.0.1:-1\"\n{config}"))?.start()
}

/// Starts `mainstem serve` with `yaml` as its configuration file.
///
/// # Errors
/// The binary is missing or fails to start.
pub fn start_with_yaml(yaml: &str) -> Result<Server> {
    Launch::serve(&binaries::broker()?, yaml)?.start()
}

/// Fetches the monitoring document at `path` as JSON.
///
/// # Errors
/// The request fails, or the body is not JSON.
pub fn get_json(server: &Server, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&get_text(server, path)?)?)
}

/// Fetches the body of the monitoring endpoint `path`.
///
/// # Errors
/// The request fails, or the status is not 200.
pub fn get_text(server: &Server, path: &str) -> Result<String> {
    let address = server
        .address("monitoring")
        .or_else(|_| server.logged_address("http monitor on "))?;
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("an answer has a head")?;
    ensure!(
        head.lines().next().is_some_and(|line| line.contains("200 OK")),
        "{path}: {response}"
    );
    Ok(body.to_owned())
}

/// Returns the integer field `name` of the monitoring document at `path`.
///
/// # Errors
/// The document has no such field.
pub fn read_stat(server: &Server, path: &str, name: &str) -> Result<u64> {
    let document = get_json(server, path)?;
    document[name]
        .as_u64()
        .with_context(|| format!("{path} has no {name}: {document}"))
}

/// Polls the monitoring document at `path` until `holds` returns true, and returns that document.
///
/// # Errors
/// [`WAIT_TIMEOUT`] elapses first; the error includes the last document.
pub async fn until(server: &Server, path: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let backoff = Backoff::start(POLL_INTERVAL);
    loop {
        let last = match get_json(server, path) {
            Ok(document) if holds(&document) => return Ok(document),
            Ok(document) => document.to_string(),
            // The broker's own time limit, which a large document exceeds on an overloaded machine.
            Err(error) if error.to_string().contains("request timed out") => error.to_string(),
            Err(error) => return Err(error),
        };
        ensure!(Instant::now() < deadline, "{path} stays {last}");
        backoff.sleep().await;
    }
}

/// Returns whether a group in `/raftz` has its preferred leader, which is chosen round-robin by group number.
#[must_use]
pub fn is_led_by_preferred_node(name: &str, group: &Value) -> bool {
    let number = name
        .rsplit('-')
        .next()
        .and_then(|number| number.parse::<usize>().ok());
    let others = group["peers"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(id, _)| id.as_str());
    let mut members: Vec<u64> = others
        .chain(group["id"].as_str())
        .filter_map(|id| id.parse().ok())
        .collect();
    members.sort_unstable();
    let preferred = number.and_then(|number| members.get(number % members.len().max(1)));
    let leader = group["leader"].as_str().and_then(|id| id.parse::<u64>().ok());
    leader.is_some() && leader.as_ref() == preferred
}

/// Waits until `/metrics` contains exactly this line.
///
/// # Errors
/// [`WAIT_TIMEOUT`] elapses first; the error lists the lines with the same metric name.
pub async fn until_metric(server: &Server, line: &str) -> Result<()> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let backoff = Backoff::start(POLL_INTERVAL);
    let name = line.split([' ', '{']).next().unwrap_or_default();
    loop {
        let metrics = get_text(server, "/metrics")?;
        if metrics.lines().any(|candidate| candidate == line) {
            return Ok(());
        }
        let same_metric: Vec<&str> = metrics
            .lines()
            .filter(|candidate| candidate.starts_with(name))
            .collect();
        ensure!(Instant::now() < deadline, "no {line}, but {same_metric:?}");
        backoff.sleep().await;
    }
}

/// Waits until no client is connected and the subscription count is back to `subscriptions_before`.
///
/// # Errors
/// Connections or subscriptions remain after [`WAIT_TIMEOUT`].
pub async fn until_no_clients(server: &Server, subscriptions_before: u64) -> Result<()> {
    until(server, "/varz", |varz| varz["connections"] == 0).await?;
    until(server, "/subsz", |subsz| {
        subsz["num_subscriptions"] == subscriptions_before
    })
    .await?;
    Ok(())
}

/// Waits until the process has at most `max` open file descriptors.
///
/// # Errors
/// More are still open after [`WAIT_TIMEOUT`].
pub async fn until_open_files(server: &Server, max: usize) -> Result<()> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let backoff = Backoff::start(POLL_INTERVAL);
    loop {
        let open = open_files(server)?;
        if open <= max {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "{open} open files");
        backoff.sleep().await;
    }
}

/// Current and peak resident memory of a process, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    pub resident: u64,
    pub peak: u64,
}

/// # Errors
/// The process has exited, or `/proc` does not report its memory.
pub fn memory(server: &Server) -> Result<Memory> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid()))?;
    let bytes = |name: &str| -> Result<u64> {
        let line = status.lines().find(|line| line.starts_with(name));
        let kib = line.and_then(|line| line.split_whitespace().nth(1));
        Ok(kib.with_context(|| format!("no {name}"))?.parse::<u64>()? * 1024)
    };
    Ok(Memory {
        resident: bytes("VmRSS:")?,
        peak: bytes("VmHWM:")?,
    })
}

/// Returns the number of open file descriptors of the process, including sockets.
///
/// # Errors
/// The process has exited.
pub fn open_files(server: &Server) -> Result<usize> {
    Ok(std::fs::read_dir(format!("/proc/{}/fd", server.pid()))?.count())
}

/// Waits until each replicated group of a three-node cluster has three replicas and its preferred leader.
///
/// # Errors
/// The wait times out.
pub fn await_balanced(nodes: &[Server]) -> Result<()> {
    for node in nodes {
        retry(WAIT_TIMEOUT, || {
            let raftz = get_json(node, "/raftz")?;
            let groups = raftz["$SYS"].as_object().context("no groups")?;
            ensure!(groups.keys().any(|name| name.starts_with("R3F")), "{raftz}");
            for (name, group) in groups.iter().filter(|(name, _)| name.starts_with("R3")) {
                ensure!(
                    group["size"] == 3 && is_led_by_preferred_node(name, group),
                    "{name}: {group}"
                );
            }
            Ok(())
        })?;
    }
    Ok(())
}
