//! Keys of the AMQP frontend.

use front_amqp::config::AmqpConfig;

use super::fields::{FieldValue, at};
use super::listener::{self, tls_key};
use super::{GIB, HOUR_MS, MAX_COUNT, MIB};
use crate::kind::Kind;
use crate::schema::Key;

pub static AMQP: &[Key<AmqpConfig>] = &[
    listener::enabled(at!(AmqpConfig, enabled), "Listen for AMQP clients.").flag("amqp"),
    listener::host(at!(AmqpConfig, host), "Bind address for AMQP clients.").flag("amqp-host"),
    Key::optional(
        "port",
        Kind::ProtocolPort,
        at!(AmqpConfig, port),
        "5672 (5671 with TLS), if it is free",
        "Port for AMQP clients. `off` disables AMQP.",
    )
    .flag("amqp-port"),
    listener::max_connections(at!(AmqpConfig, max_connections), MAX_COUNT),
    Key::value(
        "max_channels",
        Kind::Count { min: 1, max: 65_535 },
        at!(AmqpConfig, max_channels),
        "Maximum channels per connection (`channel_max`).",
    ),
    Key::value(
        "max_frame",
        Kind::Size {
            min: 4096,
            max: 64 * MIB,
        },
        at!(AmqpConfig, max_frame_bytes),
        "Maximum frame size (`frame_max`). A message may span several frames.",
    ),
    Key::value(
        "max_message",
        Kind::Size {
            min: 1024,
            max: 64 * MIB,
        },
        at!(AmqpConfig, max_message_bytes),
        "Maximum size of a message's body, or of a whole AMQP 1.0 message.",
    ),
    Key::value(
        "max_consumers",
        Kind::Count {
            min: 1,
            max: 1_000_000,
        },
        at!(AmqpConfig, max_consumers),
        "Maximum consumers per connection.",
    ),
    Key::value(
        "max_prefetch",
        Kind::Count {
            min: 1,
            max: 1_000_000,
        },
        at!(AmqpConfig, max_prefetch),
        "Maximum unacknowledged messages per consumer; basic.qos can lower it.",
    ),
    Key::value(
        "max_transaction",
        Kind::Size { min: 1024, max: GIB },
        at!(AmqpConfig, max_transaction_bytes),
        "Maximum size of an open transaction.",
    ),
    Key::value(
        "heartbeat",
        Kind::Seconds { max: 65_535 },
        at!(AmqpConfig, heartbeat_s),
        "Heartbeat timeout; clients may negotiate another value. 0: disabled.",
    ),
    Key::value(
        "consumer_timeout",
        Kind::Duration {
            min: 0,
            max: 365 * 24 * HOUR_MS,
        },
        at!(AmqpConfig, consumer_timeout_ms),
        "Time for which an AMQP or STOMP consumer may hold a message, unless its queue or a policy sets one. 0: no limit.",
    ),
    listener::connect_timeout(
        at!(AmqpConfig, connect_timeout_ms),
        "Timeout for the connection handshake.",
    ),
    listener::write_deadline(
        at!(AmqpConfig, write_deadline_ms),
        "Write timeout, after which a client is disconnected. Consumers get backpressure instead.",
    ),
    tls_key!(AmqpConfig, "TLS for the AMQP port."),
    super::fixtures::dir_key(at!(AmqpConfig, fixtures_dir)),
];
