//! Arguments of `mainstem stream`, `mainstem kv`, `mainstem cluster` and `mainstem bridge`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;

use crate::{secret, units};

pub(crate) const DEFAULT_SERVER: &str = "nats://127.0.0.1:4222";

/// How to reach the server, and how to print.
#[derive(Clone, Debug, Args)]
pub struct Client {
    /// Comma-separated server URLs, tried in order: nats://[user:password@|token@]host[:port].
    /// --user and --password override the credentials in a URL
    #[arg(
        long,
        short,
        global = true,
        value_name = "url",
        env = "NATS_URL",
        hide_env_values = true,
        default_value = DEFAULT_SERVER
    )]
    pub server: String,
    /// User name
    #[arg(
        long,
        global = true,
        value_name = "name",
        env = "NATS_USER",
        value_parser = secret::parse_argument
    )]
    pub user: Option<String>,
    /// Password, or a token if --user is not set
    #[arg(
        long,
        global = true,
        value_name = "text",
        env = "NATS_PASSWORD",
        hide_env_values = true,
        value_parser = secret::parse_argument
    )]
    pub password: Option<String>,
    /// Credentials file
    #[arg(long, global = true, value_name = "file", env = "NATS_CREDS")]
    pub creds: Option<PathBuf>,
    /// CA certificates for verifying the server (PEM). Default: the file that `NATS_CA_IF_PRESENT` names, or the system CAs
    #[arg(long, global = true, value_name = "file", env = "NATS_CA")]
    pub tls_ca: Option<PathBuf>,
    /// Client certificate (PEM)
    #[arg(long, global = true, value_name = "file", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM)
    #[arg(long, global = true, value_name = "file", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// File with an NKey seed
    #[arg(long, global = true, value_name = "file")]
    pub nkey: Option<PathBuf>,
    /// JetStream domain
    #[arg(long, global = true, value_name = "name")]
    pub domain: Option<String>,
    /// Connection and request timeout
    #[arg(long, global = true, value_name = "time", default_value = "5s", value_parser = duration)]
    pub timeout: u64,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
}

impl Client {
    pub fn ca_file(&self) -> Option<PathBuf> {
        ca_file(&self.tls_ca)
    }

    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout)
    }
}

/// Returns `--tls-ca`, or else the file that `NATS_CA_IF_PRESENT` names if it is not empty. That variable is for a mounted
/// Kubernetes Secret, whose `ca.crt` may be missing or empty.
pub(crate) fn ca_file(flag: &Option<PathBuf>) -> Option<PathBuf> {
    flag.clone().or_else(|| {
        let file = PathBuf::from(std::env::var_os("NATS_CA_IF_PRESENT")?);
        file.metadata().is_ok_and(|found| found.len() > 0).then_some(file)
    })
}

pub(crate) fn duration(text: &str) -> Result<u64, String> {
    units::parse_duration_ms(text).map_err(|_| "allowed: a duration such as 500ms, 5s, 1h30m, 7d".to_owned())
}

fn size(text: &str) -> Result<u64, String> {
    units::parse_size(text).map_err(|_| "allowed: a size such as 512B, 64KiB, 1GiB".to_owned())
}

