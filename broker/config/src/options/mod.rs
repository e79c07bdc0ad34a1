//! The resolved options of one process: what every way of configuring it (YAML, flags, environment,
//! nats-server's grammar) is turned into, and all that the start-up code reads.

mod tls;

use std::ffi::OsString;
use std::path::PathBuf;

use front_amqp::config::AmqpConfig;
use front_http_common::{Api, HttpConfig};
use front_kafka::config::KafkaConfig;
use front_mqtt::config::MqttConfig;
use front_nats::config::NatsConfig;
use front_stomp::config::StompConfig;
use mainstem_bridge::config::BridgeConfig;
use mainstem_core::config::{AuthConfig, CoreLimits};
use mainstem_monitoring::config::AdminConfig;
use mainstem_net::config::TlsConfig;
use mainstem_streams::ZONE_TAG;
use mainstem_transport::Login;

/// All that `start` needs to know.
#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    /// How the process presents itself: which log lines, which signals.
    pub personality: Personality,
    pub nats: NatsConfig,
    pub mqtt: MqttConfig,
    pub stomp: StompConfig,
    pub amqp: AmqpConfig,
    pub kafka: KafkaConfig,
    /// In the order of [`Api::ALL`].
    pub http: [HttpConfig; Api::ALL.len()],
    /// Bridges to other MQTT brokers.
    pub bridges: Vec<BridgeConfig>,
    pub fixtures: FixturesOptions,
    pub auth: AuthConfig,
    pub admin: AdminConfig,
    pub limits: CoreLimits,
    pub log: LogOptions,
    /// Folder of all that is kept on disk. Default `./mainstem-data`.
    pub data_dir: PathBuf,
    /// File that gets the process id, digits only.
    pub pid_file: Option<PathBuf>,
    /// Folder that gets `nats-server_<pid>.ports` (JSON: nats, monitoring, cluster, websocket).
    pub ports_file_dir: Option<PathBuf>,
    /// How long SIGTERM may take to drain connections. Default 6,000 ms: `docker stop` waits ten seconds for all of the stop.
    pub drain_timeout_ms: u64,
    /// Time between two looks at what a reload would read; `None`: nobody looks. Default `None`.
    pub reload_interval_ms: Option<u64>,
    /// The file these options came from.
    pub config_file: Option<PathBuf>,
    /// `sha256:...` of what that file says, as nats-server prints it when it starts. Default `None`.
    pub config_digest: Option<String>,
    /// Arguments of a process started as `nats-server`, without its name: a reload puts them over the file again.
    /// Default empty.
    pub command_line: Vec<OsString>,
    pub streams: StreamsOptions,
    pub cluster: ClusterOptions,
    /// Things to tell the operator at start (directives that were read and have no effect yet).
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FixturesOptions {
    pub dir: Option<PathBuf>,
    pub user: Option<String>,
}

/// Whose manners the process has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Personality {
    /// `mainstem serve`.
    Mainstem,
    /// Started as `nats-server`: its log lines, and its signals (SIGTERM stops at once, SIGUSR2 drains).
    NatsServer,
}

/// What is stored, and how much of it may be. All sizes in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamsOptions {
    /// Default true; started as `nats-server`: false unless asked for.
    pub enabled: bool,
    /// What the streams of all accounts may hold on disk; `None`: three quarters of what is free there at start.
    pub max_store_bytes: Option<u64>,
    /// What the memory streams of all accounts may hold; `None`: three quarters of the machine's memory.
    pub max_memory_bytes: Option<u64>,
    /// Domain of the API (`$JS.<domain>.API`). Default none.
    pub domain: Option<String>,
    /// Requests with fields that are not known are refused. Default true.
    pub strict: bool,
    /// What was appended last stays in memory: it is read without the disk. Default 64 MiB.
    pub tail_bytes: usize,
    /// Older parts of the log that were read stay in memory. Default 16 MiB.
    pub log_cache_bytes: usize,
    /// Blocks of the index stay in memory. Default 64 MiB.
    pub index_cache_bytes: usize,
    /// Below so much free space nothing is stored until there is more; `None`: as the size of the disk has it.
    pub min_free_bytes: Option<u64>,
    /// Percent of a part of the log that may be deleted messages before it is copied without them. Default 50.
    pub max_garbage_percent: u32,
    /// What single streams and consumers may ask for, whatever their accounts may have.
    pub limits: StreamLimits,
    /// Accounts with a word of their own; all others do as `others_enabled` says.
    pub accounts: Vec<AccountStreams>,
    /// Accounts that are not listed have streams, without limits. Default true.
    pub others_enabled: bool,
}

