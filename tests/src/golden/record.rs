//! Records nats-server's responses into the transcript files.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, bail, ensure};

use super::connection::WriteSplit;
use super::library::TranscriptLibrary;
use super::run::{TIMED_OUT, run};
use super::script::{self, Scenario};

/// Maps each step's line number to its connection name and the messages that it read.
type Recording = BTreeMap<usize, (String, Vec<String>)>;

/// Runs all scenarios against `program` and writes its responses into their files.
///
/// # Errors
/// A scenario fails to run or a read times out. No file is written in that case.
pub fn record(library: &TranscriptLibrary, program: &Path) -> Result<()> {
    let mut files: BTreeMap<&Path, Recording> = BTreeMap::new();
    let mut errors = String::new();
    for (file, scenario, recording) in
        library.run_scenarios(|_, scenario| record_one(library, program, scenario))
    {
        match recording {
            Ok(recording) => files.entry(&file.path).or_default().extend(recording),
            Err(error) => errors.push_str(&format!("\n{}: {}: {error:#}", file.name(), scenario.name)),
        }
    }
    ensure!(errors.is_empty(), "nothing was recorded:{errors}");
    for file in &library.files {
        if let Some(recording) = files.get(file.path.as_path()) {
            std::fs::write(&file.path, script::rewrite(&file.text, recording))?;
        }
    }
    Ok(())
}

fn record_one(library: &TranscriptLibrary, program: &Path, scenario: &Scenario) -> Result<Recording> {
    let server = library.start_server(program, scenario)?;
    let mut recording = Recording::new();
    run(
        scenario,
        server.nats_address()?,
        WriteSplit::Whole,
        |step, read| {
            recording.insert(step.line, (step.connection.clone(), read));
            true
        },
    )?;
    for (line, (connection, read)) in &recording {
        if read.last().is_some_and(|last| last == TIMED_OUT) {
            bail!(
                "line {}: {connection} waited in vain after {read:#?}\n{}",
                line + 1,
                server.log()
            );
        }
    }
    Ok(recording)
}
