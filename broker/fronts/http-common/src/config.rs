//! Settings of an HTTP frontend, parsed and validated.

use front_common::ports::Ports;
use mainstem_core::limits::Limit;
use mainstem_net::config::TlsConfig;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    Gateway,
    RestProxy,
    SchemaRegistry,
    /// The web console and the administration API.
    Console,
    /// RabbitMQ's management API.
    Management,
}

impl Api {
    /// All APIs, in the order of their discriminants.
    pub const ALL: [Self; 5] = [
        Self::Gateway,
        Self::RestProxy,
        Self::SchemaRegistry,
        Self::Console,
        Self::Management,
    ];

    /// Whether the API requires an administrative role.
    pub fn is_administrative(self) -> bool {
        matches!(self, Self::Console | Self::Management)
    }

    /// Returns the API's short name, which is its configuration section, metric label and connection type.
    pub fn section(self) -> &'static str {
        match self {
            Self::Gateway => "http",
            Self::RestProxy => "rest",
            Self::SchemaRegistry => "registry",
            Self::Console => "console",
            Self::Management => "management",
        }
    }

    pub(crate) fn connection_limit(self) -> Limit {
        match self {
            Self::Gateway => Limit::HttpConnections,
            Self::RestProxy => Limit::RestConnections,
            Self::SchemaRegistry => Limit::RegistryConnections,
            Self::Console => Limit::ConsoleConnections,
            Self::Management => Limit::ManagementConnections,
        }
    }

    pub(crate) fn body_limit(self) -> Limit {
        match self {
            Self::Gateway => Limit::HttpBody,
            Self::RestProxy => Limit::RestBody,
            Self::SchemaRegistry => Limit::RegistryBody,
            Self::Console => Limit::ConsoleBody,
            Self::Management => Limit::ManagementBody,
        }
    }

    /// The name in log lines.
    pub fn label(self) -> &'static str {
        match self {
            Self::Gateway => "HTTP",
            Self::RestProxy => "REST",
            Self::SchemaRegistry => "Registry",
            Self::Console => "Console",
            Self::Management => "Management",
        }
    }

    pub fn default_port(self) -> u16 {
        match self {
            Self::Gateway => 8090,
            Self::RestProxy => 8082,
            Self::SchemaRegistry => 8081,
            Self::Console => 9080,
            Self::Management => 15672,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpConfig {
    pub api: Api,
    pub enabled: bool,
    /// Bind address. `None` means all interfaces, or loopback while anonymous clients are admitted.
    pub host: Option<String>,
    /// Listening port. `None` means the default port, if it is free.
    pub port: Option<u16>,
    pub tls: Option<TlsConfig>,
    /// 0: no limit.
    pub max_connections: usize,
    pub max_body_bytes: usize,
    /// Web origins that may call the API, besides its own.
    pub allowed_origins: Vec<String>,
    /// Public DNS names under which anonymous plaintext requests are accepted. `*` matches any prefix.
    pub allowed_hosts: Vec<String>,
    /// Timeout for a connection's first request head, and for each request body.
    pub read_timeout_ms: u64,
    /// Timeout between requests.
    pub idle_timeout_ms: u64,
    pub write_deadline_ms: u64,
    /// REST proxy only: an unused consumer instance is deleted after this time.
    pub instance_timeout_ms: u64,
    /// Administration APIs only: a prefix that is removed from request paths that have it.
    pub base_path: String,
    /// Console only: the lifetime of a login.
    pub session_timeout_ms: u64,
}

impl HttpConfig {
    pub fn new(api: Api) -> Self {
        Self {
            api,
            enabled: api != Api::Management,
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
            base_path: String::new(),
            session_timeout_ms: 12 * 3_600_000,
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
