//! Parsed and validated configuration of accounts, users and limits.
//!
//! These types are independent of protocols and file formats: every configuration source is converted to them.

pub mod allowances;
mod grants;
mod nats_auth;
mod sharing;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::auth::Role;
use crate::pools::Pools;
pub use grants::{ADMIN_INBOX_PREFIX, AccountGrant};

pub use nats_auth::{CalloutConfig, OperatorConfig, ResolverConfig};
pub use sharing::{ExportConfig, ImportConfig, MappingConfig, MappingDestination, ResponseType, ShareKind};

/// The account of users that have none configured, named as in nats-server.
pub const GLOBAL_ACCOUNT: &str = "$G";
/// The default name of the account for system requests and events.
pub const SYSTEM_ACCOUNT: &str = "$SYS";

/// The values of `allowed_connection_types`.
pub const CONNECTION_TYPES: &[&str] = &[
    "STANDARD",
    "WEBSOCKET",
    "LEAFNODE",
    "LEAFNODE_WS",
    "MQTT",
    "MQTT_WS",
    "STOMP",
    "STOMP_WS",
    "AMQP",
    "KAFKA",
    "HTTP",
    "REST",
    "REGISTRY",
    "CONSOLE",
    "MANAGEMENT",
    "IN_PROCESS",
    // A misspelling that existing files may contain.
    "INPROCESS",
];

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
    /// Memory for pending output, over all connections. Default 1 GiB, minimum 1 MiB.
    pub output_budget_bytes: usize,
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
            output_budget_bytes: 1 << 30,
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
    /// Roles for the users in `users_file`, managed users and token users.
    pub roles: Vec<RoleConfig>,
    /// A token shared by all clients, in plain text or hashed like a password.
    pub token: Option<String>,
    /// Name (or nkey) of the user that a connection without credentials becomes.
    pub no_auth_user: Option<String>,
    /// Advertises that credentials are required even with a `no_auth_user`, because some clients send theirs only then.
    pub always_requests_auth: bool,
    /// Name of the system account. Default [`SYSTEM_ACCOUNT`].
    pub system_account: Option<String>,
    /// The OpenID Connect providers whose tokens are accepted.
    pub issuers: Vec<IssuerConfig>,
    pub operator: Option<OperatorConfig>,
    pub callout: Option<CalloutConfig>,
}

/// An OpenID Connect provider, and the mapping of its claims to a user, an account and roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuerConfig {
    /// Qualifies the names of its users, as in `NAME:alice`. Letters, digits, `-` and `_`.
    pub name: String,
    /// The `iss` claim, and the base URL for discovery.
    pub url: String,
    /// A token's `audience_claim` must contain one of these.
    pub audiences: Vec<String>,
    /// The claim that is matched against `audiences`.
    pub audience_claim: String,
    /// Replaces discovery of the keys.
    pub jwks_url: Option<String>,
    /// A file with the keys, which are then not fetched.
    pub jwks_file: Option<PathBuf>,
    /// Replaces the system's root certificates for requests to the provider.
    pub ca_file: Option<PathBuf>,
    /// A file with the token that authorizes requests for the discovery document and the keys.
    pub bearer_token_file: Option<PathBuf>,
    /// The forward proxy for HTTPS requests to the provider.
    pub proxy_url: Option<String>,
    /// A file with `USER:PASSWORD` for the proxy.
    pub proxy_credentials_file: Option<PathBuf>,
    /// This and the other claims are names, or paths such as `realm_access.roles`.
    pub user_claim: String,
    pub roles_claim: String,
    /// Splits a roles claim that is one string. Without it, only the claims `scope` and `scp` are split, on spaces.
    pub roles_separator: Option<String>,
    /// If empty, the values of `roles_claim` are role names.
    pub role_mappings: Vec<RoleMapping>,
    /// The account of all users, unless there is an `account_claim`.
    pub account: String,
    pub account_claim: Option<String>,
    /// The accounts that `account_claim` may name.
    pub accounts: Vec<String>,
    /// `None` allows all.
    pub allowed_connection_types: Option<Vec<String>>,
    /// Tolerance for `exp` and `nbf`.
    pub clock_skew: Duration,
    /// The console's client at the provider. Enables single sign-on.
    pub client_id: Option<String>,
    pub client_secret: Option<String>,
    /// The scopes that the console requests.
    pub scopes: Vec<String>,
}

