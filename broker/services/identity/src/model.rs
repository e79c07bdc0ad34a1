//! The values of the directory's rows. They are stored as JSON, so a field is never renamed, and adding one
//! needs a new format version.

use std::collections::BTreeMap;

use mainstem_core::auth::{self};
use mainstem_core::config;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use crate::password::{NewHashes, hash_password};
use crate::rabbitmq;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A managed user. Its name is unique across accounts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct User {
    /// The account that the user's connections use, unless they select a virtual host.
    pub account: String,
    /// Password hashes. A password is checked against the first one, and a SCRAM proof against that of its mechanism.
    /// Change them with [`NewHashes`].
    pub hashes: Vec<String>,
    /// The digest of earlier hashes, if logins made since those were set remain valid.
    #[serde(skip_serializing_if = "is_default")]
    pub keeps_logins_since: Option<String>,
    /// The admin role as stored. Access depends on [`effective_role`](Self::effective_role).
    #[serde(skip_serializing_if = "is_default")]
    pub admin_role: Option<AdminRole>,
    /// The connection types that the user may log in with. `None` allows all types.
    #[serde(skip_serializing_if = "is_default")]
    pub allowed_connection_types: Option<Vec<String>>,
    /// The user's RabbitMQ tags. They grant rights until another API changes `admin_role`.
    #[serde(skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    /// The user's roles and permissions, by account name.
    #[serde(skip_serializing_if = "is_default")]
    pub access: BTreeMap<String, Access>,
}

impl User {
    /// The user's default account, followed by the accounts that it has access to. The default account may appear twice.
    pub fn accounts(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.account)
            .chain(self.access.keys())
            .map(String::as_str)
    }
}

/// What a user may do in one account: the union of these grants and its Kafka ACLs, in which any deny rule wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Access {
    #[serde(skip_serializing_if = "is_default")]
    pub roles: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub full_access: bool,
    /// Permissions set directly on the user. Boxed to save memory: a `BTreeMap` node allocates eleven `Access` values.
    #[serde(skip_serializing_if = "is_default")]
    pub permissions: Option<Box<Permissions>>,
    #[serde(skip_serializing_if = "is_default")]
    pub rabbitmq: rabbitmq::Grants,
}

/// A named set of permissions in one account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Role {
    #[serde(skip_serializing_if = "is_default")]
    pub admin_role: Option<AdminRole>,
    /// Whether the role allows everything. Cannot be combined with `permissions`.
    #[serde(skip_serializing_if = "is_default")]
    pub full_access: bool,
    pub permissions: Permissions,
    /// The rate limits that apply to each user of the role separately.
    #[serde(skip_serializing_if = "is_default")]
    pub quota: Quota,
}

impl Role {
    /// The role's permissions in the form of the configuration.
    pub(crate) fn granted(&self) -> config::Permissions {
        if self.full_access {
            config::Permissions::default()
        } else {
            (&self.permissions).into()
        }
    }
}

/// A managed account. Its quota is a row of its own, because configured accounts can have one too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Account {
    pub description: String,
    /// The virtual host's RabbitMQ tags. They are stored only for RabbitMQ's API to return.
    pub tags: Vec<String>,
    pub max_connections: Option<u32>,
    pub max_subscriptions: Option<u32>,
    pub max_payload: Option<u32>,
    /// When the account was created, in Unix nanoseconds; 0 if that was before format 7. The directory sets it.
    #[serde(skip_serializing_if = "is_default")]
    pub created_ns: u64,
}

/// A role in the console and the administration APIs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AdminRole {
    Viewer,
    Operator,
    Administrator,
    /// The rights of the user's RabbitMQ tags. A user can keep this role, but gets it only through its tags.
    Rabbitmq,
}

/// The permissions of a managed user or role. Unlike in the configuration, `publish` and `subscribe` allow nothing without an
/// allow list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Permissions {
    #[serde(skip_serializing_if = "is_default")]
    pub publish: Rules,
    #[serde(skip_serializing_if = "is_default")]
    pub subscribe: Rules,
    /// Restricts which queues and exchanges can be declared, changed and deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub configure: Rules,
    /// Restricts Kafka consumer groups, to names or prefixes that end in `*`.
    #[serde(skip_serializing_if = "is_default")]
    pub groups: Rules,
    /// Restricts Kafka transactional IDs, to names or prefixes that end in `*`.
    #[serde(skip_serializing_if = "is_default")]
    pub transactional_ids: Rules,
    /// Allows one response to each received request, within two minutes.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_responses: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Rules {
    #[serde(skip_serializing_if = "is_default")]
    pub allow: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default")]
    pub deny: Vec<String>,
}

