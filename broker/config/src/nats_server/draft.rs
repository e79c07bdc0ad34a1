//! Options as read from flags and the file, before defaults are applied. As in nats-server, zero or an empty string means unset:
//! `port: 0` is the default port.

use std::collections::HashMap;

use mainstem_core::config::{AccountConfig, CalloutConfig, UserConfig};
use nats_conf::{Node, Position};

use super::cluster::Cluster;
use super::leafnodes::Leafnodes;
use super::mqtt::Mqtt;
use super::operator::Operator;
use super::reading::{Located, ReadResult, error_at};
use super::tls::Tls;
use super::websocket::Websocket;
use crate::options::{AccountStreams, StreamLimits};
use crate::sharing::Entry;

pub(super) const DEFAULT_HOST: &str = "0.0.0.0";

/// The settings read so far. Later values override earlier ones.
#[derive(Debug, Default)]
pub(super) struct Draft {
    pub host: String,
    /// The client port; -1 means any free port.
    pub port: i64,
    pub client_advertise: String,
    pub server_name: String,
    pub no_advertise: bool,

    pub debug: bool,
    pub trace: bool,
    /// Trace message headers, but not payloads.
    pub trace_headers: bool,
    /// Maximum payload bytes logged per traced message; 0 means no limit.
    pub max_traced_bytes: i64,
    /// Omit timestamps from log lines.
    pub no_log_time: bool,
    pub log_time_utc: bool,
    pub log_file: String,
    pub pid_file: String,
    pub ports_file_dir: String,

    pub http_host: String,
    pub http_port: i64,
    pub https_port: i64,
    pub http_base_path: String,

    pub accounts: Vec<AccountConfig>,
    pub users: Vec<UserConfig>,
    /// The single user that all clients share.
    pub user: String,
    pub password: String,
    pub token: String,
    pub auth_timeout_seconds: f64,
    /// Whether the file has an `authorization` block.
    pub has_authorization: bool,
    pub no_auth_user: String,
    pub system_account: String,
    pub operator: Operator,
    pub callout: Option<CalloutConfig>,
    /// Where the directives are that correspond to these YAML keys, for errors that are found after reading.
    pub key_positions: HashMap<&'static str, Position>,
    /// Likewise for mappings, exports and imports.
    pub entry_positions: HashMap<Entry, Position>,

    pub tls: Option<Tls>,
    /// TLS flags, which override the file.
    pub flag_tls: FlagTls,
    pub allow_non_tls: bool,
    pub websocket: Websocket,
    pub mqtt: Mqtt,
    pub leafnodes: Leafnodes,

    pub max_control_line: i64,
    pub max_payload: i64,
    pub max_pending: i64,
    /// 0: no connections are allowed; negative: no limit.
    pub max_connections: Option<i64>,
    pub max_subscriptions: i64,
    pub max_subscription_tokens: i64,
    pub ping_interval_ns: i64,
    pub ping_max: i64,
    pub write_deadline_ns: i64,
    pub lame_duck_duration_ns: i64,
    pub lame_duck_grace_ns: i64,
    pub no_header_support: bool,

    pub jetstream: JetStream,
    pub store_dir: String,
    pub cluster: Cluster,
}

/// `--tls` and the related flags.
#[derive(Debug, Default)]
pub(super) struct FlagTls {
    /// `Some(false)` disables TLS, regardless of the file.
    pub on: Option<bool>,
    pub verify: bool,
    pub cert_file: String,
    pub key_file: String,
    pub ca_file: String,
    /// Whether any TLS flag was given.
    pub given: bool,
}

/// JetStream settings and limits.
#[derive(Debug)]
pub(super) struct JetStream {
    pub enabled: bool,
    pub domain: String,
    pub strict: bool,
    /// Memory storage limit in bytes. `None` if unset; a negative value means 75% of the available memory.
    pub max_memory: Option<i64>,
    pub max_store: Option<i64>,
    pub limits: StreamLimits,
    /// Accounts with JetStream enabled.
    pub accounts: Vec<AccountStreams>,
}

impl Default for JetStream {
    fn default() -> Self {
        Self {
            enabled: false,
            domain: String::new(),
            strict: true,
            max_memory: None,
            max_store: None,
            limits: StreamLimits::default(),
            accounts: Vec::new(),
        }
    }
}

impl Draft {
    /// Records the positions of an account's mappings, exports or imports, and returns the list.
    pub fn locate<T>(&mut self, account: &str, list: &'static str, entries: Located<T>) -> Vec<T> {
        let (entries, positions): (Vec<T>, Vec<Position>) = entries.into_iter().unzip();
        for (index, position) in positions.into_iter().enumerate() {
            let account = account.to_owned();
            self.entry_positions
                .insert(Entry { account, list, index }, position);
        }
        entries
    }

    /// Sets the store directory. It is an error if the file or a flag has already set it.
    pub fn set_store_dir(&mut self, node: &Node, dir: &str) -> ReadResult<()> {
        if !self.store_dir.is_empty() {
            return Err(error_at(node, "Duplicate 'store_dir' configuration"));
        }
        dir.clone_into(&mut self.store_dir);
        Ok(())
    }
}

/// Validates a port to bind; -1 means any free port.
pub(super) fn validate_port(port: i64) -> Result<u16, String> {
    match port {
        -1 => Ok(0),
        _ => u16::try_from(port).map_err(|_| format!("listen tcp: address {port}: invalid port")),
    }
}
