//! MQTT operations: `/mqttz`, `mainstem mqtt`, `$SYS` topics, metrics and startup log messages.

mod clients;
mod config_conflicts;
mod grace;
mod retained;
mod sys;
mod trace;

use std::process::{Command, Output, Stdio};

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Server;
use serde_json::Value;

/// Builds a `mainstem mqtt` command for `server`.
fn mqtt_command(server: &Server, arguments: &[&str]) -> Result<Command> {
    subcommand("mqtt", server, arguments)
}

fn subcommand(name: &str, server: &Server, arguments: &[&str]) -> Result<Command> {
    // Resolve symbolic links: the binary acts as `nats-server` when it is invoked under that name.
    let program = std::fs::canonicalize(binaries::broker()?)?;
    let mut command = Command::new(program);
    command
        .args([name, "--server", &format!("nats://{}", server.nats_address()?)])
        .args(arguments)
        .stdin(Stdio::null());
    Ok(command)
}

fn run(server: &Server, arguments: &[&str]) -> Result<Output> {
    Ok(mqtt_command(server, arguments)?.timed_output()?)
}

/// Runs a command that must succeed, and returns its stdout.
fn stdout_of(server: &Server, arguments: &[&str]) -> Result<String> {
    let output = run(server, arguments)?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{arguments:?}: {stderr}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a command with `--json`, and parses its output.
fn json_of(server: &Server, arguments: &[&str]) -> Result<Value> {
    let text = stdout_of(server, &[arguments, &["--json"]].concat())?;
    Ok(serde_json::from_str(&text)?)
}

/// Runs a command that must fail, and returns its stderr.
fn stderr_of(server: &Server, arguments: &[&str]) -> Result<String> {
    let output = run(server, arguments)?;
    ensure!(!output.status.success(), "{arguments:?} succeeds");
    Ok(String::from_utf8(output.stderr)?)
}
