//! Compares brokers. Each is started afresh for every run, and runs alternate between brokers, so that other load on the machine
//! affects all equally.

mod broker;
mod cluster;
mod columns;
mod node;
mod rows;
mod table;

use std::io::Write as _;
use std::iter;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde::Serialize;

use crate::compare::broker::{Broker, Topology};
use crate::compare::rows::Row;
use crate::progress::Progress;
use crate::protocol::Protocol;
use crate::report::Report;
use crate::units::parse_duration;
use crate::usage::raise_file_limit;

/// Start brokers in turn and print how they compare.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Command that starts the broker, split at spaces. {port} is replaced by a free port (without it,
    /// `-a 127.0.0.1 -p <port>` is appended) and {dir} by an empty directory
    #[arg(long, value_name = "command")]
    pub server_a: Option<String>,
    /// Command that starts a broker to compare with; may be repeated. Ratios are the first broker divided by this one
    #[arg(long, value_name = "command")]
    pub server_b: Vec<String>,
    /// Label of the first broker [default: the program name]
    #[arg(long, value_name = "name")]
    pub name_a: Option<String>,
    /// Labels of the other brokers, in the same order
    #[arg(long, value_name = "name")]
    pub name_b: Vec<String>,
    /// Runs per row and broker
    #[arg(long, value_name = "count", default_value_t = 5)]
    pub runs: usize,
    /// Duration of each run
    #[arg(long, value_name = "time", default_value = "3s", value_parser = parse_duration)]
    pub duration: Duration,
    /// Only these rows, separated by commas
    #[arg(long, value_name = "rows", value_delimiter = ',')]
    pub rows: Vec<String>,
    /// Measure streams instead of core NATS
    #[arg(long)]
    pub log: bool,
    /// Measure MQTT
    #[arg(long, conflicts_with_all = ["log", "cluster"])]
    pub mqtt: bool,
    /// Measure AMQP
    #[arg(long, conflicts_with_all = ["log", "cluster", "mqtt"])]
    pub amqp: bool,
    /// Measure Kafka's protocol
    #[arg(long, conflicts_with_all = ["log", "cluster", "mqtt", "amqp"])]
    pub kafka: bool,
    /// Measure imports and mappings; the brokers need the accounts of benches/accounts.conf
    #[arg(long, conflicts_with_all = ["log", "cluster", "mqtt", "amqp", "kafka"])]
    pub accounts: bool,
    /// Measure a leaf link between two processes of each broker; `-c FILE` is appended to each command
    #[arg(long, conflicts_with_all = ["log", "cluster", "mqtt", "amqp", "kafka", "accounts"])]
    pub leaf: bool,
    /// With --kafka: how long each broker produces and consumes before a run, to warm up the JVM
    #[arg(long, value_name = "time", default_value = "30s", value_parser = parse_duration)]
    pub warm_up: Duration,
    /// Measure clusters of this many nodes; nats-server's cluster flags are appended to each command
    #[arg(long, value_name = "nodes", conflicts_with = "log", value_parser = cluster_size)]
    pub cluster: Option<usize>,
    /// Number of messages to preload for read benchmarks
    #[arg(long, value_name = "count", default_value_t = 2_000_000)]
    pub stored: u64,
    /// Print the names of the rows
    #[arg(long)]
    pub list: bool,
    /// Print JSON, with every single run
    #[arg(long)]
    pub json: bool,
    /// Show the brokers' output
    #[arg(long)]
    pub broker_output: bool,
}

/// All results of a comparison.
#[derive(Debug, Serialize)]
pub struct Comparison {
    /// Broker labels.
    pub names: Vec<String>,
    pub rows: Vec<RowResult>,
}

/// The results of one row, per broker.
#[derive(Debug, Serialize)]
pub struct RowResult {
    pub row: &'static str,
    pub work: String,
    pub brokers: Vec<Runs>,
}

/// The runs of one row against one broker.
#[derive(Debug, Default, Serialize)]
pub struct Runs {
    pub reports: Vec<Report>,
    /// Errors of the runs that were not counted.
    pub failures: Vec<String>,
}

/// Runs the comparison and prints it.
///
/// # Errors
/// A broker cannot be started, or all its runs of some row failed.
pub fn run(args: &Args) -> Result<()> {
    raise_file_limit()?;
    let rows = match args.cluster {
        Some(_) => rows::cluster(args.duration),
        None if args.log => rows::jetstream(args.duration, args.stored),
        None if args.mqtt => rows::mqtt(args.duration),
        None if args.amqp => rows::amqp(args.duration),
        None if args.kafka => rows::kafka(args.duration),
        None if args.accounts => rows::accounts(args.duration),
        None if args.leaf => rows::leaf(args.duration),
        None => rows::core_nats(args.duration),
    };
    let mut out = std::io::stdout().lock();
    if args.list {
        rows.iter()
            .try_for_each(|row| writeln!(out, "{:12} {}", row.name, row.title()))?;
        return Ok(());
    }
    let rows = select_rows(rows, &args.rows)?;
    let brokers = args.brokers()?;
    let progress = Progress::on_terminal();
    let outcomes: Result<Vec<RowResult>> = rows
        .iter()
        .map(|row| compare_row(row, &brokers, args, &progress))
        .collect();
    progress.end();
    let comparison = Comparison {
        names: brokers.into_iter().map(|broker| broker.name).collect(),
        rows: outcomes?,
    };
    if args.json {
        writeln!(out, "{}", serde_json::to_string_pretty(&comparison)?)?;
    } else {
        write!(out, "{comparison}")?;
    }
    check_all_rows_succeeded(&comparison)
}

