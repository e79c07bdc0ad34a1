//! The resolved options of the process. Every configuration source (YAML, flags, environment, nats-server's format) is converted
//! to them, and the startup code reads nothing else.

mod tls;

use std::ffi::OsString;
use std::path::PathBuf;

use front_amqp::config::AmqpConfig;
use front_http_common::{Api, HttpConfig};
use front_kafka::config::KafkaConfig;
use front_mqtt::config::MqttConfig;
use front_nats::config::NatsConfig;
use front_nats::leaf::LeafConfig;
use front_stomp::config::StompConfig;
use mainstem_bridge::config::BridgeConfig;
use mainstem_bucket::TieredStorageConfig;
use mainstem_core::config::AuthConfig;
use mainstem_core::pools::Pools;
use mainstem_monitoring::config::AdminConfig;
use mainstem_net::config::TlsConfig;
use mainstem_otlp::config::TelemetryConfig;
use mainstem_streams::ZONE_TAG;
use mainstem_transport::{Login, Secret};

/// All resolved settings that the broker starts with.
#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    /// Selects the log messages and the signal handling.
    pub personality: Personality,
    pub nats: NatsConfig,
    pub mqtt: MqttConfig,
    pub stomp: StompConfig,
    pub amqp: AmqpConfig,
    pub kafka: KafkaConfig,
    /// In the order of [`Api::ALL`].
    pub http: [HttpConfig; Api::ALL.len()],
    pub leaf: LeafConfig,
    /// Bridges to other MQTT brokers.
    pub bridges: Vec<BridgeConfig>,
    pub fixtures: FixturesOptions,
    pub auth: AuthConfig,
    pub admin: AdminConfig,
    pub telemetry: TelemetryConfig,
    pub limits: LimitsOptions,
    pub log: LogOptions,
    /// Directory of all persistent data. Default `./mainstem-data`.
    pub data_dir: PathBuf,
    /// File to write the process ID to, digits only.
    pub pid_file: Option<PathBuf>,
    /// Directory for `nats-server_<pid>.ports` (JSON: nats, monitoring, cluster, websocket).
    pub ports_file_dir: Option<PathBuf>,
    /// Time limit for draining connections after SIGTERM. Default 6,000 ms, because `docker stop` allows ten seconds for the
    /// entire shutdown.
    pub drain_timeout_ms: u64,
    /// Interval between checks of the configuration files for changes; `None` (the default): never.
    pub reload_interval_ms: Option<u64>,
    /// The file these options came from.
    pub config_file: Option<PathBuf>,
    /// The file's `sha256:...` digest, as nats-server prints it at startup. Default `None`.
    pub config_digest: Option<String>,
    /// In nats-server mode, the arguments without the program name, which a reload reapplies over the file. Default empty.
    pub command_line: Vec<OsString>,
    pub streams: StreamsOptions,
    pub tiered_storage: TieredStorageConfig,
    pub cluster: ClusterOptions,
    /// Warnings to log at startup, such as for unsupported directives.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FixturesOptions {
    pub dir: Option<PathBuf>,
    pub user: Option<String>,
}

/// Thread and memory settings. The [memory plan](crate::memory_plan) derives each size that is `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitsOptions {
    /// 0: one per core.
    pub workers: usize,
    pub pools: Pools,
    /// The node's memory limit; `None`: that of the cgroup, or the RAM.
    pub memory_bytes: Option<usize>,
    pub max_pending_bytes: Option<usize>,
    pub worker_queue_bytes: Option<usize>,
    pub route_cache_entries: Option<usize>,
    pub request_budget_bytes: Option<usize>,
    pub output_budget_bytes: Option<usize>,
}

/// Whether the process behaves as Mainstem or emulates nats-server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Personality {
    /// `mainstem serve`.
    Mainstem,
    /// Started as `nats-server`, with its log messages and signals (SIGTERM stops immediately, SIGUSR2 drains).
    NatsServer,
}

