//! Configuration keys for exporting OpenTelemetry spans and metrics.

use mainstem_core::telemetry::{Ratio, SamplingRule, TRACE_ID_PLACEHOLDER};
use mainstem_otlp::config::{Compression, Protocol, TelemetryConfig, TlsFiles};

use super::HOUR_MS;
use super::fields::{FieldValue, at, section};
use super::rules::{FILE, SUBJECT, TEXT, WORD, host_of_url};
use crate::kind::{Kind, Rule, Value};
use crate::schema::{Key, KeyError, Records, Section};

pub(super) const ENDPOINT: Rule = Rule {
    allowed: "an https or http URL, without credentials, a query or a fragment",
    accepts: |text| host_of_url(text).is_some() && !text.contains('?'),
};

const VIEWER_URL: Rule = Rule {
    allowed: "an https or http URL that contains {trace_id}",
    accepts: |text| {
        let before_fragment = text.split('#').next().unwrap_or(text);
        host_of_url(before_fragment).is_some() && (WORD.accepts)(text) && text.contains(TRACE_ID_PLACEHOLDER)
    },
};

pub const ATTRIBUTE: Rule = Rule {
    allowed: "NAME=VALUE",
    accepts: |text| {
        (TEXT.accepts)(text) && text.split_once('=').is_some_and(|(name, _)| (WORD.accepts)(name))
    },
};

const PROTOCOL: Kind = Kind::Choice(&["http/protobuf", "grpc"]);
const COMPRESSION: Kind = Kind::Choice(&["none", "gzip"]);
const TIMEOUT: Kind = Kind::Duration { min: 1, max: HOUR_MS };

impl FieldValue for Compression {
    fn load(&self) -> Value {
        Value::Text(if *self == Self::Gzip { "gzip" } else { "none" }.to_owned())
    }
    fn store(&mut self, value: Value) {
        *self = if value.as_text() == "gzip" {
            Self::Gzip
        } else {
            Self::None
        };
    }
}

impl FieldValue for Protocol {
    fn load(&self) -> Value {
        let word = match self {
            Self::Http => "http/protobuf",
            Self::Grpc => "grpc",
        };
        Value::Text(word.to_owned())
    }
    fn store(&mut self, value: Value) {
        *self = if value.as_text() == "grpc" {
            Self::Grpc
        } else {
            Self::Http
        };
    }
}

impl FieldValue for Ratio {
    fn load(&self) -> Value {
        Value::Text(self.fraction().to_string())
    }
    fn store(&mut self, value: Value) {
        *self = value.as_text().parse().ok().and_then(Self::new).unwrap_or(*self);
    }
}

/// Builds a subsection of `telemetry` whose values are stored directly in `TelemetryConfig`.
const fn part(keys: &'static [Key<TelemetryConfig>]) -> Section<TelemetryConfig, TelemetryConfig> {
    Section {
        keys,
        get: |config| Some(config.clone()),
        put: |config, changed| *config = changed,
        fresh: Default::default,
    }
}

/// Configuration keys of the `telemetry` section.
pub static TELEMETRY: &[Key<TelemetryConfig>] = &[
    Key::value(
        "enabled",
        Kind::Switch,
        at!(TelemetryConfig, enabled),
        "Export the signals that are enabled and have an endpoint.",
    ),
    Key::optional(
        "endpoint",
        Kind::Text(ENDPOINT),
        at!(TelemetryConfig, endpoint),
        "no export",
        "URL of an OTLP collector, such as http://localhost:4318. With http/protobuf, /v1/traces or /v1/metrics is appended.",
    ),
    Key::value(
        "protocol",
        PROTOCOL,
        at!(TelemetryConfig, protocol),
        "OTLP transport. Collectors usually have http/protobuf on port 4318, and grpc on 4317.",
    ),
    Key::optional(
        "headers",
        Kind::Secret,
        at!(TelemetryConfig, headers),
        "none",
        "Headers of each request, as NAME=VALUE separated by commas. Values are percent-decoded.",
    ),
    Key::optional(
        "headers_file",
        Kind::Text(FILE),
        at!(TelemetryConfig, headers_file),
        "no file",
        "File with more headers, separated by commas or line ends. Read at startup and on reload.",
    ),
    Key::value(
        "compression",
        COMPRESSION,
        at!(TelemetryConfig, compression),
        "Compression of requests.",
    ),
    Key::value(
        "timeout",
        TIMEOUT,
        at!(TelemetryConfig, timeout),
        "Timeout of one request, including connecting.",
    ),
    Key::value(
        "retry_timeout",
        Kind::Duration { min: 0, max: HOUR_MS },
        at!(TelemetryConfig, retry_timeout),
        "How long a request is retried after transient failures, before its data is dropped.",
    ),
    Key::tree(
        "tls",
        section!(TelemetryConfig, tls, TLS),
        "Certificates for https endpoints.",
    ),
    Key::optional(
        "service_name",
        Kind::Text(TEXT),
        at!(TelemetryConfig, service_name),
        "mainstem",
        "The resource attribute service.name.",
    ),
    Key::value(
        "resource_attributes",
        Kind::Texts(ATTRIBUTE),
        at!(TelemetryConfig, resource_attributes),
        "Attributes of all spans and metrics, such as deployment.environment.name=staging. They override the node's own.",
    ),
    Key::tree("traces", &part(TRACES), "Spans of sampled messages."),
    Key::tree("metrics", &part(METRICS), "Pushing the metrics of /metrics."),
];

