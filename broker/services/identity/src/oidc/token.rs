//! Parses a signed JWT, and checks its claims (RFC 7519). It does no I/O.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstem_auth::TokenClaims;
use mainstem_core::config::IssuerConfig;
use serde_json::{Map, Value};

use super::error::TokenError;
use super::keys::{KeySet, Mismatch};

pub(super) const MAX_USER_BYTES: usize = 255;
/// Cap on a token's lifetime, so that its expiry fits in an `Instant`.
const MAX_LIFETIME: Duration = Duration::from_secs(10 * 365 * 86_400);

type Object = Map<String, Value>;

/// A token that is well formed, but not yet verified.
pub(super) struct Token {
    algorithm: String,
    key_id: Option<String>,
    signed: String,
    signature: Vec<u8>,
    claims: Object,
}

impl Token {
    /// Parses a JWT without verifying it. Only `alg` and `kid` are read from the header: keys and key URLs in a token are never
    /// trusted.
    pub(super) fn parse(token: &str) -> Result<Self, TokenError> {
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Malformed);
        let object = |part| {
            let json = decode(part)?;
            mainstem_text::json::from_slice::<Object>(&json).map_err(|_| TokenError::Malformed)
        };
        let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(TokenError::Malformed)?;
        let header = object(header)?;
        if header.contains_key("crit") {
            return Err(TokenError::CriticalHeader);
        }
        Ok(Self {
            algorithm: required_text(&header, "alg")?.to_owned(),
            key_id: text(&header, "kid")?.map(str::to_owned),
            signed: signed.to_owned(),
            signature: decode(signature)?,
            claims: object(claims)?,
        })
    }

    pub(super) fn text(&self, claim: &str) -> Result<&str, TokenError> {
        required_text(&self.claims, claim)
    }

    pub(super) fn has_audience(&self, claim: &str, audiences: &[String]) -> Result<bool, TokenError> {
        let own = match find(&self.claims, claim) {
            Some(Value::String(audience)) => vec![audience.as_str()],
            Some(Value::Array(all)) => texts(all, claim)?,
            Some(_) => return Err(wrong_type(claim, "a string or an array of strings")),
            None => return Err(missing(claim)),
        };
        Ok(audiences.iter().any(|audience| own.contains(&audience.as_str())))
    }

    pub(super) fn verify_signature(&self, keys: &KeySet) -> Result<u64, Mismatch> {
        keys.verify(
            self.key_id.as_deref(),
            &self.algorithm,
            self.signed.as_bytes(),
            &self.signature,
        )
    }

    /// Whether newer keys could verify the token.
    pub(super) fn may_need_new_keys(&self, mismatch: &Mismatch) -> bool {
        *mismatch == Mismatch::UnknownKey || self.key_id.is_none()
    }

    pub(super) fn signature_error(&self, mismatch: &Mismatch) -> TokenError {
        match mismatch {
            Mismatch::UnknownKey => TokenError::UnknownKey(self.key_id.clone().unwrap_or_default()),
            Mismatch::Algorithm => TokenError::WrongAlgorithm(self.algorithm.clone()),
            Mismatch::Signature => TokenError::WrongSignature,
        }
    }

    /// Checks the validity period against the Unix time `now`, and extracts the configured claims.
    pub(super) fn claims(
        &self,
        issuer: &IssuerConfig,
        signing_key: u64,
        now: Duration,
    ) -> Result<TokenClaims, TokenError> {
        self.claims_for(self.text(&issuer.user_claim)?, issuer, signing_key, now)
    }

    /// Like [`claims`](Self::claims), with the user's name given by the caller.
    pub(super) fn claims_for(
        &self,
        user: &str,
        issuer: &IssuerConfig,
        signing_key: u64,
        now: Duration,
    ) -> Result<TokenClaims, TokenError> {
        let expires = self.time("exp")?.ok_or_else(|| missing("exp"))?;
        let lifetime = expires.saturating_add(issuer.clock_skew).saturating_sub(now);
        if lifetime.is_zero() {
            return Err(TokenError::Expired {
                seconds_ago: now.saturating_sub(expires).as_secs(),
            });
        }
        let issued_at = self.time("iat")?;
        // Refuse a future `iat` as well as a future `nbf`, because such a token would escape a revocation made now.
        if self.time("nbf")?.max(issued_at) > Some(now.saturating_add(issuer.clock_skew)) {
            return Err(TokenError::NotYetValid);
        }
        if !(1..=MAX_USER_BYTES).contains(&user.len()) || user.contains(char::is_control) {
            return Err(TokenError::InvalidUser {
                claim: issuer.user_claim.clone(),
            });
        }
        let roles = match find(&self.claims, &issuer.roles_claim) {
            Some(Value::String(roles)) => split_roles(roles, issuer),
            Some(Value::Array(roles)) => texts(roles, &issuer.roles_claim)?,
            Some(_) => return Err(wrong_type(&issuer.roles_claim, "a string or an array of strings")),
            None => return Err(missing(&issuer.roles_claim)),
        };
        let account = issuer
            .account_claim
            .as_ref()
            .map_or(Ok(&*issuer.account), |claim| self.text(claim))?;
        Ok(TokenClaims {
            issuer: issuer.name.clone(),
            user: user.to_owned(),
            account: account.to_owned(),
            roles: roles.into_iter().map(str::to_owned).collect(),
            issued_at: issued_at.map(|time| time.as_secs()),
            expires: Instant::now() + lifetime.min(MAX_LIFETIME),
            signing_key,
        })
    }

    fn time(&self, claim: &str) -> Result<Option<Duration>, TokenError> {
        let parse = |value: &Value| {
            value
                .as_f64()
                .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
        };
        let time = self
            .claims
            .get(claim)
            .map(|value| parse(value).ok_or_else(|| wrong_type(claim, "a time in seconds")));
        time.transpose()
    }
}

