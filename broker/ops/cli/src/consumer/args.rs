//! Arguments of `mainstem consumer`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use jiff::Timestamp;

use crate::args::{Client, duration};
use crate::position::Position;

#[derive(Debug, Args)]
pub struct Consumer {
    #[command(flatten)]
    pub client: Client,
    #[command(subcommand)]
    pub(super) verb: Verb,
}

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// List consumers and their lag
    Ls {
        /// Only those of this stream [default: all streams but queues and the broker's own]
        #[arg(value_parser = name)]
        stream: Option<String>,
    },
    /// Show a consumer's configuration and state
    Info(Name),
    /// Create a durable consumer
    Create {
        #[command(flatten)]
        consumer: Name,
        /// earliest, latest, a stream sequence, or a time such as 2026-01-31T12:00:00Z [default: earliest]
        #[arg(long, value_name = "position")]
        from: Option<Position>,
        /// Acknowledgement policy [default: explicit]
        #[arg(long, value_name = "policy", value_parser = ["explicit", "all", "none"])]
        ack: Option<String>,
        /// Share the messages of a push consumer among this queue group
        #[arg(long, value_name = "name", requires = "deliver_subject")]
        deliver_group: Option<String>,
        #[command(flatten)]
        settings: Settings,
    },
    /// Change a consumer's settings, and keep those that no flag names
    Update {
        #[command(flatten)]
        consumer: Target,
        #[command(flatten)]
        settings: Settings,
    },
    /// Delete a consumer and its position
    Rm {
        #[command(flatten)]
        consumer: Target,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Stop deliveries, by default until `resume`
    Pause {
        #[command(flatten)]
        consumer: Target,
        /// For this long
        #[arg(long = "for", value_name = "time", value_parser = duration, conflicts_with = "until")]
        duration: Option<u64>,
        /// Until this time, such as 2026-01-31T12:00:00Z
        #[arg(long, value_name = "time")]
        until: Option<Timestamp>,
    },
    /// End a pause
    Resume(Name),
    /// Move a consumer, and discard its pending acknowledgements
    Reset {
        #[command(flatten)]
        consumer: Target,
        /// earliest, latest, a stream sequence, or a time such as 2026-01-31T12:00:00Z
        #[arg(long, value_name = "position")]
        to: Position,
        /// Print the new position, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub(super) struct Name {
    #[arg(value_parser = name)]
    pub stream: String,
    #[arg(value_parser = name)]
    pub name: String,
}

/// A consumer to change.
#[derive(Debug, Args)]
pub(super) struct Target {
    #[command(flatten)]
    pub consumer: Name,
    /// Also if the stream holds a queue or the broker's own state, which this can damage
    #[arg(long)]
    pub allow_internal: bool,
}

/// The settings that can be changed later.
#[derive(Debug, Args)]
pub(super) struct Settings {
    /// Comma-separated subjects to deliver; an empty value for all
    #[arg(long, value_name = "subjects", value_delimiter = ',')]
    pub filter: Option<Vec<String>>,
    /// How long to wait for an acknowledgement before redelivering
    #[arg(long, value_name = "time", value_parser = duration)]
    pub ack_wait: Option<u64>,
    /// Maximum deliveries of a message; -1 for no limit
    #[arg(long, value_name = "count", allow_negative_numbers = true)]
    pub max_deliver: Option<i64>,
    /// Maximum unacknowledged messages; -1 for no limit
    #[arg(long, value_name = "count", allow_negative_numbers = true)]
    pub max_ack_pending: Option<i64>,
    /// Push messages to this subject, instead of waiting for pulls
    #[arg(long, value_name = "subject")]
    pub deliver_subject: Option<String>,
    /// Delete the consumer after this long without clients
    #[arg(long, value_name = "time", value_parser = duration)]
    pub inactive_threshold: Option<u64>,
    /// Free-form description
    #[arg(long, value_name = "text")]
    pub description: Option<String>,
    /// JetStream consumer configuration file (JSON); flags override it
    #[arg(long, value_name = "file")]
    pub config: Option<PathBuf>,
}

/// Validates a stream or consumer name. It becomes a token of the request's subject, which a dot or a space would alter.
fn name(text: &str) -> Result<String, &'static str> {
    mainstem_streams_model::config::is_valid_name(text)
        .then(|| text.to_owned())
        .ok_or("a name has no whitespace, dots, slashes, * or >")
}
