//! The table of all configuration keys: name, type, bounds, description, and the field that holds the value.
//!
//! Parsing, `--print-config`, the reference, flags and environment variables all derive from it. Defaults are not repeated here:
//! they come from the options' `Default` implementations.

mod amqp;
mod auth;
mod bridges;
mod cluster;
mod fields;
mod fixtures;
mod http;
mod issuers;
mod kafka;
mod leaf_remotes;
mod leafnodes;
mod listener;
mod mqtt;
mod nats;
mod nats_auth;
mod permissions;
mod rules;
mod sharing;
mod stomp;
mod streams;
pub mod telemetry;
mod tiered_storage;

use mainstem_monitoring::config::AdminConfig;
use tracing_subscriber::EnvFilter;

use self::fields::{FieldValue, at, empty_is_unset, section};
pub use self::rules::host_of_url;
use self::rules::{DIRECTORY, FILE, HOST, PATH_PREFIX, WORD};
use super::kind::{Kind, Rule, Value};
use super::schema::{Field, Key, Records};
use crate::memory_plan::MIN_LIMIT_BYTES;
use crate::options::{LimitsOptions, LogFormat, LogLevel, LogOptions, Options};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 3_600_000;
const TIB: u64 = 1 << 40;
/// Upper bound of storage size settings.
const MAX_BYTES: u64 = 1024 * TIB;
const GIB: u64 = 1 << 30;
const MIB: u64 = 1 << 20;
const KIB: u64 = 1 << 10;
const MAX_COUNT: u64 = u32::MAX as u64;

/// Every key of the configuration.
pub static ROOT: &[Key<Options>] = &[
    Key::optional(
        "server_name",
        Kind::Text(WORD),
        empty_is_unset!(Options, nats.server_name),
        "the host name, with a random suffix in a cluster; NATS clients of a single node see the server ID",
        "Name of this server, shown to clients and in monitoring.",
    )
    .flag("server-name"),
    Key::value(
        "data_dir",
        Kind::Text(DIRECTORY),
        at!(Options, data_dir),
        "Data directory; created if missing. A relative path is resolved against the working directory.",
    )
    .flag("data-dir"),
    Key::optional(
        "pid_file",
        Kind::Text(FILE),
        at!(Options, pid_file),
        "none",
        "File to write the process ID to.",
    )
    .flag("pid-file"),
    Key::optional(
        "ports_file_dir",
        Kind::Text(DIRECTORY),
        at!(Options, ports_file_dir),
        "none",
        "Directory in which to write a JSON file with the client, WebSocket and monitoring addresses.",
    ),
    Key::value(
        "drain_timeout",
        Kind::Duration { min: 0, max: HOUR_MS },
        at!(Options, drain_timeout_ms),
        "Timeout for draining connections after SIGTERM. A second SIGTERM stops the broker immediately.",
    )
    .flag("drain-timeout"),
    Key::optional(
        "reload_interval",
        Kind::Duration {
            min: 100,
            max: 24 * HOUR_MS,
        },
        at!(Options, reload_interval_ms),
        "reload only on SIGHUP",
        "How often to check the configuration, password and certificate files. A change triggers a reload, like SIGHUP.",
    ),
    Key::tree(
        "nats",
        section!(Options, nats, nats::NATS),
        "NATS protocol settings.",
    ),
    Key::tree(
        "mqtt",
        section!(Options, mqtt, mqtt::MQTT),
        "MQTT protocol settings.",
    ),
    Key::tree(
        "stomp",
        section!(Options, stomp, stomp::STOMP),
        "STOMP protocol settings.",
    ),
    Key::tree(
        "amqp",
        section!(Options, amqp, amqp::AMQP),
        "AMQP 0-9-1 and AMQP 1.0 protocol settings.",
    ),
    Key::tree(
        "kafka",
        section!(Options, kafka, kafka::KAFKA),
        "Kafka protocol settings.",
    ),
    Key::tree("http", &http::GATEWAY, "HTTP gateway settings."),
    Key::tree("rest", &http::REST, "Kafka REST proxy settings."),
    Key::tree("registry", &http::REGISTRY, "Schema registry settings."),
    Key::tree(
        "console",
        &http::CONSOLE,
        "Web console and administration API settings.",
    ),
    Key::tree(
        "management",
        &http::MANAGEMENT,
        "RabbitMQ management API settings.",
    ),
    Key::tree(
        "leafnodes",
        section!(Options, leaf, leafnodes::LEAFNODES),
        "Leaf nodes: links to a hub, and the port on which a hub accepts them.",
    ),
    Key::tree(
        "bridges",
        &Records {
            keys: bridges::BRIDGE,
            get: |options: &Options| options.bridges.clone(),
            push: |options, bridge| bridges::push(&mut options.bridges, bridge),
            fresh: Default::default,
        },
        "Bridges to other MQTT brokers.",
    ),
    Key::tree(
        "fixtures",
        section!(Options, fixtures, fixtures::FIXTURES),
        "Declarations and generated traffic from YAML files.",
    ),
    Key::tree(
        "streams",
        section!(Options, streams, streams::STREAMS),
        "Stream storage under data_dir, and its limits.",
    ),
    Key::tree(
        "tiered_storage",
        section!(Options, tiered_storage, tiered_storage::TIERED_STORAGE),
        "The S3-compatible bucket for topics with remote.storage.enable. Changes need a restart.",
    ),
    Key::tree(
        "cluster",
        section!(Options, cluster, cluster::CLUSTER),
        "Clustering and replication.",
    ),
    Key::tree(
        "admin",
        section!(Options, admin, ADMIN),
        "Monitoring, health and metrics over HTTP.",
    ),
    Key::tree(
        "telemetry",
        section!(Options, telemetry, telemetry::TELEMETRY),
        "Export of spans and metrics to an OpenTelemetry collector. The standard OTEL_* variables fill in unset keys.",
    ),
    Key::tree(
        "limits",
        section!(Options, limits, LIMITS),
        "Thread and memory limits shared by all protocols.",
    ),
    Key::tree(
        "auth",
        section!(Options, auth, auth::AUTH),
        "Authentication and authorization. Disabled unless a token, users, issuers or an operator are configured.",
    ),
    Key::tree(
        "log",
        section!(Options, log, LOG),
        "Log destination, format and level.",
    ),
];