/// Stream storage settings and limits. All sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamsOptions {
    /// Default true; in nats-server mode, false unless JetStream is enabled.
    pub enabled: bool,
    /// Disk limit for the streams of all accounts; `None`: a share of the disk, computed at startup.
    pub max_store_bytes: Option<u64>,
    /// Limit for the memory streams of all accounts; `None`: from the memory plan, like the sizes of the caches.
    pub max_memory_bytes: Option<u64>,
    /// Domain of the API (`$JS.<domain>.API`). Default none.
    pub domain: Option<String>,
    /// Reject API requests with unknown fields. Default true.
    pub strict: bool,
    /// Size of the in-memory cache of recently appended log entries.
    pub tail_bytes: Option<usize>,
    /// Size from which a commit is written to a blob file. By default the store chooses by the load, and by what fsyncs cost.
    pub blob_threshold_bytes: Option<usize>,
    /// Size of the read cache for older parts of the log.
    pub log_cache_bytes: Option<usize>,
    /// Size of the index block cache.
    pub index_cache_bytes: Option<usize>,
    /// Nothing is stored while free disk space is below this; `None`: derived from the disk's size.
    pub min_free_bytes: Option<u64>,
    /// Percentage of deleted data above which a log segment is compacted. Default 50.
    pub max_garbage_percent: u32,
    /// Time between scrubs; 0: only on request. Default 7 days.
    pub scrub_interval_ms: u64,
    /// Bytes that a scrub reads per second; 0: unlimited. Default 8 MiB.
    pub scrub_bytes_per_s: u64,
    /// Limits on individual streams and consumers, in any account.
    pub limits: StreamLimits,
    /// Accounts with explicit settings. All others follow `others_enabled`.
    pub accounts: Vec<AccountStreams>,
    /// Whether unlisted accounts have streams, without limits. Default true.
    pub others_enabled: bool,
}

/// Cluster membership and transport settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterOptions {
    /// Nodes of another cluster are refused. Default `mainstem`.
    pub name: String,
    /// `host:port` that other nodes connect to; `None`: the node is standalone.
    pub listen: Option<String>,
    /// `host:port` by which other nodes reach this one; `None`: the address bound.
    pub advertise: Option<String>,
    /// `host:port` of the cluster's nodes, optionally including this one.
    pub peers: Vec<String>,
    /// The peer that is required to bootstrap a new cluster; `None`: any majority of `peers` can.
    pub founder: Option<String>,
    pub tags: Vec<String>,
    pub zone: Option<String>,
    /// Number of Raft groups that each node leads. Default 0: one per core, at most 8.
    pub groups_per_node: usize,
    /// Rate limit for all snapshots that this node sends; 0: no limit. Default 64 MiB/s.
    pub snapshot_bytes_per_s: u64,
    /// Limit on the log bytes retained only for lagging replicas; 0: no limit. Default 8 GiB.
    pub max_lag_bytes: u64,
    /// Whether queue groups prefer members on the publisher's node.
    pub prefer_local_queue_members: bool,
    /// The secret that nodes prove to each other. Use [`load_secret`](Self::load_secret).
    pub secret: Option<Secret>,
    pub secret_file: Option<PathBuf>,
    /// The operator trusts every host that can reach the cluster port.
    pub is_insecure: bool,
    /// Mutual TLS between nodes.
    pub tls: Option<ClusterTls>,
    /// Credentials that other nodes must present; `None`: none.
    pub login: Option<Login>,
    /// Credentials that this node presents to its peers.
    pub own_login: Option<Login>,
}

/// PEM files for mutual TLS between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterTls {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    /// The CA that signed the certificates of all nodes.
    pub ca_file: PathBuf,
}

impl ClusterTls {
    /// Returns the equivalent listener settings, which require a client certificate.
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

/// The shortest cluster secret. Whoever records a handshake can try guesses offline.
const MIN_SECRET_BYTES: usize = 16;

impl ClusterOptions {
    /// Returns the shared secret, from its key or its file.
    ///
    /// # Errors
    /// Both are set, the file cannot be read, or the secret is too short.
    pub fn load_secret(&self) -> Result<Option<Secret>, String> {
        let secret = match (&self.secret, &self.secret_file) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => return Err("cannot be combined with cluster.secret".to_owned()),
            (Some(secret), None) => secret.clone(),
            (None, Some(file)) => Secret(
                crate::secret::read_file(file).map_err(|reason| format!("{}: {reason}", file.display()))?,
            ),
        };
        if secret.0.len() < MIN_SECRET_BYTES {
            return Err(format!(
                "the secret is too short; allowed: at least {MIN_SECRET_BYTES} random characters, as from `openssl rand -hex 32`"
            ));
        }
        Ok(Some(secret))
    }