impl Args {
    /// Returns the broker under test, followed by those to compare it with.
    fn brokers(&self) -> Result<Vec<Broker>> {
        ensure!(!self.server_b.is_empty(), "there is no broker to compare with");
        let protocol = match () {
            () if self.mqtt => Protocol::Mqtt,
            () if self.amqp => Protocol::Amqp,
            () if self.kafka => Protocol::Kafka,
            () => Protocol::Nats,
        };
        let topology = match self.cluster {
            Some(nodes) => Topology::Cluster(nodes),
            None if self.leaf => Topology::HubAndLeaf,
            None => Topology::Standalone,
        };
        let names = self.name_b.iter().map(Some).chain(iter::repeat(None));
        let others = self.server_b.iter().map(Some).zip(names);
        iter::once((self.server_a.as_ref(), self.name_a.as_ref()))
            .chain(others)
            .map(|(command, name)| {
                let command = command.map(String::as_str);
                let name = name.map(String::as_str);
                let broker = Broker::new(command, name, self.broker_output)?;
                Ok(broker.with_protocol(protocol).with_topology(topology))
            })
            .collect()
    }
}

/// Parses `--cluster`: at least the 3 replicas that the benchmarks use, and at most the 5 that a stream can have.
fn cluster_size(text: &str) -> Result<usize> {
    match text.parse() {
        Ok(nodes @ 3..=5) => Ok(nodes),
        _ => bail!("{text:?} is not 3 to 5 nodes"),
    }
}

fn select_rows(all: Vec<Row>, wanted: &[String]) -> Result<Vec<Row>> {
    if let Some(unknown) = wanted
        .iter()
        .find(|name| all.iter().all(|row| row.name != **name))
    {
        let known: Vec<&str> = all.iter().map(|row| row.name).collect();
        bail!("unknown row {unknown:?}; allowed: {}", known.join(", "));
    }
    Ok(all
        .into_iter()
        .filter(|row| wanted.is_empty() || wanted.iter().any(|name| name == row.name))
        .collect())
}

fn compare_row(row: &Row, brokers: &[Broker], args: &Args, progress: &Progress) -> Result<RowResult> {
    let mut outcome = RowResult {
        row: row.name,
        work: row.title(),
        brokers: brokers.iter().map(|_| Runs::default()).collect(),
    };
    for number in 1..=args.runs {
        for (broker, runs) in brokers.iter().zip(&mut outcome.brokers) {
            let running = broker.start()?;
            if args.kafka {
                rows::warm_kafka(&running.target(), args.warm_up, progress)
                    .with_context(|| format!("warming {} up", broker.name))?;
            }
            let result = row.job.run(&running.target(), progress).and_then(|report| {
                if report.is_paced_publishing() {
                    // Fixed-rate runs report lost messages in their own column, so loss does not fail the run.
                    Ok(report)
                } else {
                    report.check().map(|()| report)
                }
            });
            match result {
                Ok(report) => {
                    progress.note(&format!("{} run {number}: {report}", broker.name));
                    runs.reports.push(report);
                }
                Err(error) => {
                    progress.note(&format!("{} run {number}: {error:#}", broker.name));
                    runs.failures.push(format!("run {number}: {error:#}"));
                }
            }
            running
                .stop()
                .with_context(|| format!("stopping {}", broker.name))?;
        }
    }
    Ok(outcome)
}

fn check_all_rows_succeeded(comparison: &Comparison) -> Result<()> {
    for outcome in &comparison.rows {
        for (name, runs) in comparison.names.iter().zip(&outcome.brokers) {
            if runs.reports.is_empty() {
                bail!("{}: no run with {name} succeeded", outcome.work);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_selected_by_name() {
        let all = || rows::core_nats(Duration::from_secs(1));
        let names = |wanted: &[&str]| {
            let wanted: Vec<String> = wanted.iter().map(|&name| name.to_owned()).collect();
            select_rows(all(), &wanted).map(|rows| rows.iter().map(|row| row.name).collect::<Vec<_>>())
        };
        assert_eq!(names(&[]).unwrap().len(), all().len());
        assert_eq!(names(&["idle", "1:100"]).unwrap(), ["1:100", "idle"]);
        let error = names(&["2:2"]).unwrap_err().to_string();
        assert!(
            error.starts_with("unknown row \"2:2\"; allowed: 1:1-16, "),
            "{error}"
        );
    }
}