static ADMIN: &[Key<AdminConfig>] = &[
    Key::optional(
        "host",
        Kind::Text(HOST),
        at!(AdminConfig, host),
        "127.0.0.1, except in the container image",
        "Bind address for monitoring and metrics. Neither requires authentication: keep it private.",
    )
    .restricts_access()
    .flag("admin-host"),
    Key::optional(
        "port",
        Kind::Port,
        at!(AdminConfig, port),
        "no monitoring",
        "HTTP port for monitoring, health checks and metrics.",
    )
    .flag("admin-port"),
    Key::optional(
        "metrics_port",
        Kind::Port,
        at!(AdminConfig, metrics_port),
        "/metrics is served only on the monitoring port",
        "Additional port that serves only /metrics and /healthz. `--metrics` without a port keeps the configured ports, or \
         serves metrics on 8222 if both are off.",
    )
    .flag("metrics"),
    Key::value(
        "tls",
        Kind::Switch,
        at!(AdminConfig, tls),
        "Serve over TLS with the certificate of nats.tls.",
    ),
    Key::optional(
        "base_path",
        Kind::Text(PATH_PREFIX),
        empty_is_unset!(AdminConfig, base_path),
        "no prefix",
        "Path prefix for the monitoring endpoints.",
    ),
];

static LIMITS: &[Key<LimitsOptions>] = &[
    Key::value(
        "cores",
        Kind::Count { min: 0, max: 1024 },
        at!(LimitsOptions, pools.cores),
        "Cores that thread pools and Raft groups are sized for. 0: those within the CPU affinity and cgroup quota, at most one per 64 MiB of limits.memory.",
    ),
    Key::value(
        "workers",
        Kind::Count { min: 0, max: 1024 },
        at!(LimitsOptions, workers),
        "Worker threads for client connections. 0: one per core.",
    )
    .flag("workers"),
    Key::value(
        "service_threads",
        Kind::Count { min: 0, max: 1024 },
        at!(LimitsOptions, pools.service_threads),
        "Threads for Kafka and HTTP connections, TLS handshakes and cluster links. 0: one per core, at least 2.",
    ),
    Key::value(
        "stream_threads",
        Kind::Count { min: 0, max: 1024 },
        at!(LimitsOptions, pools.stream_threads),
        "Threads for Raft groups and consumers. 0: one per core; with up to two cores, 1 on a standalone node and 2 in a cluster.",
    ),
    Key::value(
        "reader_threads",
        Kind::Count { min: 0, max: 1024 },
        at!(LimitsOptions, pools.reader_threads),
        "Threads for disk reads. 0: one per core, at least 4.",
    ),
    Key::value(
        "compute_threads",
        Kind::Count { min: 0, max: 1024 },
        at!(LimitsOptions, pools.compute_threads),
        "Threads for password hashes, and as many for schemas. 0: half the cores, at least 2.",
    ),
    Key::value(
        "storage_jobs",
        Kind::Count { min: 0, max: 1024 },
        at!(LimitsOptions, pools.storage_jobs),
        "Concurrent RocksDB flushes and compactions. 0: half the cores, at least 2.",
    ),
    Key::value(
        "stream_groups",
        Kind::Count {
            min: 0,
            max: mainstem_streams::MAX_STANDALONE_GROUPS as u64,
        },
        at!(LimitsOptions, pools.stream_groups),
        "Raft groups that a standalone node spreads new streams and partitions over. 0: one per two cores, up to 13.",
    ),
    Key::optional(
        "memory",
        Kind::Size {
            min: MIN_LIMIT_BYTES as u64,
            max: 64 * TIB,
        },
        at!(LimitsOptions, memory_bytes),
        "the cgroup's limit, or else the RAM",
        "The node's memory limit, from which the defaults of all caches, budgets and memory streams follow.",
    ),
    Key::optional(
        "max_pending",
        Kind::Size {
            min: 64 * KIB,
            max: 4 * GIB,
        },
        at!(LimitsOptions, max_pending_bytes),
        "half of limits.output_budget or the largest message, up to 64 MiB",
        "Maximum outbound bytes buffered per connection before the client is disconnected as a slow consumer.",
    ),
    Key::optional(
        "worker_queue",
        Kind::Size {
            min: MIB,
            max: 4 * GIB,
        },
        at!(LimitsOptions, worker_queue_bytes),
        "a share of limits.memory, up to 16 MiB",
        "Maximum bytes queued between two workers before backpressure is applied to publishers.",
    ),
    Key::optional(
        "route_cache_entries",
        Kind::Count {
            min: 64,
            max: 16 << 20,
        },
        at!(LimitsOptions, route_cache_entries),
        "a share of limits.memory, up to 65,536",
        "Maximum subjects in each worker's routing cache.",
    ),
    Key::optional(
        "request_budget",
        Kind::Size { min: MIB, max: TIB },
        at!(LimitsOptions, request_budget_bytes),
        "a share of limits.memory, up to 256 MiB",
        "Memory for large requests that are being received, across all connections of the node. Above it, their senders are slowed down.",
    ),
    Key::optional(
        "output_budget",
        Kind::Size { min: MIB, max: TIB },
        at!(LimitsOptions, output_budget_bytes),
        "an eighth of limits.memory, and at least twice a configured limits.max_pending",
        "Memory for the unread output of all connections. As it fills, stored messages wait, publishers are throttled, and the clients with the largest backlogs are disconnected.",
    ),
];