/// Splits a roles claim that is one string. Some providers send a user's only group that way, and its name may contain spaces.
fn split_roles<'a>(roles: &'a str, issuer: &IssuerConfig) -> Vec<&'a str> {
    match issuer.roles_separator.as_deref() {
        Some(separator) => roles.split(separator).map(str::trim_ascii).collect(),
        None if matches!(&*issuer.roles_claim, "scope" | "scp") => roles.split_ascii_whitespace().collect(),
        None => vec![roles],
    }
}

/// Finds a claim by its name, which may contain dots, or else by a path of names.
fn find<'a>(claims: &'a Object, path: &str) -> Option<&'a Value> {
    claims.get(path).or_else(|| {
        let mut splits = path
            .match_indices('.')
            .map(|(at, _)| (&path[..at], &path[at + 1..]));
        splits.find_map(|(name, rest)| find(claims.get(name)?.as_object()?, rest))
    })
}

fn text<'a>(object: &'a Object, name: &str) -> Result<Option<&'a str>, TokenError> {
    find(object, name)
        .map(|value| value.as_str().ok_or_else(|| wrong_type(name, "a string")))
        .transpose()
}

fn required_text<'a>(object: &'a Object, name: &str) -> Result<&'a str, TokenError> {
    text(object, name)?.ok_or_else(|| missing(name))
}

fn texts<'a>(values: &'a [Value], name: &str) -> Result<Vec<&'a str>, TokenError> {
    let texts: Option<_> = values.iter().map(Value::as_str).collect();
    texts.ok_or_else(|| wrong_type(name, "a string or an array of strings"))
}

fn missing(name: &str) -> TokenError {
    TokenError::MissingClaim(name.to_owned())
}