/// The nodes that this one works with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterOptions {
    /// Nodes of another cluster are refused. Default `mainstem`.
    pub name: String,
    /// `host:port` that other nodes connect to; `None`: the node is alone.
    pub listen: Option<String>,
    /// `host:port` by which other nodes reach this one; `None`: the address bound.
    pub advertise: Option<String>,
    /// `host:port` of nodes, this one's own may be among them.
    pub peers: Vec<String>,
    /// The one of `peers` without which no new cluster begins; `None`: any most of them begin one.
    pub founder: Option<String>,
    pub tags: Vec<String>,
    pub zone: Option<String>,
    /// Groups of replicas that each node leads. Default 0: one a core, 8 at most.
    pub groups_per_node: usize,
    /// Bytes a second of all snapshots that this node sends; 0: no bound. Default 64 MiB.
    pub snapshot_bytes_per_s: u64,
    /// Bytes of the log that are kept for nothing but replicas that lag; 0: no bound. Default 8 GiB.
    pub max_lag_bytes: u64,
    /// TLS between nodes; `None`: who reaches the port may read and write everything.
    pub tls: Option<ClusterTls>,
    /// What other nodes have to show; `None`: nothing.
    pub login: Option<Login>,
    /// What this one shows to them.
    pub shown: Option<Login>,
}

/// Files that nodes prove themselves with, PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterTls {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    /// Who signed the certificates of all nodes.
    pub ca_file: PathBuf,
}

impl ClusterTls {
    /// What a listener has to have for them: nodes ask each other for certificates.
    pub fn settings(&self) -> TlsConfig {
        TlsConfig {
            cert_file: self.cert_file.clone(),
            key_file: self.key_file.clone(),
            ca_file: Some(self.ca_file.clone()),
            verify: true,
            ..TlsConfig::default()
        }
    }
}

impl ClusterOptions {
    /// The node's tags, led by that of its zone.
    pub fn all_tags(&self) -> impl Iterator<Item = String> {
        let zone = self.zone.iter().map(|zone| format!("{ZONE_TAG}{zone}"));
        zone.chain(self.tags.iter().cloned())
    }

    /// The node's zone, from `zone` or a tag.
    pub fn effective_zone(&self) -> Option<String> {
        self.all_tags()
            .find_map(|tag| tag.strip_prefix(ZONE_TAG).map(str::to_owned))
    }
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            name: "mainstem".into(),
            listen: None,
            advertise: None,
            peers: Vec::new(),
            founder: None,
            tags: Vec::new(),
            zone: None,
            groups_per_node: 0,
            snapshot_bytes_per_s: 64 << 20,
            max_lag_bytes: 8 << 30,
            tls: None,
            login: None,
            shown: None,
        }
    }
}

impl StreamsOptions {
    /// The same, but for what a reload takes over while streams run.
    pub fn with_what_changes(&self, other: &Self) -> Self {
        Self {
            max_store_bytes: other.max_store_bytes,
            max_memory_bytes: other.max_memory_bytes,
            accounts: other.accounts.clone(),
            others_enabled: other.others_enabled,
            ..self.clone()
        }
    }
}

/// What a stream or a consumer may ask for; `None`: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamLimits {
    /// Largest `max_ack_pending` of a consumer.
    pub max_ack_pending: Option<u32>,
    /// Messages of one pull request.
    pub max_request_batch: Option<u32>,
    /// Longest `duplicate_window` of a stream.
    pub max_duplicate_window_ms: Option<u64>,
    /// For this and the other limits on batches, `None` means the default.
    pub max_batch_inflight_per_stream: Option<u32>,
    pub max_batch_inflight_total: Option<u32>,
    pub max_batch_size: Option<u32>,
    pub max_batch_timeout_ms: Option<u64>,
}

