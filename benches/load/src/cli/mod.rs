//! The command line of `mainstem bench`. Data goes to standard output, everything else to standard error.

mod job;
#[cfg(test)]
mod tests;

use std::io::Write as _;

use anyhow::Result;

pub use crate::args::Args;
use crate::args::Work;
use crate::progress::Progress;
use crate::report::Report;
use crate::usage;

/// Runs the selected benchmark and prints its report.
///
/// # Errors
/// The broker is unreachable or refuses, or messages were lost.
pub fn run(args: Args) -> Result<()> {
    let mut sender = None;
    let (target, json, job) = match args.work {
        Work::Mqtt { work } => {
            let (broker, job) = work.into_broker_and_job();
            (broker.target(), broker.json, job)
        }
        Work::Amqp { work } => {
            let (broker, job) = work.into_broker_and_job();
            (broker.target(), broker.json, job)
        }
        Work::Kafka { work } => {
            let (broker, job) = work.into_broker_and_job();
            (broker.target(), broker.json, job)
        }
        work => {
            let (common, job) = work.into_broker_and_job()?;
            sender.clone_from(&common.sender_url);
            (common.target(), common.json, job)
        }
    };
    usage::raise_file_limit()?;
    let progress = Progress::on_terminal();
    let report = match sender {
        Some(sender) => job.run_from(sender, &target, &progress),
        None => job.run(&target, &progress),
    };
    progress.end();
    print(&report?, json)
}

fn print(report: &Report, as_json: bool) -> Result<()> {
    let text = if as_json {
        serde_json::to_string_pretty(report)?
    } else {
        report.to_string()
    };
    if let Err(error) = writeln!(std::io::stdout().lock(), "{text}")
        && error.kind() != std::io::ErrorKind::BrokenPipe
    {
        return Err(error.into());
    }
    report.check()
}
