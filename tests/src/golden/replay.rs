//! Replays transcripts against a server and compares its responses.

use std::fmt;
use std::path::Path;

use anyhow::Result;

use super::connection::WriteSplit;
use super::library::TranscriptLibrary;
use super::run::run;
use super::script::{Scenario, Step};

/// Number of trailing server log lines printed after a mismatch.
const LOG_LINES: usize = 12;

/// Result of a replay. `Display` prints every mismatch as a diff.
#[derive(Debug, Default)]
pub struct Report {
    pub scenarios: usize,
    /// Number of scenarios that match when each step is one write.
    pub matched_whole: usize,
    /// Number of scenarios that match when each byte is one write.
    pub matched_bytewise: usize,
    /// Number of scenarios whose byte-by-byte replay was skipped because they are marked `varies`.
    pub skipped_bytewise: usize,
    mismatches: Vec<String>,
}

impl Report {
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.mismatches.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for mismatch in &self.mismatches {
            writeln!(f, "{mismatch}")?;
        }
        let Self {
            scenarios,
            matched_whole: whole,
            matched_bytewise: bytewise,
            ..
        } = self;
        write!(
            f,
            "{whole} of {scenarios} scenarios are equal, {bytewise} one byte at a time"
        )
    }
}

/// Kind of server that the transcripts are replayed against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayTarget {
    /// This broker, which must respond the same however the input is split.
    Broker,
    /// The recorded nats-server. Scenarios marked `varies` are not replayed byte by byte.
    Reference,
}

/// Runs all scenarios against `program`, once with one write per step and once byte by byte.
pub fn replay(library: &TranscriptLibrary, program: &Path, target: ReplayTarget) -> Report {
    let mut report = Report::default();
    let skips = |scenario: &Scenario| scenario.varies_with_write_split && target == ReplayTarget::Reference;
    let results = library.run_scenarios(|_, scenario| {
        let whole = replay_one(library, program, scenario, WriteSplit::Whole);
        let bytewise = (!skips(scenario)).then(|| replay_one(library, program, scenario, WriteSplit::Bytes));
        (whole, bytewise)
    });
    for (file, scenario, (whole, bytewise)) in results {
        let mut count = |result: Result<()>, suffix: &str| match result {
            Ok(()) => 1,
            Err(mismatch) => {
                let name = format!("{}: {}{suffix}", file.name(), scenario.name);
                report.mismatches.push(format!("--- {name}\n{mismatch:#}"));
                0
            }
        };
        let whole = count(whole, "");
        let varying = usize::from(bytewise.is_none());
        let bytewise = bytewise.map_or(0, |result| count(result, " (one byte at a time)"));
        report.scenarios += 1;
        report.matched_whole += whole;
        report.matched_bytewise += bytewise;
        report.skipped_bytewise += varying;
    }
    report
}

/// Replays one scenario, returning any mismatch as the error.
fn replay_one(
    library: &TranscriptLibrary,
    program: &Path,
    scenario: &Scenario,
    split: WriteSplit,
) -> Result<()> {
    let server = library.start_server(program, scenario)?;
    let mut mismatch = None;
    let ran = run(scenario, server.nats_address()?, split, |step, read| {
        if read != step.expected {
            mismatch = Some(format_diff(step, &read));
        }
        mismatch.is_none()
    });
    let fault = match (mismatch, ran) {
        (None, Ok(())) => return Ok(()),
        (Some(mismatch), _) => mismatch,
        (None, Err(error)) => format!("{error:#}\n"),
    };
    let log = server.log();
    let lines: Vec<&str> = log.lines().collect();
    let tail = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n      ");
    Err(anyhow::anyhow!("{fault}  log {tail}"))
}

/// Formats a diff for a step: the common prefix, then the expected (`-`) and received (`+`) messages.
fn format_diff(step: &Step, read: &[String]) -> String {
    let Step {
        line,
        connection,
        expected,
        action,
    } = step;
    let same = expected.iter().zip(read).take_while(|(a, b)| a == b).count();
    let mut text = format!("  line {}: {connection} {action:?}\n", line + 1);
    let mut add = |sign, messages: &[String]| {
        for message in messages {
            text.push_str(&format!("  {sign} {connection}< {message}\n"));
        }
    };
    add(' ', &expected[..same]);
    add('-', &expected[same..]);
    add('+', &read[same..]);
    text
}
