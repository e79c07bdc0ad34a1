//! The errors of token verification, key refreshes and single sign-on. They are logged, so none contains a token.

use std::io;
use std::path::PathBuf;

use hyper::StatusCode;
use mainstem_auth::MAX_TOKEN_BYTES;
use mainstem_net::tls::TlsError;

use super::http::HttpError;
use super::keys::MAX_KEYS;
use super::token::MAX_USER_BYTES;

/// Text from an unverified token is cut to this length in the log.
const MAX_QUOTED_CHARS: usize = 100;

/// Why a token is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("it is not a well-formed JWT")]
    Malformed,
    #[error("it has critical header parameters")]
    CriticalHeader,
    #[error("claim {0:?} is missing")]
    MissingClaim(String),
    #[error("claim {claim:?} is not {expected}")]
    WrongClaimType { claim: String, expected: &'static str },
    #[error("claim {claim:?} must have 1 to {MAX_USER_BYTES} bytes, without control characters")]
    InvalidUser { claim: String },
    #[error("unknown issuer {}", quoted(.0))]
    UnknownIssuer(String),
    #[error("wrong audience: expected one of {0:?}")]
    WrongAudience(Vec<String>),
    #[error("unknown key ID {}", quoted(.0))]
    UnknownKey(String),
    #[error("algorithm {} does not fit the issuer's key", quoted(.0))]
    WrongAlgorithm(String),
    #[error("wrong signature")]
    WrongSignature,
    #[error("it expired {seconds_ago} s ago")]
    Expired { seconds_ago: u64 },
    #[error("it is not valid yet")]
    NotYetValid,
    #[error("the keys of issuer {0} are not available")]
    KeysUnavailable(String),
    #[error("too many tokens wait for their keys")]
    Busy,
}

/// Why a JSON Web Key Set is unusable.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeySetError {
    #[error(transparent)]
    Unreadable(io::Error),
    #[error("not a JSON Web Key Set: {0}")]
    Malformed(serde_json::Error),
    #[error("the key set has no RSA, ECDSA or Ed25519 key for signatures")]
    NoKeys,
    #[error("the key set has more than {MAX_KEYS} keys")]
    TooManyKeys,
}

/// Why a provider's keys or discovery document cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProviderError {
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("proxy_url: {0}")]
    Proxy(hyper::http::Error),
    #[error("{url:?}: {error}")]
    Request { url: String, error: HttpError },
    #[error("{url:?}: status {status}")]
    Status { url: String, status: StatusCode },
    #[error(transparent)]
    KeySet(#[from] KeySetError),
    #[error("{}: {error}", .path.display())]
    KeyFile { path: PathBuf, error: KeySetError },
    #[error("{}: {reason}", .path.display())]
    SecretFile { path: PathBuf, reason: String },
    #[error("{url:?}: {error}")]
    MalformedDiscovery { url: String, error: serde_json::Error },
    #[error("{url:?} names the issuer {issuer:?}, which differs from the configured one")]
    WrongIssuer { url: String, issuer: String },
}

/// A configured issuer's key file or CA file is unusable.
#[derive(Debug, thiserror::Error)]
#[error("issuer {name}: {error}")]
pub struct IssuerError {
    pub(super) name: String,
    pub(super) error: ProviderError,
}

/// Why a single sign-on failed.
#[derive(Debug, thiserror::Error)]
pub enum SignOnError {
    #[error("issuer {} has no single sign-on", quoted(.0))]
    NotConfigured(String),
    #[error("too many concurrent sign-ons")]
    Busy,
    #[error("the provider is unreachable")]
    Unreachable,
    #[error("the provider has no authorization endpoint")]
    NoAuthorizationEndpoint,
    #[error("the provider has no token endpoint")]
    NoTokenEndpoint,
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("the provider refused the code: status {status}, error {}", quoted(.error))]
    CodeRefused { status: StatusCode, error: String },
    #[error("larger than {MAX_TOKEN_BYTES} bytes")]
    TokenTooLarge,
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("the ID token is of another issuer or for another client")]
    WrongIssuerOrClient,
    #[error("the ID token has the wrong nonce")]
    WrongNonce,
}

fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(MAX_QUOTED_CHARS).collect::<String>())
}