/// `mainstem cluster`.
#[derive(Clone, Debug, Args)]
pub struct Cluster {
    #[command(flatten)]
    pub client: Client,
    #[command(subcommand)]
    pub verb: ClusterVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum ClusterVerb {
    /// Show nodes, Raft groups, leaders and replica lag. Requires a system account user
    Status,
    /// Return a draining or leaving node to service. New nodes join automatically when started
    Add {
        /// Node name or ID
        node: String,
    },
    /// Move all replicas off a node. It remains a cluster member but receives no new replicas
    Drain {
        /// Node name or ID
        node: String,
        /// Do not wait for the drain to finish
        #[arg(long)]
        no_wait: bool,
    },
    /// Move all replicas off a node and remove it from the cluster
    Remove {
        /// Node name or ID
        node: String,
        /// Remove an unreachable node immediately
        #[arg(long, short)]
        force: bool,
        /// Accept the loss of streams stored only on this node
        #[arg(long, requires = "force")]
        accept_loss: bool,
        /// Do not wait for the removal to finish
        #[arg(long)]
        no_wait: bool,
    },
    /// Move leaders and clients off a node, which keeps its data, until --end or its next restart
    Maintenance {
        /// Node name or ID
        node: String,
        /// End the maintenance
        #[arg(long)]
        end: bool,
        /// Do not wait for the leaders to move
        #[arg(long, conflicts_with = "end")]
        no_wait: bool,
    },
    /// Balance Raft groups across nodes and crowded streams across leaders, one at a time
    Rebalance,
    /// Verify the stored data of every node, and repair damage from replicas
    Scrub {
        /// Show the current state without starting a scrub
        #[arg(long)]
        status: bool,
    },
    /// Delete a stream's damaged messages that have no good copy, so that its consumers continue
    AcceptLoss {
        /// The stream, as `mainstem cluster scrub --status` names it
        stream: String,
        /// The stream's account, if several have unreadable messages in a stream of this name
        #[arg(long, value_name = "name")]
        account: Option<String>,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Recover from permanent quorum loss: make a stopped node restart as a single-node cluster
    Recover {
        /// The node's data directory; in nats-server mode, `jetstream` under store_dir
        #[arg(value_name = "directory")]
        folder: PathBuf,
        /// Accept the loss of acknowledged writes that this node lacks, and remove the other nodes permanently
        #[arg(long, short)]
        force: bool,
    },
}

/// `mainstem bridge`.
#[derive(Clone, Debug, Args)]
pub struct Bridge {
    #[command(flatten)]
    pub client: Client,
    #[command(subcommand)]
    pub verb: BridgeVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum BridgeVerb {
    /// List MQTT bridges with their node and backlog. Requires a system account user
    Ls,
    /// Print the `connection` blocks of Mosquitto configuration files as a `bridges` section
    Convert {
        /// A mosquitto.conf, and the files of its include_dir
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
}

/// `mainstem stream`.
#[derive(Clone, Debug, Args)]
pub struct Stream {
    #[command(flatten)]
    pub client: Client,
    #[command(subcommand)]
    pub verb: StreamVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum StreamVerb {
    /// List streams. On a terminal, the table omits those behind topics, queues, buckets and the broker's own state
    Ls {
        /// Omit no stream on a terminal either
        #[arg(long, short)]
        all: bool,
        /// Names only
        #[arg(long)]
        names: bool,
        /// Only streams with this subject
        #[arg(long, value_name = "subject")]
        subject: Option<String>,
    },
    /// Show a stream's configuration and state
    Info { name: String },
    /// Create a stream
    Create(Box<CreateStream>),
    /// Change the given settings of a stream, and keep the others. A limit of 0 removes it; a lower one deletes messages
    Update(Box<UpdateStream>),
    /// Delete a stream and all its messages
    Rm {
        name: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
        /// Also if the stream is a topic's partition, a queue or the broker's own state, which this can damage
        #[arg(long)]
        allow_internal: bool,
    },
    /// Delete messages from a stream
    Purge {
        name: String,
        /// Only messages on this subject
        #[arg(long, value_name = "subject")]
        subject: Option<String>,
        /// Only messages before this sequence
        #[arg(long, value_name = "seq", conflicts_with = "keep")]
        seq: Option<u64>,
        /// Keep this many of the newest messages
        #[arg(long, value_name = "count")]
        keep: Option<u64>,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
        /// Also if the stream is a topic's partition, a queue or the broker's own state, which this can damage
        #[arg(long)]
        allow_internal: bool,
    },
    /// Print messages as they arrive
    Tail {
        name: String,
        /// Only messages on this subject
        #[arg(long, value_name = "subject")]
        subject: Option<String>,
        /// Start with this many of the newest messages
        #[arg(long, short = 'n', value_name = "count", default_value_t = 10)]
        last: u64,
        /// Start at this sequence number
        #[arg(long, value_name = "seq", conflicts_with = "last")]
        seq: Option<u64>,
        /// Exit after the last stored message instead of waiting for new ones
        #[arg(long)]
        no_follow: bool,
    },
}

/// `mainstem stream create`.
#[derive(Clone, Debug, Args)]
pub struct CreateStream {
    pub name: String,
    /// Comma-separated subjects to store [default: the stream name]
    #[arg(long, value_name = "subjects", value_delimiter = ',')]
    pub subjects: Vec<String>,
    /// Storage type
    #[arg(long, value_enum, default_value_t = Storage::File)]
    pub storage: Storage,
    /// Retention policy
    #[arg(long, value_enum, default_value_t = Retention::Limits)]
    pub retention: Retention,
    /// Which messages to discard when a limit is reached
    #[arg(long, value_enum, default_value_t = Discard::Old)]
    pub discard: Discard,
    #[command(flatten)]
    pub limits: StreamLimits,
    /// Number of replicas
    #[arg(long, value_name = "count", default_value_t = 1)]
    pub replicas: u64,
    /// Disable direct get (allow_direct), which is enabled by default
    #[arg(long)]
    pub no_direct: bool,
    /// Allow the Nats-Rollup header, which replaces earlier messages
    #[arg(long)]
    pub allow_rollup: bool,
    /// Forbid deleting individual messages
    #[arg(long)]
    pub deny_delete: bool,
    /// Forbid purging the stream
    #[arg(long)]
    pub deny_purge: bool,
    /// Free-form description
    #[arg(long, value_name = "text")]
    pub description: Option<String>,
    /// JetStream stream configuration file (JSON); flags with non-default values override it
    #[arg(long, value_name = "file")]
    pub config: Option<PathBuf>,
}

/// `mainstem stream update`.
#[derive(Clone, Debug, Args)]
pub struct UpdateStream {
    pub name: String,
    /// Comma-separated subjects to store, which replace the present ones
    #[arg(long, value_name = "subjects", value_delimiter = ',')]
    pub subjects: Option<Vec<String>>,
    /// Retention policy
    #[arg(long, value_enum)]
    pub retention: Option<Retention>,
    /// Which messages to discard when a limit is reached
    #[arg(long, value_enum)]
    pub discard: Option<Discard>,
    #[command(flatten)]
    pub limits: StreamLimits,
    /// Number of replicas
    #[arg(long, value_name = "count")]
    pub replicas: Option<u64>,
    /// Disable direct get (allow_direct)
    #[arg(long, value_name = "boolean", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub no_direct: Option<bool>,
    /// Allow the Nats-Rollup header, which replaces earlier messages
    #[arg(long, value_name = "boolean", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub allow_rollup: Option<bool>,
    /// Forbid deleting individual messages, permanently
    #[arg(long)]
    pub deny_delete: bool,
    /// Forbid purging the stream, permanently
    #[arg(long)]
    pub deny_purge: bool,
    /// Free-form description
    #[arg(long, value_name = "text")]
    pub description: Option<String>,
    /// File with the JetStream configuration fields to change (JSON); flags override it
    #[arg(long, value_name = "file")]
    pub config: Option<PathBuf>,
    /// Also if the stream is a topic's partition, a queue or the broker's own state, which this can damage
    #[arg(long)]
    pub allow_internal: bool,
    /// Do not ask for confirmation if the change can delete messages
    #[arg(long, short)]
    pub force: bool,
}

#[derive(Clone, Debug, Args)]
pub struct StreamLimits {
    /// Maximum number of messages
    #[arg(long, value_name = "count")]
    pub max_msgs: Option<u64>,
    /// Maximum messages per subject
    #[arg(long, value_name = "count")]
    pub max_msgs_per_subject: Option<u64>,
    /// Maximum total size
    #[arg(long, value_name = "size", value_parser = size)]
    pub max_bytes: Option<u64>,
    /// Maximum message age
    #[arg(long, value_name = "time", value_parser = duration)]
    pub max_age: Option<u64>,
    /// Maximum message size
    #[arg(long, value_name = "size", value_parser = size)]
    pub max_msg_size: Option<u64>,
    /// Maximum number of consumers
    #[arg(long, value_name = "count")]
    pub max_consumers: Option<u64>,
    /// Deduplication window for message IDs
    #[arg(long, value_name = "time", value_parser = duration)]
    pub dupe_window: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Storage {
    File,
    Memory,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Retention {
    Limits,
    Interest,
    Workqueue,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Discard {
    Old,
    New,
}

#[derive(Clone, Debug, Args)]
pub struct BucketLimits {
    /// How long values are kept
    #[arg(long, value_name = "time", value_parser = duration)]
    pub ttl: Option<u64>,
    /// Maximum total size
    #[arg(long, value_name = "size", value_parser = size)]
    pub max_bytes: Option<u64>,
    /// Maximum value size
    #[arg(long, value_name = "size", value_parser = size)]
    pub max_value_size: Option<u64>,
}

/// `mainstem kv`.
#[derive(Clone, Debug, Args)]
pub struct Kv {
    #[command(flatten)]
    pub client: Client,
    #[command(subcommand)]
    pub verb: KvVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum KvVerb {
    /// List buckets, or the keys of one
    Ls { bucket: Option<String> },
    /// Show a bucket's settings and size
    Info { bucket: String },
    /// Create a bucket
    Create {
        bucket: String,
        /// Number of revisions to keep per key
        #[arg(long, value_name = "count", default_value_t = 1)]
        history: u8,
        #[command(flatten)]
        limits: BucketLimits,
        /// Storage type
        #[arg(long, value_enum, default_value_t = Storage::File)]
        storage: Storage,
        /// Number of replicas
        #[arg(long, value_name = "count", default_value_t = 1)]
        replicas: usize,
        /// Free-form description
        #[arg(long, value_name = "text", default_value = "")]
        description: String,
    },
    /// Change the given settings of a bucket, and keep the others. A limit of 0 removes it; a lower one deletes values
    Update {
        bucket: String,
        /// Number of revisions to keep per key
        #[arg(long, value_name = "count", value_parser = clap::value_parser!(u8).range(1..=64))]
        history: Option<u8>,
        #[command(flatten)]
        limits: BucketLimits,
        /// Number of replicas
        #[arg(long, value_name = "count")]
        replicas: Option<usize>,
        /// Free-form description
        #[arg(long, value_name = "text")]
        description: Option<String>,
        /// Do not ask for confirmation if the change can delete messages
        #[arg(long, short)]
        force: bool,
    },
    /// Print a raw value. On a terminal, control characters are escaped
    Get {
        bucket: String,
        key: String,
        /// Get this revision
        #[arg(long, value_name = "revision")]
        revision: Option<u64>,
    },
    /// Put a value and print its revision
    Put {
        bucket: String,
        key: String,
        /// Read from standard input if omitted
        value: Option<String>,
        /// Only if the key does not exist
        #[arg(long, conflicts_with = "revision")]
        create: bool,
        /// Only if the key is at this revision
        #[arg(long, value_name = "revision")]
        revision: Option<u64>,
    },
    /// Delete a key but keep its history
    Del { bucket: String, key: String },
    /// Delete a key and its history, or all keys of a bucket
    Purge {
        bucket: String,
        /// [default: all keys, of which watchers are not notified]
        key: Option<String>,
        /// Do not ask for confirmation before deleting all keys
        #[arg(long, short)]
        force: bool,
    },
    /// Print values as they change
    Watch {
        bucket: String,
        /// A key, or a pattern such as `a.>`
        #[arg(default_value = ">")]
        key: String,
        /// Include earlier revisions
        #[arg(long)]
        history: bool,
        /// Exit after the stored values instead of waiting for updates
        #[arg(long)]
        no_follow: bool,
    },
    /// Print all stored revisions of a key
    History { bucket: String, key: String },
    /// Delete a bucket and all its keys
    Rm {
        bucket: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
}
