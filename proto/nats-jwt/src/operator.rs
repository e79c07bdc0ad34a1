//! Operator JWTs, which name the keys that may sign accounts.

use serde::{Deserialize, Serialize};

use crate::{Body, Claims, KeyKind, is_default};

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Operator {
    #[serde(skip_serializing_if = "is_default")]
    pub signing_keys: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub system_account: String,
    /// Only signing keys may sign accounts, and only the accounts' signing keys may sign users.
    #[serde(skip_serializing_if = "is_default")]
    pub strict_signing_key_usage: bool,
}

impl Body for Operator {
    const TYPE: &'static str = "operator";
    const ISSUERS: &'static [KeyKind] = &[KeyKind::Operator];

    fn validate(claims: &Claims<Self>) -> Result<(), String> {
        KeyKind::Operator.check(&claims.subject)?;
        for key in &claims.nats.signing_keys {
            KeyKind::Operator.check(key)?;
        }
        match claims.nats.system_account.as_str() {
            "" => Ok(()),
            key => KeyKind::Account.check(key),
        }
    }
}

impl Claims<Operator> {
    /// The keys that may sign accounts.
    pub fn signers(&self) -> impl Iterator<Item = &str> {
        let own = (!self.nats.strict_signing_key_usage).then_some(&self.subject);
        own.into_iter().chain(&self.nats.signing_keys).map(String::as_str)
    }
}
