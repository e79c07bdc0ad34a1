//! Account JWTs: limits, signing keys, revocations, mappings and the auth callout.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Body, Claims, Export, Import, KeyKind, Permissions, Revocations, UNLIMITED, UserRules, ensure,
    is_default, quoted, subject,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Account {
    pub limits: AccountLimits,
    #[serde(skip_serializing_if = "is_default")]
    pub signing_keys: Vec<SigningKey>,
    /// The account's revoked user JWTs.
    #[serde(skip_serializing_if = "is_default")]
    pub revocations: Revocations,
    /// The permissions of users whose JWT sets no permissions.
    #[serde(skip_serializing_if = "is_default")]
    pub default_permissions: Permissions,
    #[serde(skip_serializing_if = "is_default")]
    pub mappings: BTreeMap<String, Vec<Destination>>,
    #[serde(skip_serializing_if = "is_default")]
    pub exports: Vec<Export>,
    #[serde(skip_serializing_if = "is_default")]
    pub imports: Vec<Import>,
    #[serde(skip_serializing_if = "is_default")]
    pub authorization: Authorization,
    #[serde(skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
}

/// An account's limits. A missing limit is 0, and [`UNLIMITED`] allows everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct AccountLimits {
    #[serde(rename = "conn")]
    pub connections: i64,
    #[serde(rename = "leaf")]
    pub leaf_nodes: i64,
    /// Maximum subscriptions per connection.
    #[serde(rename = "subs")]
    pub subscriptions: i64,
    pub payload: i64,
    pub imports: i64,
    pub exports: i64,
    /// Exports may have wildcards, even if their number is limited.
    pub wildcards: bool,
    pub disallow_bearer: bool,
    /// The account-wide JetStream limits. Ignored if `tiered_limits` is not empty.
    #[serde(flatten)]
    pub jetstream: JetStreamLimits,
    /// JetStream limits by replication factor: `R1`, `R3` and so on.
    #[serde(skip_serializing_if = "is_default")]
    pub tiered_limits: BTreeMap<String, JetStreamLimits>,
}

/// The JetStream limits of an account or tier. 0 means no storage in `mem_storage` and `disk_storage`, and no limit elsewhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct JetStreamLimits {
    pub mem_storage: i64,
    pub disk_storage: i64,
    pub streams: i64,
    #[serde(rename = "consumer")]
    pub consumers: i64,
    pub max_ack_pending: i64,
    pub mem_max_stream_bytes: i64,
    pub disk_max_stream_bytes: i64,
    pub max_bytes_required: bool,
}

/// A key that may sign users on the account's behalf.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(untagged)]
pub enum SigningKey {
    Plain(String),
    Scoped(Box<Scope>),
}

/// A signing key whose users all get the rules of a template.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Scope {
    /// The type of the scope, which is always `user_scope`.
    pub kind: String,
    pub key: String,
    pub template: UserRules,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Destination {
    pub subject: String,
    /// The percentage of messages that go to this destination. 0 means 100.
    pub weight: u8,
    #[serde(skip_serializing_if = "is_default")]
    pub cluster: String,
}

/// Delegates the logins of the account's users, except `auth_users`, to a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Authorization {
    pub auth_users: Vec<String>,
    /// The other accounts that the auth callout service may put users in, or `*` for any.
    pub allowed_accounts: Vec<String>,
    pub xkey: String,
}

impl Body for Account {
    const TYPE: &'static str = "account";
    const ISSUERS: &'static [KeyKind] = &[KeyKind::Operator, KeyKind::Account];

    fn validate(claims: &Claims<Self>) -> Result<(), String> {
        let account = &claims.nats;
        KeyKind::Account.check(&claims.subject)?;
        account.check_counts()?;
        account.exports.iter().try_for_each(Export::validate)?;
        for import in &account.imports {
            import.validate(&claims.subject)?;
        }
        for (source, destinations) in &account.mappings {
            check_mapping(source, destinations)?;
        }
        for key in &account.signing_keys {
            KeyKind::Account.check(key.key())?;
            if let SigningKey::Scoped(scope) = key {
                ensure(scope.kind == "user_scope", || {
                    format!("unknown signing key scope {}", quoted(&scope.kind))
                })?;
            }
        }
        account.default_permissions.validate()?;
        account.authorization.validate()
    }
}

impl Claims<Account> {
    /// Whether this is the account's key, or one of its signing keys.
    pub fn is_signer(&self, key: &str) -> bool {
        key == self.subject || self.nats.signing_key(key).is_some()
    }
}

impl Account {
    pub fn signing_key(&self, key: &str) -> Option<&SigningKey> {
        self.signing_keys.iter().rfind(|listed| listed.key() == key)
    }

    fn check_counts(&self) -> Result<(), String> {
        let limits = &self.limits;
        let fits = |count: usize, limit: i64| limit == UNLIMITED || count as i64 <= limit;
        let refusal = |what: &str| format!("the account contains {what} allowed by the operator");
        ensure(fits(self.imports.len(), limits.imports), || {
            refusal("more imports than")
        })?;
        ensure(fits(self.exports.len(), limits.exports), || {
            refusal("more exports than")
        })?;
        let has_wildcards = self
            .exports
            .iter()
            .any(|export| subject::has_wildcards(&export.subject));
        ensure(
            !has_wildcards || limits.wildcards || limits.exports == UNLIMITED,
            || refusal("wildcard exports that are not"),
        )
    }
}

impl JetStreamLimits {
    pub fn allows_storage(&self) -> bool {
        self.mem_storage != 0 || self.disk_storage != 0
    }
}

impl SigningKey {
    pub fn key(&self) -> &str {
        match self {
            Self::Plain(key) => key,
            Self::Scoped(scope) => &scope.key,
        }
    }
}

impl Destination {
    pub fn percent(&self) -> u8 {
        if self.weight == 0 { 100 } else { self.weight }
    }
}

impl Authorization {
    /// Whether this user's logins are delegated to the auth callout service.
    pub fn delegates(&self, user: &str) -> bool {
        !self.auth_users.is_empty() && !self.auth_users.iter().any(|key| key == user)
    }

    fn validate(&self) -> Result<(), String> {
        ensure(
            self.allowed_accounts.is_empty() || !self.auth_users.is_empty(),
            || "external authorization cannot have accounts without users specified".to_owned(),
        )?;
        self.auth_users
            .iter()
            .try_for_each(|key| KeyKind::User.check(key))?;
        if self.allowed_accounts != ["*"] {
            for key in &self.allowed_accounts {
                KeyKind::Account.check(key)?;
            }
        }
        match self.xkey.as_str() {
            "" => Ok(()),
            key => KeyKind::Curve.check(key),
        }
    }
}

fn check_mapping(source: &str, destinations: &[Destination]) -> Result<(), String> {
    subject::check(source)?;
    let mut totals = BTreeMap::new();
    for destination in destinations {
        // Ignore spaces when checking the subject, because its transform functions may contain them.
        subject::check(&destination.subject.replace(' ', ""))?;
        let total = totals.entry(&destination.cluster).or_insert(0);
        *total += u32::from(destination.percent());
        ensure(*total <= 100, || {
            format!("the weights of mapping {} exceed 100%", quoted(source))
        })?;
    }
    Ok(())
}
