//! The `websocket` block: the listener for NATS over WebSocket.

use mainstem_net::config::{ListenAddr, WebsocketConfig};
use mainstem_text::duration::{self, SECOND};
use nats_conf::{Map, Node, Value};

use super::draft::{DEFAULT_HOST, validate_port};
use super::reading::{
    ReadResult, Report, boolean, duration_ns, error_at, go_type, host_port, integer, map_or, split_host_port,
    text, texts,
};
use super::tls::{self, Tls};

/// Reserved headers, which the upgrade response sets itself.
const RESERVED_HEADERS: [&str; 5] = [
    "host",
    "content-length",
    "connection",
    "upgrade",
    "nats-no-masking",
];

/// Default timeout of the HTTP upgrade.
const DEFAULT_HANDSHAKE_TIMEOUT_MS: u64 = 2_000;

/// A `websocket` block, before defaults are applied.
#[derive(Debug, Default)]
pub(super) struct Websocket {
    pub host: String,
    /// Listener port; 0 disables the listener, and -1 means any free port.
    pub port: i64,
    pub no_tls: bool,
    pub tls: Option<Tls>,
    pub same_origin: bool,
    pub allowed_origins: Vec<String>,
    pub handshake_timeout_ns: i64,
    pub compression: bool,
    pub advertise: String,
    pub no_auth_user: String,
    pub jwt_cookie: String,
    pub username_cookie: String,
    pub password_cookie: String,
    pub token_cookie: String,
    pub headers: Vec<String>,
}

pub(super) fn read_directive(websocket: &mut Websocket, node: &Node, report: &mut Report) -> ReadResult<()> {
    let map = map_or(node, "Expected websocket to be a map, got %T")?;
    report.each_key(map, |report, key, written, node| {
        websocket.read_key(key, written, node, report)
    });
    Ok(())
}

impl Websocket {
    fn read_key(&mut self, key: &str, written: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
        match key {
            "listen" => {
                let address = host_port(node)?;
                (self.host, self.port) = (address.host, address.port);
            }
            "port" => self.port = integer(node)?,
            "host" | "net" => self.host = text(node)?.to_owned(),
            "advertise" => self.advertise = text(node)?.to_owned(),
            "no_tls" => self.no_tls = boolean(node)?,
            "tls" => self.tls = Some(tls::read_block(node, report)?),
            "same_origin" => self.same_origin = boolean(node)?,
            "allowed_origins" | "allowed_origin" | "allow_origins" | "allow_origin" | "origins"
            | "origin" => {
                self.allowed_origins = texts("allowed origins", node, report)?;
            }
            "handshake_timeout" => self.handshake_timeout_ns = handshake_timeout(node)?,
            "compress" | "compression" => self.compression = boolean(node)?,
            "authorization" | "authentication" => report.refuse(node, "WebSocket-specific authentication"),
            "jwt_cookie" => self.jwt_cookie = text(node)?.to_owned(),
            "user_cookie" => self.username_cookie = text(node)?.to_owned(),
            "pass_cookie" => self.password_cookie = text(node)?.to_owned(),
            "token_cookie" => self.token_cookie = text(node)?.to_owned(),
            "no_auth_user" => self.no_auth_user = text(node)?.to_owned(),
            "headers" => self.headers = read_header_names(node, report)?,
            "ping_interval" => {
                duration_ns("ping_interval", node, report)?;
                report.warn_unsupported(node, "a WebSocket-specific ping interval");
            }
            _ => report.unknown_field(written, node),
        }
        Ok(())
    }