    /// The node's tags, starting with its zone tag.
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
            prefer_local_queue_members: false,
            secret: None,
            secret_file: None,
            is_insecure: false,
            tls: None,
            login: None,
            own_login: None,
        }
    }
}

impl StreamsOptions {
    /// Returns a copy in which the settings that a reload can change are taken from `other`.
    pub fn with_reloadable_from(&self, other: &Self) -> Self {
        Self {
            max_store_bytes: other.max_store_bytes,
            max_memory_bytes: other.max_memory_bytes,
            accounts: other.accounts.clone(),
            others_enabled: other.others_enabled,
            ..self.clone()
        }
    }
}

/// Limits on the configuration of a stream or consumer; `None`: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamLimits {
    /// Largest `max_ack_pending` of a consumer.
    pub max_ack_pending: Option<u32>,
    /// Maximum batch size of a pull request.
    pub max_request_batch: Option<u32>,
    /// Longest `duplicate_window` of a stream.
    pub max_duplicate_window_ms: Option<u64>,
    /// Maximum publish batches in flight per stream. For this and the other `max_batch_*` fields, `None` selects the default
    /// instead of removing the limit.
    pub max_batch_inflight_per_stream: Option<u32>,
    pub max_batch_inflight_total: Option<u32>,
    pub max_batch_size: Option<u32>,
    pub max_batch_timeout_ms: Option<u64>,
}

/// An account's storage limits; `None`: no limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountStreams {
    pub name: String,
    /// Whether the account can use streams. Default true.
    pub enabled: bool,
    pub max_memory_bytes: Option<u64>,
    pub max_store_bytes: Option<u64>,
    pub max_streams: Option<u32>,
    /// Maximum number of consumers per stream.
    pub max_consumers: Option<u32>,
    /// Largest `max_ack_pending` of a consumer.
    pub max_ack_pending: Option<u32>,
    /// Largest `max_bytes` of a memory stream.
    pub max_memory_stream_bytes: Option<u64>,
    /// Largest `max_bytes` of a stream on disk.
    pub max_store_stream_bytes: Option<u64>,
    /// Require every stream to set `max_bytes`. Default false.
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
            tail_bytes: None,
            blob_threshold_bytes: None,
            log_cache_bytes: None,
            index_cache_bytes: None,
            min_free_bytes: None,
            max_garbage_percent: 50,
            scrub_interval_ms: 7 * 24 * 3_600_000,
            scrub_bytes_per_s: 8 << 20,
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

/// Log destination, format and level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOptions {
    pub format: LogFormat,
    /// File; `None`: standard error.
    pub file: Option<PathBuf>,
    /// Minimum severity, apart from the lines enabled by `debug` and `trace`. Default info.
    pub level: LogLevel,
    /// Enables debug lines.
    pub debug: bool,
    /// Logs every protocol line. Does not imply `debug`.
    pub trace: bool,
    /// A tracing filter such as `info,front_nats=debug`; wins over `level`, `debug` and `trace`.
    pub filter: Option<String>,
    /// Prefix each line with a timestamp. Default true.
    pub time: bool,
    /// Time stamps in UTC (nats-server's `logtime_utc`).
    pub utc: bool,
}

/// Minimum severity of logged lines.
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
            leaf: LeafConfig::default(),
            bridges: Vec::new(),
            fixtures: FixturesOptions::default(),
            auth: AuthConfig::default(),
            admin: AdminConfig::default(),
            telemetry: TelemetryConfig::default(),
            limits: LimitsOptions::default(),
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
            tiered_storage: TieredStorageConfig::default(),
            cluster: ClusterOptions::default(),
            warnings: Vec::new(),
        }
    }
}
