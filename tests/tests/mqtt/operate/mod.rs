//! What operators see and do: `/mqttz`, `mainstem mqtt`, `$SYS` topics, metrics, and what is said at the start.

mod clients;
mod grace;
mod misfits;
mod retained;
mod sys;
mod trace;

use std::process::{Command, Output, Stdio};

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::server::Server;
use serde_json::Value;

/// `mainstem mqtt` for a server.
fn command(server: &Server, arguments: &[&str]) -> Result<Command> {
    command_of("mqtt", server, arguments)
}

fn command_of(name: &str, server: &Server, arguments: &[&str]) -> Result<Command> {
    // Under another name the same binary would be `nats-server`.
    let program = std::fs::canonicalize(binaries::broker()?)?;
    let mut command = Command::new(program);
    command
        .args([name, "--server", &format!("nats://{}", server.nats_address()?)])
        .args(arguments)
        .stdin(Stdio::null());
    Ok(command)
}

fn run(server: &Server, arguments: &[&str]) -> Result<Output> {
    Ok(command(server, arguments)?.output()?)
}

/// What a command prints that succeeds.
fn printed(server: &Server, arguments: &[&str]) -> Result<String> {
    let output = run(server, arguments)?;
    let complained = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{arguments:?}: {complained}");
    Ok(String::from_utf8(output.stdout)?)
}

/// What a command prints for scripts.
fn listed(server: &Server, arguments: &[&str]) -> Result<Value> {
    let text = printed(server, &[arguments, &["--json"]].concat())?;
    Ok(serde_json::from_str(&text)?)
}

/// Why a command fails.
fn complaint(server: &Server, arguments: &[&str]) -> Result<String> {
    let output = run(server, arguments)?;
    ensure!(!output.status.success(), "{arguments:?} succeeds");
    Ok(String::from_utf8(output.stderr)?)
}
