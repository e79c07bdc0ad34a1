//! `mainstem fixtures`.

use std::io::{BufWriter, ErrorKind, Write as _};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use mainstem_cli::errln;

use crate::exit::{Exit, Failure};

#[derive(Debug, Args)]
pub struct Fixtures {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Validate fixtures, and render the first messages of each entry
    Check {
        /// Files or directories
        #[arg(required = true)]
        paths: Vec<PathBuf>,
    },
    /// Print the messages that a broker would send, as JSON lines
    Preview {
        /// Files or directories
        #[arg(required = true)]
        paths: Vec<PathBuf>,
        /// Number of messages
        #[arg(long, short = 'n', default_value_t = 10)]
        count: u64,
        /// Override the files' seeds
        #[arg(long)]
        seed: Option<u64>,
    },
}

pub fn run(Fixtures { verb }: &Fixtures) -> Result<Exit, Failure> {
    let (Verb::Check { paths } | Verb::Preview { paths, .. }) = verb;
    let loaded = mainstem_fixtures::load(paths);
    loaded.warnings().for_each(|warning| errln!("warning: {warning}"));
    let lines = loaded.errors();
    let summary = loaded.summary();
    if !lines.is_empty() {
        return Err(Failure {
            exit: Exit::Config,
            lines,
        });
    }
    if summary.is_empty() {
        return Err(Failure::new(Exit::NoInput, "no .yaml, .yml or .json files found"));
    }
    let written = match verb {
        Verb::Check { .. } => writeln!(std::io::stdout(), "{}", summary.join("\n")),
        Verb::Preview { count, seed, .. } => loaded
            .preview(*count, *seed, BufWriter::new(std::io::stdout()))
            .map(drop),
    };
    match written {
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            Err(Failure::new(Exit::Config, error.to_string()))
        }
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::new(Exit::IoError, error.to_string()))
        }
        _ => Ok(Exit::Ok),
    }
}
