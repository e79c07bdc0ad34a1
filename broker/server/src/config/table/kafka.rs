//! Keys of the Kafka front.

use front_kafka::config::KafkaConfig;

use super::fields::{Slot, at};
use super::nats::TLS;
use super::rules::{HOST, HOST_AND_PORT};
use super::{GIB, HOUR_MS, MAX_COUNT, MIB};
use crate::config::kind::Kind;
use crate::config::schema::{Key, Section};

pub static KAFKA: &[Key<KafkaConfig>] = &[
    Key::value(
        "enabled",
        Kind::Switch,
        at!(KafkaConfig, enabled),
        "Listen for Kafka clients, where there are streams.",
    )
    .flag("kafka"),
    Key::optional(
        "host",
        Kind::Text(HOST),
        at!(KafkaConfig, host),
        "all addresses; without users and tokens those of this machine only",
        "Address that Kafka clients connect to.",
    )
    .flag("kafka-host"),
    Key::optional(
        "port",
        Kind::Count { min: 0, max: 65_535 },
        at!(KafkaConfig, port),
        "9092, if it is free",
        "Port that Kafka clients connect to.",
    )
    .flag("kafka-port"),
    Key::optional(
        "advertise",
        Kind::Text(HOST_AND_PORT),
        at!(KafkaConfig, advertise),
        "the address that is bound, or that a client came by",
        "Address that clients are told to connect to, when they reach the node by another one.",
    )
    .flag("kafka-advertise"),
    Key::value(
        "max_connections",
        Kind::Count {
            min: 0,
            max: MAX_COUNT,
        },
        at!(KafkaConfig, max_connections),
        "Connections at once. 0: no limit.",
    ),
    Key::value(
        "max_request",
        Kind::Size { min: MIB, max: GIB },
        at!(KafkaConfig, max_request_bytes),
        "Longest request of a client that produces.",
    ),
    Key::value(
        "max_batch",
        Kind::Size {
            min: 1024,
            max: 64 * MIB,
        },
        at!(KafkaConfig, max_batch_bytes),
        "Longest batch of records, as it is compressed.",
    ),
    Key::value(
        "max_fetch",
        Kind::Size { min: MIB, max: GIB },
        at!(KafkaConfig, max_fetch_bytes),
        "Records of one answer, whatever a client asks for; one batch goes out in any case.",
    ),
    Key::value(
        "auto_create",
        Kind::Switch,
        at!(KafkaConfig, auto_create),
        "Make a topic when a client that may publish to it asks for it.",
    ),
    Key::value(
        "partitions",
        Kind::Count { min: 1, max: 10_000 },
        at!(KafkaConfig, partitions),
        "Partitions of a topic for which nobody said how many.",
    ),
    Key::value(
        "max_transaction_timeout",
        Kind::Duration {
            min: 1000,
            max: 24 * HOUR_MS,
        },
        at!(KafkaConfig, max_transaction_ms),
        "The longest timeout that a producer may give its transactions: readers may wait that long for one that is gone.",
    ),
    Key::value(
        "session_timeout",
        Kind::Duration {
            min: 1000,
            max: HOUR_MS,
        },
        at!(KafkaConfig, session_timeout_ms),
        "How long a consumer with `group.protocol=consumer` may be silent before others get its partitions.",
    ),
    Key::value(
        "connect_timeout",
        Kind::Duration {
            min: 10,
            max: HOUR_MS,
        },
        at!(KafkaConfig, connect_timeout_ms),
        "How long a client may take to log in.",
    ),
    Key::value(
        "idle_timeout",
        Kind::Duration {
            min: 1000,
            max: 24 * HOUR_MS,
        },
        at!(KafkaConfig, idle_timeout_ms),
        "How long a client may ask for nothing; it connects again when it does.",
    ),
    Key::value(
        "write_deadline",
        Kind::Duration {
            min: 100,
            max: HOUR_MS,
        },
        at!(KafkaConfig, write_deadline_ms),
        "How long a client may take nothing of an answer before its connection is cut.",
    ),
    Key::tree(
        "tls",
        &Section {
            keys: TLS,
            get: |kafka: &KafkaConfig| kafka.tls.clone(),
            put: |kafka, tls| kafka.tls = Some(tls),
            fresh: Default::default,
        },
        "TLS of the Kafka port.",
    ),
];
