//! Settings of an HTTP frontend, parsed and validated.

use mainstem_front::ports::Ports;
use mainstem_net::config::TlsConfig;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    Gateway,
    RestProxy,
    SchemaRegistry,
}

impl Api {
    /// In the order of their discriminants.
    pub const ALL: [Self; 3] = [Self::Gateway, Self::RestProxy, Self::SchemaRegistry];

    /// The configuration section, metric label and connection type.
    pub fn section(self) -> &'static str {
        match self {
            Self::Gateway => "http",
            Self::RestProxy => "rest",
            Self::SchemaRegistry => "registry",
        }
    }

    /// The name in log lines.
    pub fn label(self) -> &'static str {
        match self {
            Self::Gateway => "HTTP",
            Self::RestProxy => "REST",
            Self::SchemaRegistry => "Registry",
        }
    }

    pub fn default_port(self) -> u16 {
        match self {
            Self::Gateway => 8090,
            Self::RestProxy => 8082,
            Self::SchemaRegistry => 8081,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpConfig {
    pub api: Api,
    pub enabled: bool,
    /// `None`: all interfaces, or loopback while anonymous clients are admitted.
    pub host: Option<String>,
    /// `None`: the default port, if it is free.
    pub port: Option<u16>,
    pub tls: Option<TlsConfig>,
    /// 0: no limit.
    pub max_connections: usize,
    pub max_body_bytes: usize,
    /// Web origins that may call the API, besides its own.
    pub allowed_origins: Vec<String>,
    /// Public DNS names under which anonymous plaintext requests are accepted. `*` matches any prefix.
    pub allowed_hosts: Vec<String>,
    /// For a connection's first request head, and for each request body.
    pub read_timeout_ms: u64,
    /// Between requests.
    pub idle_timeout_ms: u64,
    pub write_deadline_ms: u64,
    /// REST proxy only: an unused consumer instance is deleted after this time.
    pub instance_timeout_ms: u64,
}

impl HttpConfig {
    pub fn new(api: Api) -> Self {
        Self {
            api,
            enabled: true,
            host: None,
            port: None,
            tls: None,
            max_connections: 0,
            max_body_bytes: 8 << 20,
            allowed_origins: Vec::new(),
            allowed_hosts: Vec::new(),
            read_timeout_ms: 30_000,
            idle_timeout_ms: 120_000,
            write_deadline_ms: 10_000,
            instance_timeout_ms: 300_000,
        }
    }

    pub(crate) fn ports(&self) -> Ports<'_> {
        Ports {
            protocol: self.api.label(),
            host: self.host.as_deref(),
            port: self.port,
            default_port: self.api.default_port(),
            tls: self.tls.as_ref(),
            websocket: None,
            subprotocols: &[],
        }
    }
}