    /// Checks constraints between keys. `check_user` verifies that a user is defined somewhere in the file.
    pub fn check(
        &self,
        has_operator: bool,
        check_user: impl Fn(&str) -> Result<(), String>,
    ) -> Result<(), String> {
        if self.port == 0 {
            return Ok(());
        }
        if self.tls.is_none() && !self.no_tls {
            return Err("websocket requires TLS configuration".into());
        }
        self.allowed_origins
            .iter()
            .try_for_each(|origin| check_origin(origin))?;
        if !self.no_auth_user.is_empty() {
            check_user(&self.no_auth_user)?;
        }
        if !self.jwt_cookie.is_empty() && !has_operator {
            let needed = "trusted operators or trusted keys configuration is required for JWT authentication via cookie";
            return Err(format!("{needed} {:?}", self.jwt_cookie));
        }
        self.headers.iter().try_for_each(|header| check_header(header))
    }

    /// Applies defaults. Returns `None` if no port is set.
    pub fn resolve(self) -> Result<Option<WebsocketConfig>, String> {
        if self.port == 0 {
            return Ok(None);
        }
        let non_empty = |text: String| (!text.is_empty()).then_some(text);
        Ok(Some(WebsocketConfig {
            listen: ListenAddr {
                host: non_empty(self.host).unwrap_or_else(|| DEFAULT_HOST.to_owned()),
                port: validate_port(self.port)?,
            },
            tls: self.tls.map(Tls::for_listener).transpose()?,
            compression: self.compression,
            same_origin: self.same_origin,
            allowed_origins: self.allowed_origins,
            handshake_timeout_ms: match duration::to_ms(self.handshake_timeout_ns) {
                0 => DEFAULT_HANDSHAKE_TIMEOUT_MS,
                ms => ms,
            },
            advertise: non_empty(self.advertise),
            no_auth_user: non_empty(self.no_auth_user),
            username_cookie: non_empty(self.username_cookie),
            password_cookie: non_empty(self.password_cookie),
            token_cookie: non_empty(self.token_cookie),
            jwt_cookie: non_empty(self.jwt_cookie),
        }))
    }
}

fn handshake_timeout(node: &Node) -> ReadResult<i64> {
    match &node.value {
        Value::Integer(seconds) => Ok(seconds.saturating_mul(SECOND)),
        Value::String(text) => duration::parse(text).map_err(|error| error_at(node, error)),
        other => {
            let found = go_type(other);
            Err(error_at(
                node,
                format_args!("error parsing handshake timeout: unsupported type {found}"),
            ))
        }
    }
}

/// Reads the custom headers' names, for validation. Sending the headers is not supported.
fn read_header_names(node: &Node, report: &mut Report) -> ReadResult<Vec<String>> {
    let map: &Map = map_or(node, "error parsing headers: unsupported type %T")?;
    let mut names = Vec::new();
    for (name, node) in map.iter() {
        match &node.value {
            Value::String(_) => names.push(name.to_owned()),
            other => {
                let found = go_type(other);
                report.error(error_at(
                    node,
                    format_args!("error parsing header key {name}: unsupported type {found}"),
                ));
            }
        }
    }
    report.warn_unsupported(node, "sending custom headers");
    Ok(names)
}

fn check_origin(origin: &str) -> Result<(), String> {
    let bad = |reason: &str| format!("unable to parse allowed origin {origin:?}: {reason}");
    let Some((scheme, rest)) = origin.split_once("://") else {
        return Err(format!(
            "unable to parse allowed origin: parse {origin:?}: invalid URI for request"
        ));
    };
    if !matches!(scheme, "http" | "https") {
        return Err(bad(
            "allowed origins must be absolute URLs with http or https scheme",
        ));
    }
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    if host.is_empty() {
        return Err(bad("host is required"));
    }
    match split_host_port(host) {
        Some((_, port)) if port.parse::<u16>().is_err() => Err(bad("invalid port")),
        _ => Ok(()),
    }
}

fn check_header(header: &str) -> Result<(), String> {
    let name = header.to_lowercase();
    if RESERVED_HEADERS.contains(&name.as_str()) {
        return Err(format!("websocket: invalid header {header:?} not allowed"));
    }
    if name.starts_with("sec-websocket-") {
        return Err(format!(
            "websocket: invalid header {header:?}, \"Sec-WebSocket-\" prefix not allowed"
        ));
    }
    Ok(())
}
