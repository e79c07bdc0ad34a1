//! NATS's decentralized authentication: operators with their account resolver, and the auth callout.

use std::path::PathBuf;
use std::time::Duration;

/// Operator mode, in which accounts and users are JWTs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OperatorConfig {
    /// The JWTs of the trusted operators.
    pub jwts: Vec<String>,
    /// Account JWTs that the configuration supplies at startup.
    pub preload: Vec<String>,
    /// The settings of the full account resolver. `None` selects the memory resolver, which knows only the JWTs in `preload`.
    pub resolver: Option<ResolverConfig>,
    /// The bearer user JWT to use for a client that presents no JWT.
    pub default_sentinel: Option<String>,
}

/// The settings of the account resolver, which stores the account JWTs that `nsc push` sends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolverConfig {
    pub dir: PathBuf,
    pub allow_delete: bool,
    /// Maximum stored JWTs.
    pub limit: Option<u32>,
}

/// The settings of an auth callout service, which authenticates logins outside operator mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CalloutConfig {
    /// The public account key that signs the callout service's responses.
    pub issuer: String,
    /// The account in which the callout service receives requests.
    pub account: String,
    /// Configured users that bypass the auth callout, such as the callout service's own user.
    pub auth_users: Vec<String>,
    /// The callout service's public curve key. If set, callout requests are encrypted.
    pub xkey: Option<String>,
    /// If not empty, only the users of these accounts, and unknown users, are sent to the callout service.
    pub allowed_accounts: Vec<String>,
    pub timeout: Duration,
}