impl Default for IssuerConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            url: String::new(),
            audiences: Vec::new(),
            audience_claim: "aud".to_owned(),
            jwks_url: None,
            jwks_file: None,
            ca_file: None,
            bearer_token_file: None,
            proxy_url: None,
            proxy_credentials_file: None,
            user_claim: "sub".to_owned(),
            roles_claim: "roles".to_owned(),
            roles_separator: None,
            role_mappings: Vec::new(),
            account: GLOBAL_ACCOUNT.to_owned(),
            account_claim: None,
            accounts: Vec::new(),
            allowed_connection_types: None,
            clock_skew: Duration::from_secs(30),
            client_id: None,
            client_secret: None,
            scopes: vec!["openid".to_owned(), "profile".to_owned()],
        }
    }
}

/// Gives a role to the users whose roles claim contains a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleMapping {
    pub value: String,
    pub role: String,
}

/// Rate limits on each node. `None` means unlimited, and a rate is never 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    pub messages_per_second: Option<u64>,
    /// Bytes that clients send.
    pub bytes_per_second: Option<u64>,
    /// Bytes that Kafka clients fetch.
    pub fetch_bytes_per_second: Option<u64>,
}

impl Quota {
    pub fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }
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
    /// Shared by all users of the account.
    pub quota: Quota,
    pub mappings: Vec<MappingConfig>,
    pub exports: Vec<ExportConfig>,
    pub imports: Vec<ImportConfig>,
}

/// A named set of permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleConfig {
    pub name: String,
    pub admin_role: Option<Role>,
    /// `None`: everything is allowed, unless the role [has only an admin role](Self::has_only_admin_role).
    pub permissions: Option<Arc<Permissions>>,
    /// Applies to each user of the role separately.
    pub quota: Quota,
}

/// A user's authentication method.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credential {
    /// A password in plain text, a bcrypt hash (`$2a$`, `$2b$`, `$2y$`) or a SCRAM credential
    /// (`mainstem_auth::scram::Verifier`).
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
    /// The permissions as written. [`grants`](Self::grants) has those that apply.
    pub permissions: Option<Arc<Permissions>>,
    /// Connection types that the user may use (`STANDARD`, `WEBSOCKET`, ...); `None` allows all.
    pub allowed_connection_types: Option<Vec<String>>,
    /// Further accounts that the user can select, as an AMQP or STOMP virtual host.
    pub virtual_hosts: Vec<VirtualHost>,
    /// Access to the console and the administration APIs, in each of its accounts.
    pub admin_role: Option<Role>,
    /// RabbitMQ's user tags, whose rights add to those of `admin_role`.
    pub rabbitmq_tags: Vec<String>,
    /// Applies in each of its accounts separately.
    pub quota: Quota,
}

/// A user's access to an account other than its default one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VirtualHost {
    pub account: String,
    /// `None`: the user's own permissions.
    pub permissions: Option<Arc<Permissions>>,
}

/// A user's subject permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    pub publish: SubjectPermission,
    pub subscribe: SubjectPermission,
    /// Further restricts which queues and exchanges the user can declare, change and delete.
    pub configure: SubjectPermission,
    /// Kafka consumer groups. Entries are names, or prefixes that end in `*`.
    pub groups: SubjectPermission,
    /// Kafka transactional IDs, written like `groups`.
    pub transactional_ids: SubjectPermission,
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
