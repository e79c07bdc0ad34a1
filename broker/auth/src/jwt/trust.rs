//! The trusted operators, and the current JWT of each account.

use std::collections::HashMap;

use mainstem_core::config::{AccountConfig, AuthConfig, OperatorConfig};
use nats_jwt::{Operator, User};

use super::{AccountJwt, AccountJwtError, unix_now};
use crate::Authenticator;

/// Log filters and queries rely on this target, so it does not follow the module's path.
const LOG_TARGET: &str = "mainstem_core::auth::jwt::trust";

/// The part of an [`Authenticator`] that concerns JWTs.
#[derive(Clone, Default)]
pub(crate) struct Trust {
    pub(super) operator: Option<OperatorConfig>,
    /// Whether a callout is configured, which is only possible outside operator mode.
    pub(super) has_callout: bool,
    /// The keys that may sign accounts, each with whether its operator has `strict_signing_key_usage`.
    signers: HashMap<String, bool>,
    pub(super) accounts: HashMap<String, AccountJwt>,
    /// The settings of all accounts: first from the configuration file, then from account JWTs.
    configs: Vec<AccountConfig>,
    configured_count: usize,
    /// When an activation token next becomes valid or expires.
    pub(super) outdated_at: Option<i64>,
}

impl Trust {
    pub(crate) fn new(config: &AuthConfig) -> Self {
        let mut trust = Self {
            operator: config.operator.clone(),
            has_callout: config.callout.is_some(),
            signers: signers(config.operator.as_ref().map_or(&[], |operator| &operator.jwts)),
            configs: config.accounts.clone(),
            configured_count: config.accounts.len(),
            ..Self::default()
        };
        for jwt in config.operator.iter().flat_map(|operator| &operator.preload) {
            if let Err(error) = trust.verify(jwt).and_then(|jwt| trust.install(jwt)) {
                tracing::error!(target: LOG_TARGET, "ignored a preloaded account: {error}");
            }
        }
        trust.derive();
        trust
    }

    /// Carries account JWTs over a configuration reload, if they are still trusted and no newer preloaded JWT replaces them.
    pub(crate) fn inherit(&mut self, old: &Self) {
        let (Some(config), Some(old_config)) = (&self.operator, &old.operator) else {
            return;
        };
        let has_resolver = config.resolver.is_some();
        let preloaded = std::mem::take(&mut self.accounts);
        self.accounts.clone_from(&old.accounts);
        self.accounts.retain(|key, jwt| {
            let is_trusted = self.signers.contains_key(&jwt.issuer);
            if !is_trusted && !preloaded.contains_key(key) {
                tracing::warn!(target: LOG_TARGET, "removed account {key}: {}", AccountJwtError::Untrusted);
            }
            is_trusted && (has_resolver || preloaded.contains_key(key))
        });
        for (key, jwt) in preloaded {
            // Skip a JWT that was already preloaded before the reload: the resolver may have replaced or deleted it since.
            let is_settled = has_resolver && old_config.preload.iter().any(|before| before == jwt.text());
            if !is_settled && let Err(error) = self.install(jwt) {
                tracing::warn!(target: LOG_TARGET, "ignored the preloaded JWT of account {key}: {error}");
            }
        }
        self.derive();
    }

    fn verify(&self, jwt: &str) -> Result<AccountJwt, AccountJwtError> {
        AccountJwt::verify(jwt, |issuer| self.signers.contains_key(issuer))
    }

    /// Stores an account JWT, and returns whether it changed anything. The caller must then call [`derive`](Self::derive).
    pub(super) fn install(&mut self, jwt: AccountJwt) -> Result<bool, AccountJwtError> {
        if !self.signers.contains_key(&jwt.issuer) {
            return Err(AccountJwtError::Untrusted);
        }
        match self.accounts.get(&jwt.subject) {
            Some(current) if current.text() == jwt.text() => Ok(false),
            Some(current) if current.issued_at > jwt.issued_at => Err(AccountJwtError::Older),
            _ => {
                self.accounts.insert(jwt.subject.clone(), jwt);
                Ok(true)
            }
        }
    }

