//! The identities that principals are authenticated as. `mainstem-auth` creates them, and evaluates them again after a reload.

use std::any::Any;
use std::sync::Arc;

use super::{AuthError, PatternRule, Right, Role, UserSource};
use crate::config::{Permissions, UserConfig};
use crate::limits::Limit;

/// The identity that a principal was authenticated as.
#[derive(Clone)]
pub enum Proof {
    /// Authentication is off.
    Anonymous,
    Token(Arc<str>),
    User(Arc<UserConfig>),
    Managed(Arc<ManagedUser>),
    Oidc(Arc<TokenGrant>),
    Jwt(Arc<JwtUser>),
    /// An internal component of the broker, such as a bridge. Reloading the users does not affect it.
    Service(Arc<str>),
    /// The named user, acting [through its admin role](super::Principal::in_admin_api) for one request. It has no grant, because
    /// that would restore the user's permissions on the messaging protocols.
    AdminRole(Arc<str>),
}

impl Proof {
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::User(user) => Some(&user.name),
            Self::Managed(user) => Some(&user.name),
            Self::Oidc(grant) => Some(&grant.user),
            Self::Jwt(user) => Some(&user.name),
            Self::AdminRole(user) => Some(user),
            Self::Anonymous | Self::Token(_) | Self::Service(_) => None,
        }
    }

    pub(crate) fn jwt_user(&self) -> Option<&Arc<JwtUser>> {
        match self {
            Self::Jwt(user) => Some(user),
            _ => None,
        }
    }

    pub(crate) fn expiry_error(&self) -> AuthError {
        self.jwt_user()
            .map_or(AuthError::Expired, |user| user.limits.expiry_error)
    }

    pub(crate) fn owner(&self) -> Option<&str> {
        match self {
            Self::Oidc(grant) => Some(&grant.encoded),
            Self::Jwt(user) => Some(&user.owner),
            Self::Service(grant) if super::importer_of(grant).is_some() => Some(grant),
            Self::AdminRole(_) => None,
            _ => self.user(),
        }
    }
}

/// A user that is managed at run time. Unlike a user in the configuration file, it may do only what
/// [`access`](Self::access) grants.
#[derive(Debug)]
pub struct ManagedUser {
    pub name: String,
    /// The account that the user's connections use, unless they select a virtual host.
    pub account: String,
    /// Password hashes. A password is checked against the first one, and a SCRAM proof against that of its mechanism.
    pub hashes: Vec<String>,
    /// The digest of earlier hashes, if logins made since those were set remain valid.
    pub keeps_logins_since: Option<String>,
    pub admin_role: Option<Role>,
    /// The rights that the user's RabbitMQ tags add to its admin role.
    pub tag_rights: Vec<Right>,
    /// The connection types that the user may log in with. `None` allows all types.
    pub allowed_connection_types: Option<Vec<String>>,
    pub access: Vec<AccountAccess>,
}

/// A managed user's access to one account: the union of its roles, permissions and patterns, in which any deny rule wins.
#[derive(Clone, Debug, Default)]
pub struct AccountAccess {
    pub account: String,
    pub roles: Vec<String>,
    /// The permissions set directly on the user. An entry equal to `Permissions::default()` allows everything.
    pub permissions: Vec<Permissions>,
    pub patterns: Vec<PatternRule>,
}

impl ManagedUser {
    /// A user without credentials or access.
    pub fn new(name: String, account: String) -> Self {
        Self {
            name,
            account,
            hashes: Vec::new(),
            keeps_logins_since: None,
            admin_role: None,
            tag_rights: Vec::new(),
            allowed_connection_types: None,
            access: Vec::new(),
        }
    }
}

/// An OIDC user's name, account and roles. All of the user's tokens yield the same grant until a role change or a revocation.
#[derive(Debug, PartialEq, Eq)]
pub struct TokenGrant {
    /// The qualified user name, `ISSUER:NAME`.
    pub user: String,
    pub account: String,
    /// The values of the roles claim that mapped to a role at login.
    pub roles: Vec<String>,
    /// The time of the user's last revocation before the token was issued, or 0. A later revocation invalidates the grant.
    pub after: u64,
    /// The stored form of the [grant](super::Principal::owner).
    pub encoded: String,
    /// The fingerprint of the key that signed the token. It is not in the stored form, so bindings and wills outlive the key.
    pub signing_key: Option<u64>,
}

/// A JWT user, with the limits computed from one version of its account's JWT. The user's own JWT is not kept.
pub struct JwtUser {
    /// The qualified user name: `jwt:KEY` or `callout:NAME`.
    pub name: String,
    pub account: String,
    /// The user's [grant](super::Principal::owner).
    pub owner: Arc<str>,
    pub source: UserSource,
    pub limits: JwtLimits,
    /// A `mainstem_auth::JwtClaims`. Its type is erased so that the core does not depend on the JWT library.
    pub claims: Box<dyn Any + Send + Sync>,
}

/// The limits that JWTs put on each connection of a user.
pub struct JwtLimits {
    pub max_payload_bytes: Option<u32>,
    /// The lower of the user's and the account's limit on the subscriptions of one connection.
    pub max_subscriptions: Option<u32>,
    /// The error that closes an expired connection. It tells whether the user's or the account's JWT expired.
    pub expiry_error: AuthError,
}

impl JwtUser {
    /// The user name without its `jwt:` or `callout:` prefix, as nats-server shows it.
    pub fn nats_name(&self) -> &str {
        self.name.split_once(':').map_or("", |(_, name)| name)
    }

    /// Whether a connection with `count` subscriptions may add another. A refusal is reported.
    pub fn allows_subscription(&self, count: usize) -> bool {
        let fits = self
            .limits
            .max_subscriptions
            .is_none_or(|limit| count < limit as usize);
        if !fits {
            let detail = format_args!("refused a subscription of user {:?}", self.name);
            Limit::AccountSubscriptionsPerConnection.report_in(&self.account, detail);
        }
        fits
    }
}