/// Rate limits on each node. An absent rate is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Quota {
    #[serde(skip_serializing_if = "is_default")]
    pub messages_per_second: Option<u64>,
    /// Maximum bytes per second that clients may send.
    #[serde(skip_serializing_if = "is_default")]
    pub bytes_per_second: Option<u64>,
    /// Maximum bytes per second that Kafka clients may fetch.
    #[serde(skip_serializing_if = "is_default")]
    pub fetch_bytes_per_second: Option<u64>,
}

/// Whom a quota limits: all users of the `account` together, each user that has no other quota (`default_user`), or one `user`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum QuotaScope {
    #[default]
    Account,
    DefaultUser,
    User,
}

impl QuotaScope {
    /// Names a quota of this scope within its account.
    pub fn label(self, user: Option<&str>) -> String {
        match self {
            Self::Account => "account".to_owned(),
            Self::DefaultUser => "default_user".to_owned(),
            Self::User => format!("user {}", user.unwrap_or_default()),
        }
    }
}

impl From<AdminRole> for auth::Role {
    fn from(role: AdminRole) -> Self {
        match role {
            AdminRole::Rabbitmq => Self::Rabbitmq,
            AdminRole::Viewer => Self::Viewer,
            AdminRole::Operator => Self::Operator,
            AdminRole::Administrator => Self::Administrator,
        }
    }
}

impl From<auth::Role> for AdminRole {
    fn from(role: auth::Role) -> Self {
        match role {
            auth::Role::Rabbitmq => Self::Rabbitmq,
            auth::Role::Viewer => Self::Viewer,
            auth::Role::Operator => Self::Operator,
            auth::Role::Administrator => Self::Administrator,
        }
    }
}

impl From<Quota> for config::Quota {
    fn from(quota: Quota) -> Self {
        Self {
            messages_per_second: quota.messages_per_second,
            bytes_per_second: quota.bytes_per_second,
            fetch_bytes_per_second: quota.fetch_bytes_per_second,
        }
    }
}

impl From<config::Quota> for Quota {
    fn from(quota: config::Quota) -> Self {
        Self {
            messages_per_second: quota.messages_per_second,
            bytes_per_second: quota.bytes_per_second,
            fetch_bytes_per_second: quota.fetch_bytes_per_second,
        }
    }
}

impl From<&Permissions> for config::Permissions {
    fn from(permissions: &Permissions) -> Self {
        let restricting = |rules: &Rules| config::SubjectPermission {
            allow: rules.allow.clone(),
            deny: rules.deny.clone(),
        };
        let granting = |rules: &Rules| config::SubjectPermission {
            allow: Some(rules.allow.clone().unwrap_or_default()),
            deny: rules.deny.clone(),
        };
        Self {
            publish: granting(&permissions.publish),
            subscribe: granting(&permissions.subscribe),
            configure: restricting(&permissions.configure),
            groups: restricting(&permissions.groups),
            transactional_ids: restricting(&permissions.transactional_ids),
            allow_responses: permissions
                .allow_responses
                .then(config::ResponsePermission::default),
        }
    }
}

/// Converts permissions from the configuration file to the form that managed users have, for display.
impl From<&config::Permissions> for Permissions {
    fn from(permissions: &config::Permissions) -> Self {
        let rules = |side: &config::SubjectPermission, default: Option<&[&str]>| Rules {
            allow: side
                .allow
                .clone()
                .or_else(|| Some(default?.iter().map(|rule| (*rule).to_owned()).collect())),
            deny: side.deny.clone(),
        };
        let allow_responses = permissions.allow_responses.is_some();
        let everything: &[&str] = &[">"];
        Self {
            publish: rules(
                &permissions.publish,
                Some(if allow_responses { &[] } else { everything }),
            ),
            subscribe: rules(&permissions.subscribe, Some(everything)),
            configure: rules(&permissions.configure, None),
            groups: rules(&permissions.groups, None),
            transactional_ids: rules(&permissions.transactional_ids, None),
            allow_responses,
        }
    }
}