fn wrong_type(name: &str, expected: &'static str) -> TokenError {
    TokenError::WrongClaimType {
        claim: name.to_owned(),
        expected,
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const NOW: Duration = Duration::from_secs(1_000_000);

    fn pair(seed: u8) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
    }

    fn token(header: &Value, claims: &Value, seed: u8) -> Result<Token, TokenError> {
        let signed = [header, claims]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        Token::parse(&format!(
            "{signed}.{}",
            URL_SAFE_NO_PAD.encode(pair(seed).sign(signed.as_bytes()))
        ))
    }

    fn claims_with(name: &str, value: Value) -> Result<TokenClaims, TokenError> {
        let mut claims = json!({"sub": "ann", "exp": 1_000_060, "a.b": {"roles": ["r"]}});
        claims[name] = value;
        let issuer = IssuerConfig {
            roles_claim: "a.b.roles".to_owned(),
            ..IssuerConfig::default()
        };
        token(&json!({"alg": "EdDSA"}), &claims, 1)?.claims(&issuer, 0, NOW)
    }

    #[test]
    fn only_a_signing_key_with_its_own_algorithm_verifies() {
        let jwk = |seed, id: &str, usage: &str| json!({"kty": "OKP", "crv": "Ed25519", "kid": id, "use": usage, "x": URL_SAFE_NO_PAD.encode(pair(seed).public_key())});
        let document = json!({"keys": [jwk(1, "a", "sig"), jwk(2, "b", "enc"), {"kty": "oct", "kid": "c", "k": "AA"}, 7]});
        let keys = KeySet::parse(document.to_string().as_bytes()).unwrap();
        for (header, seed, expected) in [
            (json!({"alg": "EdDSA", "kid": "a"}), 1, Ok(())),
            (json!({"alg": "EdDSA"}), 1, Ok(())),
            (
                json!({"alg": "EdDSA", "kid": "a", "jwk": jwk(2, "a", "sig")}),
                2,
                Err(Mismatch::Signature),
            ),
            (json!({"alg": "EdDSA", "kid": "b"}), 2, Err(Mismatch::UnknownKey)),
            (json!({"alg": "HS256", "kid": "c"}), 1, Err(Mismatch::UnknownKey)),
            (json!({"alg": "HS256", "kid": "a"}), 1, Err(Mismatch::Algorithm)),
            (json!({"alg": "none"}), 1, Err(Mismatch::Algorithm)),
        ] {
            assert_eq!(
                token(&header, &json!({}), seed)
                    .unwrap()
                    .verify_signature(&keys)
                    .map(drop),
                expected,
                "{header}"
            );
        }
        assert!(token(&json!({"alg": "EdDSA", "crit": ["b64"]}), &json!({}), 1).is_err());
    }

    #[test]
    fn claims_must_have_their_types_and_be_in_their_period() {
        assert_eq!(claims_with("exp", json!(999_971)).unwrap().roles, ["r"]);
        assert_eq!(
            claims_with("a.b", json!({"roles": "r  s"})).unwrap().roles,
            ["r  s"]
        );
        assert!(claims_with("exp", json!(1e18)).is_ok());
        for (name, value, reason) in [
            ("exp", json!(999_970), "expired 30 s ago"),
            ("exp", json!("1000060"), "is not a time"),
            ("exp", json!(null), "is not a time"),
            ("exp", json!(-1), "is not a time"),
            ("nbf", json!(1_000_031), "not valid yet"),
            ("nbf", json!("0"), "is not a time"),
            ("iat", json!(1_000_031), "not valid yet"),
            ("sub", json!(7), "is not a string"),
            ("sub", json!("a\nb"), "control characters"),
            ("a.b", json!({"roles": [1]}), "array of strings"),
            ("a.b", json!({}), "is missing"),
        ] {
            let refusal = claims_with(name, value).unwrap_err().to_string();
            assert!(refusal.contains(reason), "{name}: {refusal}");
        }
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_text_does_not_panic(text in "ey[-_a-zA-Z0-9.é]{0,60}") {
            let _ = Token::parse(&text);
            let _ = KeySet::parse(text.as_bytes());
        }
    }
}
