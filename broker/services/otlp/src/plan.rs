//! Validates the telemetry configuration, and resolves it to the URL, headers and TLS settings of export requests.

use std::sync::Arc;
use std::time::Duration;

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, Uri};
use mainstem_net::tls::ClientConfig;

use crate::config::{Compression, Protocol, Signal, TelemetryConfig};

/// An invalid telemetry setting. The error text never includes a header's value, which may be secret.
#[derive(Debug, thiserror::Error)]
#[error("{key}: {text}")]
pub struct BadSetting {
    pub key: String,
    pub text: String,
}

impl BadSetting {
    fn new(key: &str, text: impl ToString) -> Self {
        Self {
            key: format!("telemetry.{key}"),
            text: text.to_string(),
        }
    }
}

/// A validated telemetry configuration, with its header and TLS files loaded.
pub struct Plan {
    pub(crate) config: TelemetryConfig,
    traces: Option<Target>,
    metrics: Option<Target>,
}

/// The collector URL and connection settings for one signal (traces or metrics).
pub(crate) struct Target {
    pub(crate) url: Uri,
    pub(crate) protocol: Protocol,
    pub(crate) headers: HeaderMap,
    pub(crate) gzip: bool,
    pub(crate) timeout: Duration,
    pub(crate) tls: Option<Arc<ClientConfig>>,
}

impl Plan {
    /// # Errors
    /// A signal is exported, and its URL, headers or certificates are unusable.
    pub fn load(config: &TelemetryConfig) -> Result<Self, BadSetting> {
        let load = |signal| {
            let endpoint = config.endpoint_of(signal);
            endpoint
                .map(|endpoint| Target::load(config, signal, endpoint))
                .transpose()
        };
        Ok(Self {
            traces: load(Signal::Traces)?,
            metrics: load(Signal::Metrics)?,
            config: config.clone(),
        })
    }

    pub(crate) fn target(&self, signal: Signal) -> Option<&Target> {
        match signal {
            Signal::Traces => self.traces.as_ref(),
            Signal::Metrics => self.metrics.as_ref(),
        }
    }
}

impl Target {
    fn load(config: &TelemetryConfig, signal: Signal, endpoint: &str) -> Result<Self, BadSetting> {
        let own = config.signal(signal);
        let protocol = own.protocol.unwrap_or(config.protocol);
        let base = endpoint.trim_end_matches('/');
        let url = match (protocol, signal) {
            (Protocol::Http, _) if own.endpoint.is_some() => endpoint.to_owned(),
            (Protocol::Http, _) => signal.http_url(endpoint),
            (Protocol::Grpc, Signal::Traces) => {
                format!("{base}/opentelemetry.proto.collector.trace.v1.TraceService/Export")
            }
            (Protocol::Grpc, Signal::Metrics) => {
                format!("{base}/opentelemetry.proto.collector.metrics.v1.MetricsService/Export")
            }
        };
        let url_key = signal.key("endpoint", own.endpoint.is_some());
        let url: Uri = url.parse().map_err(|error| BadSetting::new(&url_key, error))?;

        let file = config
            .headers_file
            .as_deref()
            .map(mainstem_text::secret::read_file);
        let file = file
            .transpose()
            .map_err(|error| BadSetting::new("headers_file", error))?;
        let lists = match &own.headers {
            Some(list) => vec![(signal.key("headers", true), Some(list))],
            None => vec![
                ("headers".to_owned(), config.headers.as_ref()),
                ("headers_file".to_owned(), file.as_ref()),
            ],
        };
        let mut headers = HeaderMap::new();
        for (key, list) in lists {
            add_headers(&mut headers, list.map_or("", String::as_str))
                .map_err(|error| BadSetting::new(&key, error))?;
        }

        let tls = match url.scheme_str() {
            Some("https") => Some(load_tls(config, signal)?),
            _ => None,
        };
        Ok(Self {
            url,
            protocol,
            headers,
            gzip: own.compression.unwrap_or(config.compression) == Compression::Gzip,
            timeout: own.timeout.unwrap_or(config.timeout),
            tls,
        })
    }
}

fn add_headers(headers: &mut HeaderMap, list: &str) -> Result<(), String> {
    let items = list.split([',', '\n']).filter(|item| !item.trim().is_empty());
    for (number, item) in (1..).zip(items) {
        let parse = |(name, value): (&str, &str)| {
            let value: Vec<u8> = percent_encoding::percent_decode_str(value.trim()).collect();
            Some((
                HeaderName::try_from(name.trim()).ok()?,
                HeaderValue::try_from(value).ok()?,
            ))
        };
        let Some((name, mut value)) = item.split_once('=').and_then(parse) else {
            return Err(format!(
                "header {number} is malformed; allowed: NAME=VALUE, separated by commas"
            ));
        };
        let framing = [
            header::CONTENT_TYPE,
            header::CONTENT_LENGTH,
            header::CONTENT_ENCODING,
            header::TRANSFER_ENCODING,
        ];
        if framing.contains(&name) {
            return Err(format!("the exporter sets {name} itself"));
        }
        value.set_sensitive(true);
        headers
            .try_insert(name, value)
            .map_err(|error| error.to_string())?;
    }
    Ok(())
}

fn load_tls(config: &TelemetryConfig, signal: Signal) -> Result<Arc<ClientConfig>, BadSetting> {
    let own = &config.signal(signal).tls;
    let key_of = |setting: &str| {
        let file = match setting {
            "cert_file" => &own.cert_file,
            "key_file" => &own.key_file,
            _ => &own.ca_file,
        };
        signal.key(&format!("tls.{setting}"), file.is_some())
    };
    let ca = own.ca_file.as_deref().or(config.tls.ca_file.as_deref());
    let cert = own.cert_file.as_deref().or(config.tls.cert_file.as_deref());
    let key = own.key_file.as_deref().or(config.tls.key_file.as_deref());
    match (cert, key) {
        (Some(_), None) => Err(BadSetting::new(&key_of("cert_file"), "also requires key_file")),
        (None, Some(_)) => Err(BadSetting::new(&key_of("key_file"), "also requires cert_file")),
        _ => mainstem_net::tls::client_config(ca, cert.zip(key))
            .map_err(|error| BadSetting::new(&key_of(error.setting()), error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_shared_endpoint_gets_the_signals_path() {
        let mut config = TelemetryConfig {
            endpoint: Some("http://localhost:1/base/".into()),
            ..TelemetryConfig::default()
        };
        config.metrics.endpoint = Some("http://localhost:2/own".into());
        assert!(Plan::load(&config).unwrap().metrics.is_none());
        config.metrics.enabled = true;
        let plan = Plan::load(&config).unwrap();
        assert_eq!(plan.traces.unwrap().url, "http://localhost:1/base/v1/traces");
        assert_eq!(plan.metrics.unwrap().url, "http://localhost:2/own");
    }

    #[test]
    fn headers_are_decoded_and_errors_do_not_quote_them() {
        let mut headers = HeaderMap::new();
        add_headers(&mut headers, "Authorization = Basic%20YQ== ,b=%2C\r\nc=\n").unwrap();
        assert_eq!(
            [&headers["authorization"], &headers["b"], &headers["c"]],
            ["Basic YQ==", ",", ""]
        );
        for list in [
            "s3cret",
            "a=s3cret%0D%0Ab: c",
            "Bearer s3cret=",
            "content-length=s3cret",
        ] {
            assert!(
                !add_headers(&mut headers, list).unwrap_err().contains("s3cret"),
                "{list}"
            );
        }
    }
}