static TLS: &[Key<TlsFiles>] = &[
    Key::optional(
        "ca_file",
        Kind::Text(FILE),
        at!(TlsFiles, ca_file),
        "the system CAs",
        "CA certificates for verifying the collector, PEM.",
    ),
    Key::optional(
        "cert_file",
        Kind::Text(FILE),
        at!(TlsFiles, cert_file),
        "no certificate",
        "Client certificate chain, PEM.",
    ),
    Key::optional(
        "key_file",
        Kind::Text(FILE),
        at!(TlsFiles, key_file),
        "no key",
        "Private key of the client certificate, PEM.",
    ),
];

static SIGNAL_TLS: &[Key<TlsFiles>] = &[
    Key::optional(
        "ca_file",
        Kind::Text(FILE),
        at!(TlsFiles, ca_file),
        "telemetry.tls.ca_file",
        "CA certificates for this signal only.",
    ),
    Key::optional(
        "cert_file",
        Kind::Text(FILE),
        at!(TlsFiles, cert_file),
        "telemetry.tls.cert_file",
        "Client certificate chain for this signal only.",
    ),
    Key::optional(
        "key_file",
        Kind::Text(FILE),
        at!(TlsFiles, key_file),
        "telemetry.tls.key_file",
        "Private key for this signal only.",
    ),
];

/// Builds the configuration keys of a signal (traces or metrics): the keys common to both, followed by `$own`.
macro_rules! signal_keys {
    ($signal:ident, $enabled:literal, $($own:expr,)*) => {
        &[
            Key::value("enabled", Kind::Switch, at!(TelemetryConfig, $signal.enabled), $enabled),
            Key::optional(
                "endpoint",
                Kind::Text(ENDPOINT),
                at!(TelemetryConfig, $signal.endpoint),
                "telemetry.endpoint",
                "URL for this signal only. With http/protobuf, nothing is appended.",
            ),
            Key::optional(
                "protocol",
                PROTOCOL,
                at!(TelemetryConfig, $signal.protocol),
                "telemetry.protocol",
                "OTLP transport for this signal only.",
            ),
            Key::optional(
                "headers",
                Kind::Secret,
                at!(TelemetryConfig, $signal.headers),
                "telemetry.headers and telemetry.headers_file",
                "Headers for this signal only.",
            ),
            Key::optional(
                "compression",
                COMPRESSION,
                at!(TelemetryConfig, $signal.compression),
                "telemetry.compression",
                "Compression for this signal only.",
            ),
            Key::optional(
                "timeout",
                TIMEOUT,
                at!(TelemetryConfig, $signal.timeout),
                "telemetry.timeout",
                "Timeout for this signal only.",
            ),
            Key::tree(
                "tls",
                section!(TelemetryConfig, $signal.tls, SIGNAL_TLS),
                "Certificates for this signal only.",
            ),
            $($own,)*
        ]
    };
}

static TRACES: &[Key<TelemetryConfig>] = signal_keys![
    traces,
    "Make and export spans, if there is an endpoint.",
    Key::value(
        "max_spans_per_second",
        Kind::Count {
            min: 1,
            max: 10_000_000
        },
        at!(TelemetryConfig, trace_settings.max_spans_per_second),
        "Maximum span rate of each account on each node. Above it, traces are dropped.",
    ),
    Key::value(
        "queue_size",
        Kind::Count { min: 1, max: 1 << 22 },
        at!(TelemetryConfig, trace_settings.queue_size),
        "Maximum spans that wait for the collector. Further ones are dropped.",
    ),
    Key::value(
        "batch_size",
        Kind::Count { min: 1, max: 16_384 },
        at!(TelemetryConfig, trace_settings.batch_size),
        "Maximum spans per request."
    ),
    Key::value(
        "batch_delay",
        Kind::Duration { min: 1, max: HOUR_MS },
        at!(TelemetryConfig, batch_delay),
        "How long a span waits for its batch to fill."
    ),
    Key::value(
        "record_keys",
        Kind::Switch,
        at!(TelemetryConfig, trace_settings.record_keys),
        "Add the keys of Kafka records to spans. Turn it off if keys are personal data."
    ),
    Key::optional(
        "viewer_url",
        Kind::Text(VIEWER_URL),
        at!(TelemetryConfig, trace_settings.viewer_url),
        "no link",
        "Where the console links a message's trace ID, such as http://localhost:16686/trace/{trace_id}.",
    ),
    Key::tree(
        "sample",
        &Records {
            keys: RULE,
            get: |config: &TelemetryConfig| config.trace_settings.rules.clone(),
            push: push_rule,
            fresh: || SamplingRule {
                ratio: Ratio::ALWAYS,
                ..SamplingRule::default()
            },
        },
        "Rules that start traces for messages without a traceparent. The first matching rule applies.",
    ),
];

static METRICS: &[Key<TelemetryConfig>] = signal_keys![
    metrics,
    "Push metrics, if there is an endpoint.",
    Key::value(
        "interval",
        Kind::Duration {
            min: 100,
            max: 24 * HOUR_MS
        },
        at!(TelemetryConfig, metrics_interval),
        "Time between pushes."
    ),
];

static RULE: &[Key<SamplingRule>] = &[
    Key::optional(
        "account",
        Kind::Text(WORD),
        at!(SamplingRule, account),
        "every account",
        "Account whose messages the rule matches.",
    ),
    Key::value(
        "subject",
        Kind::Text(SUBJECT),
        at!(SamplingRule, subject),
        "Subject filter. Required.",
    ),
    Key::value(
        "ratio",
        Kind::Fraction,
        at!(SamplingRule, ratio),
        "Share of the matching messages that start a trace.",
    ),
];

fn push_rule(config: &mut TelemetryConfig, rule: SamplingRule) -> Result<(), KeyError> {
    if rule.subject.is_empty() {
        return Err((
            "subject",
            "missing; allowed: a subject filter, > for all".to_owned(),
        ));
    }
    config.trace_settings.rules.push(rule);
    Ok(())
}
