//! Keys of the Kafka frontend.

use front_kafka::config::{ExternalConfig, KafkaConfig};

use super::fields::{FieldValue, at};
use super::nats::TLS;
use super::rules::{HOST, HOST_AND_PORT};
use super::{GIB, HOUR_MS, MAX_COUNT, MIB};
use crate::kind::Kind;
use crate::schema::{Key, Section};

const RETENTION: Kind = Kind::Duration {
    min: 0,
    max: 100 * 365 * 24 * HOUR_MS,
};

pub static KAFKA: &[Key<KafkaConfig>] = &[
    Key::value(
        "enabled",
        Kind::Switch,
        at!(KafkaConfig, enabled),
        "Listen for Kafka clients. Requires streams.enabled.",
    )
    .flag("kafka"),
    Key::optional(
        "host",
        Kind::Text(HOST),
        at!(KafkaConfig, host),
        "all interfaces, or loopback only if anonymous clients are allowed",
        "Bind address for Kafka clients.",
    )
    .flag("kafka-host"),
    Key::optional(
        "port",
        Kind::ProtocolPort,
        at!(KafkaConfig, port),
        "9092, if it is free",
        "Port for Kafka clients. `off` disables Kafka.",
    )
    .flag("kafka-port"),
    Key::optional(
        "advertise",
        Kind::Text(HOST_AND_PORT),
        at!(KafkaConfig, advertise),
        "the bind address, or the address that the client connected to",
        "Address advertised to Kafka clients, if it differs from the bind address.",
    )
    .flag("kafka-advertise"),
    Key::value(
        "max_connections",
        Kind::Count {
            min: 0,
            max: MAX_COUNT,
        },
        at!(KafkaConfig, max_connections),
        "Maximum concurrent connections. 0: no limit.",
    ),
    Key::value(
        "max_request",
        Kind::Size { min: MIB, max: GIB },
        at!(KafkaConfig, max_request_bytes),
        "Maximum size of a produce request.",
    ),
    Key::value(
        "max_batch",
        Kind::Size {
            min: 1024,
            max: 64 * MIB,
        },
        at!(KafkaConfig, max_batch_bytes),
        "Maximum size of a record batch after compression, unless its topic sets `max.message.bytes`.",
    ),
    Key::value(
        "max_fetch",
        Kind::Size { min: MIB, max: GIB },
        at!(KafkaConfig, max_fetch_bytes),
        "Maximum size of the records in a fetch response. At least one batch is always returned.",
    ),
    Key::value(
        "auto_create",
        Kind::Switch,
        at!(KafkaConfig, auto_create),
        "Create a topic automatically when a client with permission to publish to it requests it.",
    ),
    Key::value(
        "partitions",
        Kind::Count { min: 1, max: 10_000 },
        at!(KafkaConfig, partitions),
        "Default number of partitions for new topics.",
    ),
    Key::value(
        "retention",
        RETENTION,
        at!(KafkaConfig, retention_ms),
        "Default `retention.ms` of new topics. 0: unlimited.",
    ),
    Key::value(
        "retention_bytes",
        Kind::Size {
            min: 0,
            max: MIB * GIB,
        },
        at!(KafkaConfig, retention_bytes),
        "Default `retention.bytes` of new topics, per partition. 0: unlimited.",
    ),
    Key::value(
        "offsets_retention",
        RETENTION,
        at!(KafkaConfig, offsets_retention_ms),
        "How long a committed offset is kept after its group stopped reading the topic. 0: forever.",
    ),
    Key::value(
        "max_transaction_timeout",
        Kind::Duration {
            min: 1000,
            max: 24 * HOUR_MS,
        },
        at!(KafkaConfig, max_transaction_ms),
        "Maximum transaction timeout that a producer may request. A failed producer can block read_committed consumers for this long.",
    ),
    Key::value(
        "session_timeout",
        Kind::Duration {
            min: 1000,
            max: HOUR_MS,
        },
        at!(KafkaConfig, session_timeout_ms),
        "Session timeout for consumers with `group.protocol=consumer`, after which their partitions are reassigned.",
    ),
    Key::value(
        "min_session_timeout",
        Kind::Duration {
            min: 100,
            max: 60_000,
        },
        at!(KafkaConfig, min_session_ms),
        "Shortest `session.timeout.ms` that a member of a classic group may request.",
    ),
    Key::value(
        "max_session_timeout",
        Kind::Duration {
            min: 60_000,
            max: 24 * HOUR_MS,
        },
        at!(KafkaConfig, max_session_ms),
        "Longest `session.timeout.ms` that a member of a classic group may request.",
    ),
    Key::value(
        "connect_timeout",
        Kind::Duration {
            min: 10,
            max: HOUR_MS,
        },
        at!(KafkaConfig, connect_timeout_ms),
        "Authentication timeout.",
    ),
    Key::value(
        "idle_timeout",
        Kind::Duration {
            min: 1000,
            max: 24 * HOUR_MS,
        },
        at!(KafkaConfig, idle_timeout_ms),
        "Idle time after which a connection is closed. Clients reconnect on demand.",
    ),
    Key::value(
        "write_deadline",
        Kind::Duration {
            min: 100,
            max: HOUR_MS,
        },
        at!(KafkaConfig, write_deadline_ms),
        "Write timeout, after which a client that is not reading its response is disconnected.",
    ),
    Key::tree(
        "tls",
        &Section {
            keys: TLS,
            get: |kafka: &KafkaConfig| kafka.tls.clone(),
            put: |kafka, tls| kafka.tls = Some(tls),
            fresh: Default::default,
        },
        "TLS for the Kafka port.",
    ),
    Key::tree(
        "external",
        &Section {
            keys: EXTERNAL,
            get: |kafka: &KafkaConfig| kafka.external.clone(),
            put: |kafka, external| kafka.external = Some(external),
            fresh: Default::default,
        },
        "A second listener, for Kafka clients that reach the brokers at other addresses.",
    ),
    super::fixtures::dir_key(at!(KafkaConfig, fixtures_dir)),
];

static EXTERNAL: &[Key<ExternalConfig>] = &[
    Key::optional(
        "host",
        Kind::Text(HOST),
        at!(ExternalConfig, host),
        "all interfaces, or loopback only if anonymous clients are allowed",
        "Bind address of the external listener.",
    ),
    Key::value(
        "port",
        Kind::Port,
        at!(ExternalConfig, port),
        "Port of the external listener. Setting any other `kafka.external` key changes the default to 9094.",
    ),
    Key::optional(
        "advertise",
        Kind::Text(HOST_AND_PORT),
        at!(ExternalConfig, advertise),
        "the bind address, or the address that the client connected to",
        "Address of this node that is advertised to clients of any node's external listener.",
    ),
    Key::tree(
        "tls",
        &Section {
            keys: TLS,
            get: |external: &ExternalConfig| external.tls.clone(),
            put: |external, tls| external.tls = Some(tls),
            fresh: Default::default,
        },
        "TLS for the external listener. It does not inherit kafka.tls.",
    ),
];
