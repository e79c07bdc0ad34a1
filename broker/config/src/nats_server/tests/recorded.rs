//! Compares exit codes and output with those recorded from nats-server 2.14.5: `-t` with valid and invalid files, and failing
//! starts.

use std::ffi::OsString;
use std::path::Path;

use serde::Deserialize;

use super::super::{Command, parse};
use super::parse_config;

const RECORDED: &str = include_str!("recorded.json");

/// Cases that pass nats-server's `-t`, but would run here without a link that they configure. Each has its error.
const REFUSED_HERE: [(&str, &str); 2] = [
    ("gateway and mqtt", "a gateway is not supported"),
    ("leaf nodes", "cannot find local account"),
];

#[derive(Deserialize)]
struct Case {
    name: String,
    /// Text of `c.conf`.
    config: Option<String>,
    args: Vec<String>,
    #[serde(flatten)]
    end: ExitOutcome,
}

#[derive(Debug, Deserialize, PartialEq)]
struct ExitOutcome {
    exit_code: u8,
    stdout: String,
    stderr: String,
}

fn run_case(case: &Case, dir: &Path) -> ExitOutcome {
    let prefix = format!("{}/", dir.display());
    let args: Vec<&str> = case.args.iter().map(String::as_str).collect();
    let command = match &case.config {
        // The recordings use the bare file name, even where the file refers to itself.
        Some(config) => parse_config(dir, &config.replace("c.conf", &format!("{prefix}c.conf")), &args),
        None => parse(&args.iter().map(OsString::from).collect::<Vec<_>>()),
    };
    let (exit_code, stdout, stderr) = match command {
        Ok(Command::Print(text, code)) => (code, text, String::new()),
        Ok(Command::TestConfig(line, _)) => (0, String::new(), line + "\n"),
        Ok(Command::Signal(signal)) => match signal.send() {
            Ok(()) => (0, String::new(), String::new()),
            Err(failure) => (failure.exit_code, failure.output, failure.message + "\n"),
        },
        Ok(Command::Run(_)) => panic!("{}: would run", case.name),
        Err(failure) => (failure.exit_code, failure.output, failure.message + "\n"),
    };
    ExitOutcome {
        exit_code,
        stdout,
        stderr: stderr.replace(&prefix, ""),
    }
}

#[test]
fn exit_codes_and_output_match_nats_server() {
    let cases: Vec<Case> = serde_json::from_str(RECORDED).unwrap();
    assert!(cases.len() >= 140);
    let dir = tempfile::tempdir().unwrap();
    let different: Vec<String> = cases
        .iter()
        .filter_map(|case| {
            let outcome = run_case(case, dir.path());
            let is_expected = match REFUSED_HERE.iter().find(|(name, _)| *name == case.name) {
                Some((_, error)) => outcome.exit_code == 1 && outcome.stderr.contains(error),
                None => outcome == case.end,
            };
            (!is_expected).then(|| format!("{}: {outcome:?} instead of {:?}", case.name, case.end))
        })
        .collect();
    assert!(different.is_empty(), "{}", different.join("\n"));
}
