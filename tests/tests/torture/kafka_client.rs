//! A Python program that works with the cluster's Kafka listeners until its input ends, and prints the results.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::process::Stdio;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use mainstem_tests::clients::Client;
use mainstem_tests::kafka::bootstrap_servers;
use mainstem_tests::process::{PROGRAM_TIMEOUT, Process, Timed as _};

use crate::torture::run_state::{Findings, Violation};

pub struct KafkaClient {
    program: &'static str,
    process: Process,
    output: JoinHandle<std::io::Result<String>>,
}

impl KafkaClient {
    /// Starts `program`, and waits for its first line.
    pub fn begin(program: &'static str, nodes: &[SocketAddr]) -> Result<Self> {
        let mut process = Client::Python
            .program(program)?
            .arg(bootstrap_servers(nodes))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .timed_spawn()?;
        let mut output = BufReader::new(process.stdout.take().context("it has an output")?);
        ensure!(!output.fill_buf()?.is_empty(), "{program} has ended");
        // The client runs until `finish`, however long the run is.
        process.set_timeout(Duration::MAX);
        Ok(Self {
            program,
            process,
            output: std::thread::spawn(|| std::io::read_to_string(output)),
        })
    }

    /// Closes the client's stdin and waits for it to end. Returns its output, or records a finding if it has failed.
    pub fn finish(mut self, findings: &Findings) -> Result<Option<String>> {
        self.process.set_timeout(PROGRAM_TIMEOUT);
        let status = self.process.wait()?;
        if !status.success() {
            findings.add(Violation::Stuck, format!("{} ended with {status}", self.program));
            return Ok(None);
        }
        let output = self.output.join().map_err(|_| anyhow!("its output is lost"))??;
        Ok(Some(output))
    }
}

/// Splits a line of a client's output into its first word and the numbers that follow.
pub fn parse_line(line: &str) -> Result<(&str, Vec<u64>)> {
    let (what, numbers) = line.split_once(' ').context("a word and numbers")?;
    let numbers: Result<_, _> = numbers.split(' ').map(str::parse).collect();
    Ok((what, numbers.context(line.to_owned())?))
}
