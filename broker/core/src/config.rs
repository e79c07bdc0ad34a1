//! Parsed and validated configuration of accounts, users and limits.
//!
//! These types are independent of protocols and file formats: every configuration source is converted to them.

use std::path::PathBuf;
use std::sync::Arc;

use crate::auth::Role;
use crate::pools::Pools;

/// The account of users that have none configured, named as in nats-server.
pub const GLOBAL_ACCOUNT: &str = "$G";
/// The default name of the account for system requests and events.
pub const SYSTEM_ACCOUNT: &str = "$SYS";

/// Limits of the broker's core. All sizes in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreLimits {
    /// Worker threads that own client connections, at most 48. The default, 0, means one per core.
    pub workers: usize,
    pub pools: Pools,
    /// Pending output at which a connection is disconnected as a slow consumer. Default 64 MiB, minimum 64 KiB.
    pub max_pending_bytes: usize,
    /// Size of a worker's inbox at which publishers get backpressure. Default 16 MiB, minimum 1 MiB.
    pub worker_queue_bytes: usize,
    /// Size of a peer's queue at which publishers are briefly stalled. At twice this size, messages for the peer are dropped.
    /// Default 16 MiB, minimum 1 MiB.
    pub peer_queue_bytes: usize,
    /// Subjects in each worker's route cache. Default 65,536 (about 4 MiB), minimum 64.
    pub route_cache_entries: usize,
    /// Memory for large requests in flight, over all connections. Default 256 MiB, minimum 1 MiB.
    pub request_budget_bytes: usize,
}

impl Default for CoreLimits {
    fn default() -> Self {
        Self {
            workers: 0,
            pools: Pools::default(),
            max_pending_bytes: 64 << 20,
            worker_queue_bytes: 16 << 20,
            peer_queue_bytes: 16 << 20,
            route_cache_entries: 65_536,
            request_budget_bytes: 256 << 20,
        }
    }
}

/// Accounts, users and authentication settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthConfig {
    /// Accounts other than the global and system accounts.
    pub accounts: Vec<AccountConfig>,
    /// Users of all accounts. Names (of password users) and public keys (of nkey users) are unique.
    pub users: Vec<UserConfig>,
    /// A file of further users, one per line, for large numbers of them.
    pub users_file: Option<PathBuf>,
    /// The users loaded from `users_file`. Names are unique across both lists.
    pub file_users: Vec<Arc<UserConfig>>,
    /// Roles that the users in `users_file` can refer to.
    pub roles: Vec<RoleConfig>,
    /// A token shared by all clients, in plain text or hashed like a password.
    pub token: Option<String>,
    /// Name (or nkey) of the user that a connection without credentials becomes.
    pub no_auth_user: Option<String>,
    /// Advertises that credentials are required even with a `no_auth_user`, because some clients send theirs only then.
    pub always_requests_auth: bool,
    /// Name of the system account. Default [`SYSTEM_ACCOUNT`].
    pub system_account: Option<String>,
}

/// An account's name and limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccountConfig {
    pub name: String,
    /// `None` means unlimited.
    pub max_connections: Option<u32>,
    /// `None` means unlimited.
    pub max_subscriptions: Option<u32>,
    /// Applies to NATS connections. `None` uses the frontend's limit.
    pub max_subscriptions_per_connection: Option<u32>,
    /// `None` uses the frontend's limit.
    pub max_payload_bytes: Option<u32>,
}

/// A named set of permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleConfig {
    pub name: String,
    pub admin_role: Option<Role>,
    /// `None`: everything is allowed.
    pub permissions: Option<Arc<Permissions>>,
}

/// A user's authentication method.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credential {
    /// A password in plain text, a bcrypt hash (`$2a$`, `$2b$`, `$2y$`) or a SCRAM credential
    /// ([`Verifier`](crate::auth::scram::Verifier)).
    Password(String),
    /// A signature by the key whose public part (`U...`) is the user's name.
    Nkey,
    /// A verified TLS client certificate that maps to the user's name (`verify_and_map`).
    Certificate,
}

/// One user of one account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserConfig {
    /// User name, or the public nkey.
    pub name: String,
    pub credential: Credential,
    /// Account name; [`GLOBAL_ACCOUNT`] when the user is not in one.
    pub account: String,
    pub permissions: Option<Arc<Permissions>>,
    /// Connection types that the user may use (`STANDARD`, `WEBSOCKET`, ...); `None` allows all.
    pub allowed_connection_types: Option<Vec<String>>,
    /// Further accounts that the user can select, as an AMQP or STOMP virtual host.
    pub virtual_hosts: Vec<VirtualHost>,
    /// Access to the console and the administration APIs, in each of its accounts.
    pub admin_role: Option<Role>,
}

/// A user's access to an account other than its default one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VirtualHost {
    pub account: String,
    /// `None`: full access.
    pub permissions: Option<Arc<Permissions>>,
}

/// A user's subject permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    pub publish: SubjectPermission,
    pub subscribe: SubjectPermission,
    /// Further restricts which queues and exchanges the user can declare, change and delete.
    pub configure: SubjectPermission,
    /// Lets the user respond to requests that it received, without a publish permission for the reply subject.
    pub allow_responses: Option<ResponsePermission>,
}

/// Allowed and denied subjects. Subscribe entries may name a queue: `"subject queue"`, wildcards in both.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubjectPermission {
    /// `None`: everything is allowed; an empty list: nothing is.
    pub allow: Option<Vec<String>>,
    pub deny: Vec<String>,
}

/// Bounds of `allow_responses`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResponsePermission {
    /// Maximum responses per request; -1 means unlimited. Default 1.
    pub max_messages: i64,
    /// Time allowed for responding, in milliseconds; -1 means unlimited. Default 120,000.
    pub expires_ms: i64,
}

impl Default for ResponsePermission {
    fn default() -> Self {
        Self {
            max_messages: 1,
            expires_ms: 120_000,
        }
    }
}
