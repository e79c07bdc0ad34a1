//! Keys of the Kafka frontend.

use front_kafka::config::{ExternalConfig, KafkaConfig};

use super::fields::{FieldValue, at, optional_section};
use super::listener::{self, tls_key};
use super::rules::HOST_AND_PORT;
use super::{GIB, HOUR_MS, MAX_COUNT, MIB};
use crate::kind::Kind;
use crate::schema::Key;

const RETENTION: Kind = Kind::Duration {
    min: 0,
    max: 100 * 365 * 24 * HOUR_MS,
};

pub static KAFKA: &[Key<KafkaConfig>] = &[
    listener::enabled(
        at!(KafkaConfig, enabled),
        "Listen for Kafka clients. Requires streams.enabled.",
    )
    .flag("kafka"),
    listener::host(at!(KafkaConfig, host), "Bind address for Kafka clients.").flag("kafka-host"),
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
    listener::max_connections(at!(KafkaConfig, max_connections), MAX_COUNT),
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
        "max_transactional_ids",
        Kind::Count {
            min: 1,
            max: 1_000_000,
        },
        at!(KafkaConfig, max_transactional_ids),
        "Maximum transactional IDs per account. A new one then replaces the least recently used one without an open transaction.",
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
    listener::connect_timeout(at!(KafkaConfig, connect_timeout_ms), "Authentication timeout."),
    Key::value(
        "idle_timeout",
        Kind::Duration {
            min: 1000,
            max: 24 * HOUR_MS,
        },
        at!(KafkaConfig, idle_timeout_ms),
        "Idle time after which a connection is closed. Clients reconnect on demand.",
    ),
    listener::write_deadline(
        at!(KafkaConfig, write_deadline_ms),
        "Write timeout, after which a client that is not reading its response is disconnected.",
    ),
    tls_key!(KafkaConfig, "TLS for the Kafka port."),
    Key::tree(
        "external",
        optional_section!(KafkaConfig, external, EXTERNAL),
        "A second listener, for Kafka clients that reach the brokers at other addresses.",
    ),
    super::fixtures::dir_key(at!(KafkaConfig, fixtures_dir)),
];

static EXTERNAL: &[Key<ExternalConfig>] = &[
    listener::host(
        at!(ExternalConfig, host),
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
    tls_key!(
        ExternalConfig,
        "TLS for the external listener. It does not inherit kafka.tls."
    ),
];
