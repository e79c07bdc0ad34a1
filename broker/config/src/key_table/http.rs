//! Keys of the HTTP frontends.

use front_http_common::{Api, HttpConfig};

use super::fields::{FieldValue, at, empty_is_unset};
use super::listener::{self, tls_key};
use super::rules::{HOST, ORIGIN, PATH_PREFIX};
use super::{HOUR_MS, KIB, MAX_COUNT, MIB};
use crate::kind::{Kind, Rule, Value};
use crate::options::Options;
use crate::schema::{Key, Section};

const HOST_PATTERN: Rule = Rule {
    allowed: "a host name without a port, such as broker.example.com, *.example.com or *",
    accepts: |text| {
        text == "*" || (!text.contains(':') && (HOST.accepts)(text.strip_prefix("*.").unwrap_or(text)))
    },
};

const TIMEOUT: Kind = Kind::Duration {
    min: 100,
    max: 24 * HOUR_MS,
};

macro_rules! api_section {
    ($api:expr, $name:literal, $what:literal, $port:literal, $note:literal $(, $extra:expr)*) => {
        Section {
            get: |options: &Options| Some(options.http[$api as usize].clone()),
            put: |options, config| options.http[$api as usize] = config,
            fresh: || HttpConfig::new($api),
            keys: &[
                listener::enabled(at!(HttpConfig, enabled), concat!("Serve ", $what, ".", $note))
                .flag($name),
                listener::host(at!(HttpConfig, host), concat!("Bind address of ", $what, "."))
                .flag(concat!($name, "-host")),
                Key::optional(
                    "port",
                    Kind::ProtocolPort,
                    at!(HttpConfig, port),
                    concat!($port, ", if it is free"),
                    concat!("Port of ", $what, ". `off` disables it."),
                )
                .flag(concat!($name, "-port")),
                listener::max_connections(at!(HttpConfig, max_connections), MAX_COUNT),
                Key::value(
                    "max_body",
                    Kind::Size { min: KIB, max: 96 * MIB },
                    at!(HttpConfig, max_body_bytes),
                    "Maximum size of a request body.",
                ),
                Key::value(
                    "allowed_origins",
                    Kind::Texts(ORIGIN),
                    at!(HttpConfig, allowed_origins),
                    "Web origins whose pages may use the API (CORS). Empty: none.",
                ),
                Key::value(
                    "allowed_hosts",
                    Kind::Texts(HOST_PATTERN),
                    at!(HttpConfig, allowed_hosts),
                    "Public DNS names that the Host header may contain. Checked only without TLS, and if anonymous \
                     clients are allowed.",
                ),
                Key::value(
                    "read_timeout",
                    TIMEOUT,
                    at!(HttpConfig, read_timeout_ms),
                    "Timeout for a connection's first request, and for reading each request body.",
                ),
                Key::value(
                    "idle_timeout",
                    TIMEOUT,
                    at!(HttpConfig, idle_timeout_ms),
                    "Time between requests after which a connection is closed.",
                ),
                Key::value(
                    "write_deadline",
                    TIMEOUT,
                    at!(HttpConfig, write_deadline_ms),
                    "Write timeout, after which a client that is not reading its response is disconnected.",
                ),
                $($extra,)*
                tls_key!(HttpConfig, concat!("TLS for ", $what, ".")),
            ],
        }
    };
}

pub static GATEWAY: Section<Options, HttpConfig> =
    api_section!(Api::Gateway, "http", "the HTTP gateway", 8090, "");

pub static REGISTRY: Section<Options, HttpConfig> = api_section!(
    Api::SchemaRegistry,
    "registry",
    "the schema registry",
    8081,
    " Requires streams.enabled."
);

pub static REST: Section<Options, HttpConfig> = api_section!(
    Api::RestProxy,
    "rest",
    "the Kafka REST proxy",
    8082,
    " Requires streams.enabled.",
    Key::value(
        "instance_timeout",
        TIMEOUT,
        at!(HttpConfig, instance_timeout_ms),
        "Idle time after which a consumer instance is deleted and its partitions are reassigned.",
    )
);

pub static CONSOLE: Section<Options, HttpConfig> = api_section!(
    Api::Console,
    "console",
    "the web console and the administration API",
    9080,
    " Requires streams.enabled.",
    Key::optional(
        "base_path",
        Kind::Text(PATH_PREFIX),
        empty_is_unset!(HttpConfig, base_path),
        "no prefix",
        "Path prefix that a reverse proxy leaves in requests. Paths without it keep working.",
    ),
    Key::value(
        "session_timeout",
        TIMEOUT,
        at!(HttpConfig, session_timeout_ms),
        "Time after which a console user must log in again.",
    )
);

pub static MANAGEMENT: Section<Options, HttpConfig> = api_section!(
    Api::Management,
    "management",
    "RabbitMQ's management API",
    15672,
    " Setting management.port also turns it on. Requires streams.enabled.",
    Key::optional(
        "base_path",
        Kind::Text(PATH_PREFIX),
        empty_is_unset!(HttpConfig, base_path),
        "no prefix",
        "Path prefix that a reverse proxy leaves in requests. Paths without it keep working.",
    )
);
