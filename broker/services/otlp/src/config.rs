//! The `telemetry` section of the configuration.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mainstem_core::telemetry::TraceSettings;

/// The settings for exporting spans and metrics over OTLP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TelemetryConfig {
    pub enabled: bool,
    /// The collector's URL. With HTTP, `/v1/traces` or `/v1/metrics` is appended.
    pub endpoint: Option<String>,
    pub protocol: Protocol,
    /// Extra request headers, as `NAME=VALUE,...` with percent-encoded values.
    pub headers: Option<String>,
    /// A file with more request headers, separated by commas or newlines.
    pub headers_file: Option<PathBuf>,
    pub compression: Compression,
    /// Timeout for one export request.
    pub timeout: Duration,
    /// Total time allowed for exporting one batch, including retries.
    pub retry_timeout: Duration,
    pub tls: TlsFiles,
    pub service_name: Option<String>,
    /// Extra OpenTelemetry resource attributes, each as `NAME=VALUE`.
    pub resource_attributes: Vec<String>,
    pub traces: SignalConfig,
    pub trace_settings: TraceSettings,
    /// How long a span may wait for its batch to fill.
    pub batch_delay: Duration,
    pub metrics: SignalConfig,
    pub metrics_interval: Duration,
}

/// The settings of one signal (traces or metrics), which override the shared settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SignalConfig {
    pub enabled: bool,
    /// The collector's URL for this signal. With HTTP, no path is appended.
    pub endpoint: Option<String>,
    pub protocol: Option<Protocol>,
    pub headers: Option<String>,
    pub compression: Option<Compression>,
    pub timeout: Option<Duration>,
    /// The signal's certificates. Each file overrides the shared one separately.
    pub tls: TlsFiles,
}

/// PEM files for `https` endpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
}

/// OTLP's transports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    Grpc,
    #[default]
    Http,
}

/// The compression of export requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    #[default]
    None,
    Gzip,
}

/// A kind of telemetry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    Traces,
    Metrics,
}

impl Signal {
    /// The signal's name, as used for its configuration section and at the end of its HTTP path.
    pub fn name(self) -> &'static str {
        match self {
            Self::Traces => "traces",
            Self::Metrics => "metrics",
        }
    }

    /// The key of `setting` within `telemetry`: the signal's if `is_overridden`, and otherwise the shared one.
    pub(crate) fn key(self, setting: &str, is_overridden: bool) -> String {
        if is_overridden {
            format!("{}.{setting}", self.name())
        } else {
            setting.to_owned()
        }
    }

    /// The signal's HTTP URL at a collector that takes all signals.
    pub fn http_url(self, endpoint: &str) -> String {
        format!("{}/v1/{}", endpoint.trim_end_matches('/'), self.name())
    }
}

impl TelemetryConfig {
    pub fn signal(&self, signal: Signal) -> &SignalConfig {
        match signal {
            Signal::Traces => &self.traces,
            Signal::Metrics => &self.metrics,
        }
    }

    /// Returns the configured endpoint of `signal` if it is exported.
    pub fn endpoint_of(&self, signal: Signal) -> Option<&str> {
        let own = self.signal(signal);
        let endpoint = own.endpoint.as_deref().or(self.endpoint.as_deref());
        endpoint.filter(|_| self.enabled && own.enabled)
    }

    /// The header and TLS files, which a configuration reload reads again.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        [&self.tls, &self.traces.tls, &self.metrics.tls]
            .into_iter()
            .flat_map(|tls| [&tls.ca_file, &tls.cert_file, &tls.key_file])
            .chain([&self.headers_file])
            .filter_map(Option::as_deref)
    }
}

impl Default for TelemetryConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            endpoint: None,
            protocol: Protocol::default(),
            headers: None,
            headers_file: None,
            compression: Compression::default(),
            timeout: Duration::from_secs(10),
            retry_timeout: Duration::from_secs(30),
            tls: TlsFiles::default(),
            service_name: None,
            resource_attributes: Vec::new(),
            traces: SignalConfig {
                enabled: true,
                ..SignalConfig::default()
            },
            trace_settings: TraceSettings::default(),
            batch_delay: Duration::from_secs(1),
            metrics: SignalConfig::default(),
            metrics_interval: Duration::from_secs(60),
        }
    }
}