static LOG: &[Key<LogOptions>] = &[
    Key::value(
        "format",
        Kind::Choice(&["text", "json", "nats-server"]),
        Field {
            get: |log: &LogOptions| {
                let word = match log.format {
                    LogFormat::Text => "text",
                    LogFormat::Json => "json",
                    LogFormat::NatsServer => "nats-server",
                };
                Value::Text(word.to_owned())
            },
            set: |log: &mut LogOptions, value: Value| {
                log.format = match value.as_text() {
                    "json" => LogFormat::Json,
                    "nats-server" => LogFormat::NatsServer,
                    _ => LogFormat::Text,
                }
            },
        },
        "Log format: plain text, JSON, or nats-server's format.",
    )
    .flag("log-format"),
    Key::value(
        "level",
        Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
        Field {
            get: |log: &LogOptions| {
                let word = match log.level {
                    _ if log.trace => "trace",
                    _ if log.debug => "debug",
                    LogLevel::Error => "error",
                    LogLevel::Warn => "warn",
                    LogLevel::Info => "info",
                };
                Value::Text(word.to_owned())
            },
            set: |log: &mut LogOptions, value: Value| {
                let level = value.as_text();
                log.trace = level == "trace";
                log.debug = log.trace || level == "debug";
                log.level = match level {
                    "error" => LogLevel::Error,
                    "warn" => LogLevel::Warn,
                    _ => LogLevel::Info,
                };
            },
        },
        "Minimum log level; trace logs every protocol line.",
    )
    .flag("log-level"),
    Key::optional(
        "filter",
        Kind::Text(Rule {
            allowed: "a filter such as info,front_nats=debug",
            accepts: |text| !text.is_empty() && EnvFilter::try_new(text).is_ok(),
        }),
        at!(LogOptions, filter),
        "log.level applies",
        "Per-module log levels. Overrides log.level.",
    ),
    Key::optional(
        "file",
        Kind::Text(FILE),
        at!(LogOptions, file),
        "standard error",
        "Log file to append to. SIGUSR1 reopens it after rotation.",
    )
    .flag("log-file"),
    Key::value(
        "time",
        Kind::Switch,
        at!(LogOptions, time),
        "Prefix each line with a timestamp.",
    ),
    Key::value(
        "utc",
        Kind::Switch,
        at!(LogOptions, utc),
        "Use UTC timestamps instead of local time.",
    ),
];
