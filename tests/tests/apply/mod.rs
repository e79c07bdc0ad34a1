//! `mainstem apply` and `mainstem export`.

mod command;
mod groups;
mod identity;
mod property;
mod queues;
mod routes;
mod sets;
mod streams;
mod yaml;

use std::io::{Seek as _, Write as _};
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{binaries, http, kafka, watch};
use serde_json::{Value, json};

/// Starts a node with all protocols, and waits until it is ready.
fn start(config: &str) -> Result<Server> {
    let server = kafka::start(config)?;
    retry(WAIT_TIMEOUT, || watch::get_text(&server, "/readyz"))?;
    Ok(server)
}

/// Runs commands against one node's admin API.
#[derive(Clone)]
struct Cli {
    url: String,
    variables: Vec<(String, String)>,
}

#[derive(Debug)]
struct Outcome {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl Cli {
    fn new(server: &Server) -> Result<Self> {
        Ok(Self {
            url: format!("http://{}", http::Client::for_api(server, "console")?.address),
            variables: Vec::new(),
        })
    }

    fn env(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Logs in as a user whose password equals its name.
    fn login(self, user: &str) -> Self {
        self.env("NATS_USER", user).env("NATS_PASSWORD", user)
    }

    fn command(&self, line: &str, input: &str) -> Result<Command> {
        let mut file = tempfile::tempfile()?;
        file.write_all(input.as_bytes())?;
        file.rewind()?;
        let mut command = Command::new(binaries::broker()?.canonicalize()?);
        command
            .args(line.split_whitespace())
            .args(["--url", &self.url])
            .envs(self.variables.clone());
        command.stdin(file).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(command)
    }

    fn run(&self, line: &str, input: &str) -> Result<Outcome> {
        let output = self.command(line, input)?.timed_spawn()?.wait_with_output()?;
        Ok(Outcome {
            code: output.status.code(),
            stdout: String::from_utf8(output.stdout)?,
            stderr: String::from_utf8(output.stderr)?,
        })
    }

    /// Applies `yaml`, expects an exit code and some text in the output, and returns all output.
    fn expect(&self, yaml: &str, flags: &str, code: i32, text: &str) -> Result<String> {
        let outcome = self.run(&format!("apply -f - {flags}"), yaml)?;
        let printed = outcome.stdout + &outcome.stderr;
        ensure!(
            outcome.code == Some(code) && printed.contains(text),
            "expected {code} and {text:?} for {flags} {yaml}\nbut got {:?}: {printed}",
            outcome.code
        );
        Ok(printed)
    }

    /// Applies `yaml` successfully, and returns the JSON report.
    fn report(&self, yaml: &str, flags: &str) -> Result<Value> {
        let outcome = self.run(&format!("apply -f - --json {flags}"), yaml)?;
        ensure!(outcome.code == Some(0), "{flags} {yaml}\n{}", outcome.stderr);
        Ok(serde_json::from_str(&outcome.stdout)?)
    }

    /// Like [`Self::report`], and checks that a second run changes nothing.
    fn apply(&self, yaml: &str, flags: &str) -> Result<Value> {
        let first = self.report(yaml, flags)?;
        let second = self.report(yaml, flags)?;
        ensure!(
            second["changes"] == json!([]),
            "a second run of {yaml}\nchanged {second}"
        );
        Ok(first)
    }

    fn export(&self) -> Result<String> {
        let outcome = self.run("export", "")?;
        ensure!(outcome.code == Some(0), "{outcome:?}");
        Ok(outcome.stdout)
    }

    /// Checks that this broker matches its export, and that `empty` has the same export after applying it. Returns the export.
    fn check_round_trip(&self, empty: &Self) -> Result<String> {
        let export = self.export()?;
        self.expect(&export, "--check", 0, "")?;
        empty.apply(&export, "")?;
        assert_eq!(empty.export()?, export);
        Ok(export)
    }
}