    /// Recomputes the accounts' settings from their JWTs, and the next time that an activation token starts or expires.
    pub(super) fn derive(&mut self) {
        let now = unix_now();
        let mut all: Vec<_> = self.accounts.values().collect();
        all.sort_by_key(|jwt| &jwt.subject);
        self.configs.truncate(self.configured_count);
        self.configs
            .extend(all.iter().map(|jwt| jwt.config(&self.accounts, now)));
        let times = all.iter().flat_map(|jwt| jwt.activation_times());
        self.outdated_at = times.filter(|time| *time > now).min();
    }

    pub(crate) fn configs(&self) -> &[AccountConfig] {
        &self.configs
    }

    /// Whether the account's user JWTs must be signed with a signing key rather than with its identity key.
    pub(super) fn is_strict(&self, account: &AccountJwt) -> bool {
        self.signers
            .get(&account.issuer)
            .is_none_or(|is_strict| *is_strict)
    }
}

impl Authenticator {
    /// Whether the broker is in operator mode, where JWTs define accounts and users and no other user can log in.
    pub fn is_operator_mode(&self) -> bool {
        self.trust.operator.is_some()
    }

    /// Whether the key may sign accounts.
    pub fn is_operator_key(&self, key: &str) -> bool {
        self.trust.signers.contains_key(key)
    }

    /// Verifies an account JWT. An expired JWT is accepted, because it must still replace an older JWT of the account.
    ///
    /// # Errors
    /// The JWT is invalid, or no trusted operator signed it.
    pub fn verify_account(&self, jwt: &str) -> Result<AccountJwt, AccountJwtError> {
        self.trust.verify(jwt)
    }

    pub fn account_jwt(&self, key: &str) -> Option<&AccountJwt> {
        self.trust.accounts.get(key)
    }

    /// Iterates over the current account JWTs, in no particular order.
    pub fn account_jwts(&self) -> impl Iterator<Item = &AccountJwt> {
        self.trust.accounts.values()
    }
}

fn signers(operator_jwts: &[String]) -> HashMap<String, bool> {
    let mut signers = HashMap::new();
    for operator in operator_jwts
        .iter()
        .flat_map(|jwt| nats_jwt::decode::<Operator>(jwt))
    {
        let is_strict = operator.nats.strict_signing_key_usage;
        signers.extend(operator.signers().map(|key| (key.to_owned(), is_strict)));
    }
    signers
}

/// Returns the system account that an operator JWT names.
///
/// # Errors
/// The JWT is invalid.
pub fn check_operator(jwt: &str) -> Result<Option<String>, String> {
    let operator = nats_jwt::decode::<Operator>(jwt).map_err(|error| error.to_string())?;
    Ok(Some(operator.nats.system_account).filter(|key| !key.is_empty()))
}

/// Returns the public key of the account in a JWT, which may have expired.
///
/// # Errors
/// The JWT is invalid, or none of the operators signed it.
pub fn check_account(operator_jwts: &[String], jwt: &str) -> Result<String, String> {
    let account = AccountJwt::verify(jwt, |issuer| signers(operator_jwts).contains_key(issuer));
    Ok(account.map_err(|error| error.to_string())?.subject.clone())
}

/// # Errors
/// The JWT cannot serve as the `default_sentinel`.
pub fn check_sentinel(jwt: &str) -> Result<(), String> {
    let user = nats_jwt::decode::<User>(jwt)
        .map_err(|_| "default sentinel JWT not valid")?
        .nats;
    // A scoped signing key can make the user JWT a bearer token, which cannot be checked without the account's JWT.
    let may_be_scoped = !user.issuer_account.is_empty() && user.rules.is_empty();
    if user.rules.bearer_token || may_be_scoped {
        Ok(())
    } else {
        Err("default sentinel must be a bearer token".to_owned())
    }
}
