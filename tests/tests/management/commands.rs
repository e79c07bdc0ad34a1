//! Runs the client commands of the binary under test.

use std::process::{Command, Output, Stdio};

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Server;
use serde_json::Value;

/// Runs a client command against `server`. `line` is split into arguments at spaces.
pub fn run(server: &Server, line: &str) -> Result<Output> {
    Ok(Command::new(std::fs::canonicalize(binaries::broker()?)?)
        .args(line.split(' '))
        .args(["--server", &format!("nats://{}", server.nats_address()?)])
        .stdin(Stdio::null())
        .timed_output()?)
}

/// Runs a command that must succeed, and returns its standard output.
pub fn run_ok(server: &Server, line: &str) -> Result<String> {
    let output = run(server, line)?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{line}: {errors}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a command that must succeed with `--json`, and parses its output.
pub fn run_json(server: &Server, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&run_ok(server, &format!("{line} --json"))?)?)
}

/// Runs a command that must fail, and returns its standard error.
pub fn run_failing(server: &Server, line: &str) -> Result<String> {
    let output = run(server, line)?;
    ensure!(!output.status.success(), "{line} succeeded");
    Ok(String::from_utf8(output.stderr)?)
}

/// Runs a command that must succeed, and returns its standard error.
pub fn run_notes(server: &Server, line: &str) -> Result<String> {
    let output = run(server, line)?;
    let notes = String::from_utf8(output.stderr)?;
    ensure!(output.status.success(), "{line}: {notes}");
    Ok(notes)
}
