//! Settings of the monitoring listener, already parsed and validated.

/// Addresses for monitoring (JSON endpoints and health checks) and for metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminConfig {
    /// The configured bind address.
    pub host: Option<String>,
    /// The bind address if none is configured: loopback, except in the container image.
    pub default_host: String,
    /// Monitoring port; `None`: off. 0: any free port.
    pub port: Option<u16>,
    /// Separate port for Prometheus metrics; `None`: `/metrics` is only on the monitoring port.
    pub metrics_port: Option<u16>,
    /// Serve monitoring over TLS with the client listener's certificate (`https_port`).
    pub tls: bool,
    /// Path prefix of every endpoint (nats-server's `http_base_path`). Empty by default.
    pub base_path: String,
}

impl AdminConfig {
    pub fn bind_host(&self) -> &str {
        self.host.as_deref().unwrap_or(&self.default_host)
    }
}

impl Default for AdminConfig {
    fn default() -> Self {
        Self {
            host: None,
            default_host: "127.0.0.1".into(),
            port: Some(8222),
            metrics_port: None,
            tls: false,
            base_path: String::new(),
        }
    }
}
