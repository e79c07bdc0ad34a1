//! NATS's decentralized authentication: operators with their account resolver, and the auth callout.

use std::path::PathBuf;
use std::time::Duration;

/// Operator mode, in which accounts and users are JWTs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OperatorConfig {
    /// The JWTs of the trusted operators.
    pub jwts: Vec<String>,
    /// Account JWTs that are known from the start.
    pub preload: Vec<String>,
    /// The full resolver. `None` is the memory resolver, which has only `preload`.
    pub resolver: Option<ResolverConfig>,
    /// The bearer user JWT of a connection that presents none.
    pub default_sentinel: Option<String>,
}

/// Stores the account JWTs that `nsc push` sends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolverConfig {
    pub dir: PathBuf,
    pub allow_delete: bool,
    /// Maximum stored JWTs.
    pub limit: Option<u32>,
}

/// A service that decides on logins, outside operator mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CalloutConfig {
    /// The public account key that signs its responses.
    pub issuer: String,
    /// The account in which it receives requests.
    pub account: String,
    /// Configured users that bypass it, such as the service itself.
    pub auth_users: Vec<String>,
    /// The service's public curve key. Enables encryption.
    pub xkey: Option<String>,
    /// If not empty, only the users of these accounts, and unknown users, are sent to it.
    pub allowed_accounts: Vec<String>,
    pub timeout: Duration,
}
