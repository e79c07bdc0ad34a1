//! Settings of leaf nodes, already parsed and validated: the hub's listener, and the remotes that this node dials.

use std::fmt;
use std::path::PathBuf;

use mainstem_core::config::{Credential, GLOBAL_ACCOUNT};
use mainstem_net::config::{ListenAddr, TlsConfig};

use super::url::RemoteUrl;

/// The conventional leaf node port.
pub const DEFAULT_PORT: u16 = 7422;

/// Settings of leaf nodes. By default, a node neither accepts nor dials a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeafConfig {
    /// The leaf port. With one, the NATS WebSocket port accepts links too, at `/leafnode`.
    pub listen: Option<ListenAddr>,
    pub tls: Option<TlsConfig>,
    /// The `host` or `host:port` at which leaves reach this node, instead of the bound address.
    pub advertise: Option<String>,
    /// Stops this node's address from being advertised to leaves.
    pub no_advertise: bool,
    /// Time allowed for sending CONNECT. Default 2,000 ms.
    pub auth_timeout_ms: u64,
    /// Users of the leaf port. If the list is not empty, the broker's regular users cannot open leaf links.
    pub users: Vec<LeafUser>,
    /// The account that inbound links join if neither the leaf port nor the broker has users. Default: the global account.
    pub account: String,
    /// Time that a write may block before the link is closed. `None` uses the write deadline of NATS clients.
    pub write_deadline_ms: Option<u64>,
    /// Delay before a remote is dialed again. It doubles with each failed round of its URLs. Default 1,000 ms.
    pub reconnect_ms: u64,
    pub remotes: Vec<RemoteConfig>,
}

/// A user that exists only on the leaf port. It has full access to its account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeafUser {
    /// User name, or the public nkey.
    pub name: String,
    pub credential: Credential,
    pub account: String,
}

/// A hub that this node links one of its accounts to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteConfig {
    /// Identifies the remote in logs and metrics. If empty, the host and port of the first URL are used.
    pub name: String,
    /// The URLs of the hub's nodes. There must be at least one, and WebSocket URLs cannot be mixed with other kinds.
    pub urls: Vec<RemoteUrl>,
    /// The local account. Default: the global account.
    pub account: String,
    /// The user name that is sent with `password` if the URL has no credentials.
    pub user: Option<String>,
    pub password: Option<Secret>,
    /// A file with the password, read for each connection attempt.
    pub password_file: Option<PathBuf>,
    pub token: Option<Secret>,
    /// A `.creds` file with a user JWT and its seed, read for each connection attempt.
    pub credentials_file: Option<PathBuf>,
    /// The seed of an nkey user (`SU...`).
    pub nkey_seed: Option<Secret>,
    /// TLS settings. Setting them requires TLS, as `tls://` and `wss://` do. If unset, TLS is still used if the hub asks for it.
    pub tls: Option<RemoteTls>,
    /// Subjects that are not accepted from the hub.
    pub deny_imports: Vec<String>,
    /// Subjects that are not sent to the hub.
    pub deny_exports: Vec<String>,
    /// Tries the URLs in their order instead of a random one.
    pub no_randomize: bool,
    /// Ignores the addresses that the hub advertises.
    pub ignore_discovered_servers: bool,
    /// Reverses the roles: this node dials, but acts as the hub.
    pub is_hub: bool,
    pub is_disabled: bool,
    /// Time allowed for each attempt, from resolving the host to the hub's INFO. Default 5,000 ms.
    pub connect_timeout_ms: u64,
}

/// TLS settings for connecting to a hub. The files are read for each connection attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteTls {
    /// The CA certificates that verify the hub. `None` uses the system's CAs.
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    /// The name expected in the hub's certificate; `None`: the host of the URL.
    pub server_name: Option<String>,
    /// Starts TLS without waiting for INFO.
    pub handshake_first: bool,
}

/// Text that `Debug` does not show.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[REDACTED]")
    }
}

impl RemoteConfig {
    /// The remote's configured name or, if that is empty, the host and port of its first URL.
    pub fn display_name(&self) -> String {
        match self.urls.first() {
            Some(url) if self.name.is_empty() => url.authority(),
            _ => self.name.clone(),
        }
    }
}

impl Default for LeafConfig {
    fn default() -> Self {
        Self {
            listen: None,
            tls: None,
            advertise: None,
            no_advertise: false,
            auth_timeout_ms: 2_000,
            users: Vec::new(),
            account: GLOBAL_ACCOUNT.to_owned(),
            write_deadline_ms: None,
            reconnect_ms: 1_000,
            remotes: Vec::new(),
        }
    }
}

impl Default for RemoteConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            urls: Vec::new(),
            account: GLOBAL_ACCOUNT.to_owned(),
            user: None,
            password: None,
            password_file: None,
            token: None,
            credentials_file: None,
            nkey_seed: None,
            tls: None,
            deny_imports: Vec::new(),
            deny_exports: Vec::new(),
            no_randomize: false,
            ignore_discovered_servers: false,
            is_hub: false,
            is_disabled: false,
            connect_timeout_ms: 5_000,
        }
    }
}
