//! The JWTs of NATS: decoding, verification and signing, in versions 1 and 2 of their format.
//!
//! [`decode`] proves that a JWT's issuer signed it and that it is well formed. Whether that issuer is trusted, and what time it
//! is, are the caller's business. Work and memory are linear in the size of the JWT.

mod account;
mod claims;
mod operator;
mod sharing;
mod subject;
mod template;
mod user;

pub use account::{Account, AccountLimits, Authorization, Destination, JetStreamLimits, Scope, SigningKey};
pub use claims::{Body, Claims, Generic, decode};
pub use nkeys::KeyPair;
pub use operator::Operator;
pub use sharing::{Activation, Export, Import, ResponseType, Revocations, ShareKind};
pub use template::TemplateValues;
pub use user::{Permission, Permissions, Responses, TimeRange, User, UserRules};

/// Maximum size of a JWT, as in nats-server.
pub const MAX_JWT_BYTES: usize = 1 << 20;

/// The value of a limit that allows everything. A missing limit is 0, which allows nothing.
pub const UNLIMITED: i64 = -1;

/// Why a JWT is refused. It never contains the JWT.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("token size exceeds maximum of {MAX_JWT_BYTES} bytes: token too large")]
    TooLarge,
    #[error("{0}")]
    Malformed(String),
    #[error("claim failed signature verification")]
    Signature,
    /// The JWT is of the wrong type. Holds the expected type.
    #[error("not {0} claim")]
    WrongType(&'static str),
    #[error("its issuer is the wrong kind of key")]
    WrongIssuer,
    #[error("{0}")]
    Invalid(String),
    #[error("claim is expired")]
    Expired,
    #[error("claim is not yet valid")]
    NotYetValid,
}

/// The role of an NKey, which is the first letter of its public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    Operator,
    Account,
    User,
    Server,
    Curve,
}

impl KeyKind {
    /// Whether the text is a public key of this kind, with a correct checksum.
    pub fn matches(self, public_key: &str) -> bool {
        let letter = match self {
            Self::Operator => 'O',
            Self::Account => 'A',
            Self::User => 'U',
            Self::Server => 'N',
            Self::Curve => 'X',
        };
        public_key.starts_with(letter) && nkeys::from_public_key(public_key).is_ok()
    }

    fn check(self, public_key: &str) -> Result<(), String> {
        ensure(self.matches(public_key), || {
            let kind = format!("{self:?}").to_lowercase();
            format!("{} is not a valid {kind} public key", quoted(public_key))
        })
    }
}

/// The JWT in the text of a `.jwt` or `.creds` file, with or without `-----BEGIN` lines.
pub fn undecorate(text: &str) -> &str {
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let begin = lines.find(|line| line.starts_with("---") && line.contains("JWT"));
    begin.and_then(|_| lines.next()).unwrap_or(text.trim())
}

fn ensure(holds: bool, reason: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(reason()) }
}

/// Text from a JWT, escaped and shortened for an error message.
fn quoted(text: &str) -> String {
    const MAX_CHARS: usize = 128;
    format!("{:?}", text.chars().take(MAX_CHARS).collect::<String>())
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests;
