//! OIDC tokens: the interface to their verifier, and the user's identity and roles that are kept after verification.

use std::borrow::Cow;
use std::pin::Pin;
use std::time::Instant;

use mainstem_core::auth::TokenGrant;

/// The size limit of an OIDC token. Larger tokens are refused.
pub const MAX_TOKEN_BYTES: usize = 16 << 10;

/// The minimum length of a JWT. Shorter text with two dots is more likely a name or a password, such as `eye.of.newt`.
const MIN_TOKEN_BYTES: usize = 40;

/// The prefix of an encoded OIDC grant. No user name has it: OIDC users' names start with their issuer's, and managed users'
/// names never start with `$`.
const GRANT_PREFIX: &str = "$oidc?";

/// Checks the signature, issuer, audience and validity period of tokens.
pub trait TokenVerifier: Send + Sync {
    /// Verifies an OIDC token. Must not block.
    fn verify(&self, token: &str) -> Verification;

    /// Whether the named issuer no longer publishes the key with this fingerprint. Must not block.
    fn is_withdrawn(&self, issuer: &str, signing_key: u64) -> bool;
}

/// The claims of a token, or the reason for refusing it. The reason is logged, so it must not contain the token.
pub enum Verification {
    Done(Result<TokenClaims, String>),
    /// The verification completes once the issuer's keys have been fetched.
    Pending(Pin<Box<dyn Future<Output = Result<TokenClaims, String>> + Send>>),
}

/// The claims of a verified OIDC token, extracted as configured for its issuer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenClaims {
    /// The issuer's configured name.
    pub issuer: String,
    pub user: String,
    pub account: String,
    /// The values of the roles claim.
    pub roles: Vec<String>,
    /// The token's issue time, in Unix seconds.
    pub issued_at: Option<u64>,
    pub expires: Instant,
    /// The fingerprint of the key that signed the token.
    pub signing_key: u64,
}

/// Whether a secret has the form of a signed JWT.
pub fn is_jwt(secret: &str) -> bool {
    secret.starts_with("ey")
        && secret.len() >= MIN_TOKEN_BYTES
        && secret.bytes().filter(|byte| *byte == b'.').count() == 2
}

/// Extracts the user name from an encoded [grant](super::Principal::owner), also that of a route.
pub fn owner_name(owner: &str) -> Cow<'_, str> {
    let of_token = decode_token_grant(owner).map(|grant| grant.user);
    let user = of_token.or_else(|| Some(super::JwtGrant::decode(owner)?.user));
    Cow::Owned(user.unwrap_or_else(|| super::OwnerId::from_grant(owner).name))
}

pub(super) fn new_token_grant(user: String, account: String, roles: Vec<String>, after: u64) -> TokenGrant {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("user", &user).append_pair("account", &account);
    query.extend_pairs(roles.iter().map(|role| ("role", role)));
    if after > 0 {
        query.append_pair("after", &after.to_string());
    }
    TokenGrant {
        encoded: format!("{GRANT_PREFIX}{}", query.finish()),
        user,
        account,
        roles,
        after,
        signing_key: None,
    }
}

pub(super) fn decode_token_grant(owner: &str) -> Option<TokenGrant> {
    let mut user = None;
    let mut account = None;
    let mut roles = Vec::new();
    let mut after = 0;
    for (key, value) in form_urlencoded::parse(owner.strip_prefix(GRANT_PREFIX)?.as_bytes()) {
        match &*key {
            "user" => user = Some(value.into_owned()),
            "account" => account = Some(value.into_owned()),
            "role" => roles.push(value.into_owned()),
            "after" => after = value.parse().ok()?,
            // Reject an unknown field: it could be a restriction that this release cannot enforce.
            _ => return None,
        }
    }
    Some(TokenGrant {
        user: user?,
        account: account?,
        roles,
        after,
        encoded: owner.to_owned(),
        signing_key: None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn grants_round_trip(user: String, account: String, roles: Vec<String>, after: u64) {
            let grant = new_token_grant(user, account, roles, after);
            prop_assert!(grant.encoded.bytes().all(|byte| byte.is_ascii_graphic()));
            prop_assert_eq!(decode_token_grant(&grant.encoded), Some(grant));
        }
    }

    #[test]
    fn the_stored_form_of_a_grant_is_stable() {
        let grant = new_token_grant("corp:ann".into(), "$G".into(), vec!["a b".into(), "c".into()], 7);
        assert_eq!(
            grant.encoded,
            "$oidc?user=corp%3Aann&account=%24G&role=a+b&role=c&after=7"
        );
        assert_eq!(owner_name(&grant.encoded), "corp:ann");
        assert_eq!(owner_name("ann"), "ann");
        assert_eq!(decode_token_grant("$oidc?user=a&account=b&until=1"), None);
    }
}
