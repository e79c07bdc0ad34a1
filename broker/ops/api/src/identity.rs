//! The admin API's types for users, roles, accounts, quotas, token revocations and the access check.

use mainstem_core::auth::UserSource;
use mainstem_identity::Applied;
pub use mainstem_identity::model::QuotaScope;
use mainstem_identity::model::{AdminRole, Permissions, Quota};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::U64;

/// Where a user, role, account or quota is defined: in the configuration (`file`), through an API (`managed`), by a token's
/// issuer (`oidc`), in a NATS JWT (`jwt`), or by an auth callout (`callout`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum IdentitySource {
    File,
    Managed,
    Oidc,
    Jwt,
    Callout,
}

impl From<UserSource> for IdentitySource {
    fn from(source: UserSource) -> Self {
        match source {
            UserSource::File => Self::File,
            UserSource::Managed => Self::Managed,
            UserSource::Oidc => Self::Oidc,
            UserSource::Jwt => Self::Jwt,
            UserSource::Callout => Self::Callout,
        }
    }
}

/// A committed change, which all other nodes enforce on their open connections.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Confirmation {
    /// Nodes that did not confirm the change. They apply it when they return.
    pub missing: Vec<String>,
    /// The routes whose state the change has altered, up to 1,000 of each state.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<super::Route>,
}

impl From<Applied> for Confirmation {
    fn from(Applied { missing }: Applied) -> Self {
        let routes = Vec::new();
        Self { missing, routes }
    }
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct UserInfo {
    pub name: String,
    pub source: IdentitySource,
    /// Whether the user can be changed only in the configuration.
    pub read_only: bool,
    /// A managed user of this name exists, but cannot log in, because the configuration has one too.
    pub shadowed: bool,
    /// The user's default account; null if the caller has no access to that account.
    pub account: Option<String>,
    pub has_password: bool,
    /// The admin role set directly on this user. Roles in its default account can grant a higher one.
    pub admin_role: Option<AdminRole>,
    /// The connection types that the user may log in with. Null allows all types.
    pub allowed_connection_types: Option<Vec<String>>,
    /// The user's grants in each of its accounts that the caller has access to.
    pub access: Vec<UserAccess>,
    /// The version of the settings, for `If-Match`. 0 unless `source` is `managed`.
    pub version: U64,
}

/// What a user may do in one account: the union of these grants, in which any deny rule wins.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct UserAccess {
    pub account: String,
    /// The user's roles in the account. Empty for a configured user, whose role is shown as its permissions.
    pub roles: Vec<String>,
    pub full_access: bool,
    pub permissions: Option<Permissions>,
    /// The quota set directly on this user, excluding its roles' quotas and the account's default.
    pub quota: Quota,
    /// The permissions that were set through RabbitMQ's API, if any.
    #[schema(value_type = Option<Object>)]
    pub rabbitmq: Option<Value>,
    /// The ACLs that were set through Kafka's API.
    #[schema(value_type = Vec<Object>)]
    pub acls: Vec<Value>,
}

/// A managed user, with its access to the selected account. An omitted field is cleared, except for the password.
#[derive(Clone, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UserSettings {
    /// The user's name. Required in a bulk request; otherwise it must equal the name in the path.
    pub name: Option<String>,
    pub password: Option<String>,
    /// Instead of `password`: a bcrypt, SCRAM, mosquitto or RabbitMQ hash.
    pub password_hash: Option<String>,
    pub admin_role: Option<AdminRole>,
    /// The connection types that the user may log in with. Null allows all types.
    pub allowed_connection_types: Option<Vec<String>>,
    pub roles: Vec<String>,
    pub full_access: bool,
    pub permissions: Option<Permissions>,
    pub quota: Option<Quota>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserBatch {
    pub users: Vec<UserSettings>,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct RoleInfo {
    pub name: String,
    pub source: IdentitySource,
    pub read_only: bool,
    /// The account that the role belongs to. Null for a configured role, which exists in every account.
    pub account: Option<String>,
    pub admin_role: Option<AdminRole>,
    pub full_access: bool,
    /// The role's permissions. Null if the role has `full_access`.
    pub permissions: Option<Permissions>,
    pub quota: Quota,
    /// The version of the settings, for `If-Match`. 0 unless `source` is `managed`.
    pub version: U64,
}

#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RoleSettings {
    pub admin_role: Option<AdminRole>,
    /// Whether the role allows everything. Cannot be combined with `permissions`.
    pub full_access: bool,
    pub permissions: Option<Permissions>,
    /// The rate limits that apply to each user of the role separately.
    pub quota: Option<Quota>,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct AccountInfo {
    pub name: String,
    pub source: IdentitySource,
    pub read_only: bool,
    pub description: String,
    pub max_connections: Option<u32>,
    pub max_subscriptions: Option<u32>,
    pub max_payload: Option<u32>,
    pub quota: Quota,
    /// The version of the settings, for `If-Match`. 0 unless `source` is `managed`.
    pub version: U64,
}

/// A managed account. Its limits apply on each node, and an omitted one is unlimited.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AccountSettings {
    pub description: String,
    pub max_connections: Option<u32>,
    pub max_subscriptions: Option<u32>,
    /// The maximum size of a message's payload, in bytes.
    pub max_payload: Option<u32>,
    /// The rate limits that all users of the account share.
    pub quota: Option<Quota>,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct QuotaInfo {
    pub account: String,
    pub scope: QuotaScope,
    pub user: Option<String>,
    /// Where the quota is defined. Null for a user that is being throttled by the quota of a role, or by the account's default.
    pub source: Option<IdentitySource>,
    pub read_only: bool,
    pub quota: Quota,
    /// Whether the quota paused a client within the last second.
    pub throttled: bool,
    /// The nodes on which the quota paused a client within the last second.
    pub throttled_nodes: Vec<String>,
    /// The time for which clients were paused since the quota was set, summed over the nodes.
    pub throttled_seconds: f64,
    /// The version of the settings, for `If-Match`. 0 unless `source` is `managed`.
    pub version: U64,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Revocation {
    pub account: String,
    /// The user whose tokens are revoked, as `ISSUER:NAME`.
    pub user: String,
    /// The user's tokens that were issued up to this time are refused.
    pub issued_until: String,
}

#[derive(Clone, Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AccessQuestion {
    /// A configured or managed user, or `ISSUER:NAME`.
    pub user: String,
    /// Only for a token's user: the values of its roles claim.
    #[serde(default)]
    pub roles: Vec<String>,
    /// The action to check. Groups and transactional IDs need none, because one permission covers all their uses.
    pub action: Option<AccessAction>,
    #[serde(default)]
    #[schema(default = "subject")]
    pub resource: AccessResource,
    pub name: String,
    /// For an exchange: the routing key or binding key.
    pub routing_key: Option<String>,
    /// The MQTT client ID, which replaces `%c` in permissions.
    pub client_id: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AccessAction {
    Publish,
    Subscribe,
    Configure,
}

/// The type of resource in an access check. `topic`, `group` and `transactional_id` are Kafka resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AccessResource {
    #[default]
    Subject,
    Queue,
    Exchange,
    Topic,
    MqttTopic,
    Group,
    TransactionalId,
}

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct AccessAnswer {
    pub allowed: bool,
    pub reason: String,
    /// The account in which the user was checked.
    pub account: String,
}