/// What one account may store; `None`: no limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountStreams {
    pub name: String,
    /// The account has streams at all. Default true.
    pub enabled: bool,
    pub max_memory_bytes: Option<u64>,
    pub max_store_bytes: Option<u64>,
    pub max_streams: Option<u32>,
    /// Consumers of one stream.
    pub max_consumers: Option<u32>,
    /// Largest `max_ack_pending` of a consumer.
    pub max_ack_pending: Option<u32>,
    /// Largest `max_bytes` of a memory stream.
    pub max_memory_stream_bytes: Option<u64>,
    /// Largest `max_bytes` of a stream on disk.
    pub max_store_stream_bytes: Option<u64>,
    /// Every stream has to say its `max_bytes`. Default false.
    pub max_bytes_required: bool,
}

impl Default for StreamsOptions {
    fn default() -> Self {
        Self {
            enabled: true,
            max_store_bytes: None,
            max_memory_bytes: None,
            domain: None,
            strict: true,
            tail_bytes: 16 << 20,
            log_cache_bytes: 16 << 20,
            index_cache_bytes: 64 << 20,
            min_free_bytes: None,
            max_garbage_percent: 50,
            limits: StreamLimits::default(),
            accounts: Vec::new(),
            others_enabled: true,
        }
    }
}

impl Default for AccountStreams {
    fn default() -> Self {
        Self {
            name: String::new(),
            enabled: true,
            max_memory_bytes: None,
            max_store_bytes: None,
            max_streams: None,
            max_consumers: None,
            max_ack_pending: None,
            max_memory_stream_bytes: None,
            max_store_stream_bytes: None,
            max_bytes_required: false,
        }
    }
}

/// Where the log goes and how much of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOptions {
    pub format: LogFormat,
    /// File; `None`: standard error.
    pub file: Option<PathBuf>,
    /// Least severe lines that are written beside those of `debug` and `trace`. Default info.
    pub level: LogLevel,
    /// Debug lines.
    pub debug: bool,
    /// Every protocol line (implies nothing about `debug`).
    pub trace: bool,
    /// A tracing filter such as `info,front_nats=debug`; wins over `level`, `debug` and `trace`.
    pub filter: Option<String>,
    /// Put a time stamp before each line. Default true.
    pub time: bool,
    /// Time stamps in UTC (nats-server's `logtime_utc`).
    pub utc: bool,
}

/// Severity from which on lines are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogLevel {
    Error,
    Warn,
    #[default]
    Info,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            format: LogFormat::default(),
            file: None,
            level: LogLevel::default(),
            debug: false,
            trace: false,
            filter: None,
            time: true,
            utc: false,
        }
    }
}

/// Shape of a log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    #[default]
    Text,
    Json,
    /// nats-server's own: `[pid] 2026/01/02 15:04:05.000000 [INF] text`.
    NatsServer,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            personality: Personality::Mainstem,
            nats: NatsConfig::default(),
            mqtt: MqttConfig::default(),
            stomp: StompConfig::default(),
            amqp: AmqpConfig::default(),
            kafka: KafkaConfig::default(),
            http: Api::ALL.map(HttpConfig::new),
            bridges: Vec::new(),
            fixtures: FixturesOptions::default(),
            auth: AuthConfig::default(),
            admin: AdminConfig::default(),
            limits: CoreLimits::default(),
            log: LogOptions::default(),
            data_dir: PathBuf::from("./mainstem-data"),
            pid_file: None,
            ports_file_dir: None,
            drain_timeout_ms: 6_000,
            reload_interval_ms: None,
            config_file: None,
            config_digest: None,
            command_line: Vec::new(),
            streams: StreamsOptions::default(),
            cluster: ClusterOptions::default(),
            warnings: Vec::new(),
        }
    }
}
