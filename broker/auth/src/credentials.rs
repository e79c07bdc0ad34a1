//! The credentials that a client presents, and their check against the known users.

use std::net::IpAddr;
use std::sync::Arc;

use mainstem_core::auth::{Principal, Proof};
use mainstem_core::config::Credential;

use crate::password::{HashCheck, VerifiedPassword, constant_time_eq};
use crate::{AccountJwt, Authenticator, CalloutDetails, is_hashed, is_jwt};

/// The credentials that a connection presents. Absent fields are empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct Credentials<'a> {
    pub user: &'a str,
    pub password: &'a str,
    pub token: &'a str,
    /// Public key of an nkey user.
    pub nkey: &'a str,
    /// A NATS user JWT. In operator mode, `password` or `token` may be one too.
    pub jwt: &'a str,
    /// The raw signature of `nonce` by that key, or by the JWT's.
    pub signature: &'a [u8],
    pub nonce: &'a [u8],
    pub certificate: Certificate<'a>,
    /// The connection type, as named in `allowed_connection_types`.
    pub connection_type: &'a str,
    /// The client's address, for the `src` of a JWT.
    pub address: Option<IpAddr>,
    /// Overrides the configured `no_auth_user`, for a WebSocket listener with its own.
    pub no_auth_user: Option<&'a str>,
    /// The protocol has no field for a token, so the password may be one.
    pub password_may_be_token: bool,
    /// The client is on another machine, and the listener admits anonymous clients only from this one.
    pub refuses_anonymous: bool,
    pub client: CalloutDetails<'a>,
}

impl<'a> Credentials<'a> {
    /// Credentials of a user name and password, or of any name and the shared token.
    pub fn password(user: &'a str, password: &'a str) -> Self {
        Self {
            user,
            password,
            password_may_be_token: true,
            ..Self::default()
        }
    }

    pub(crate) fn logged_name(&self) -> &'a str {
        match (self.nkey, self.user, self.token) {
            ("", "", "") => "",
            ("", "", _) => "[REDACTED]",
            ("", name, _) if is_jwt(name) => "[REDACTED]",
            ("", name, _) | (name, ..) => name,
        }
    }
}

/// The user that a client's verified certificate maps to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Certificate<'a> {
    /// This listener does not map certificates to users.
    #[default]
    NotMapped,
    /// The certificate matches no known user.
    UnknownUser,
    User(&'a str),
}

/// The result of checking credentials.
pub(crate) enum Verdict<'a> {
    Accepted(Principal),
    Refused,
    /// Refused in operator mode, for a reason that can be logged.
    Denied(String),
    /// A valid user JWT, of an account whose auth callout decides on the login.
    Delegated {
        account: AccountJwt,
        user: Box<nats_jwt::Claims<nats_jwt::User>>,
        /// The presented JWT, or the `default_sentinel`.
        jwt: String,
    },
    /// The credentials are an OIDC token.
    NeedsVerification(&'a str),
    /// Accepted if `check` succeeds. It is slow, so run it on the hash pool, never on a worker.
    NeedsHash {
        check: HashCheck,
        identity: Principal,
    },
}

impl Authenticator {
    pub(crate) fn check<'a>(&self, presented: &Credentials<'a>) -> Verdict<'a> {
        let global = |proof| Principal::new(proof, Arc::clone(&self.file.global), None);
        if !self.is_required() {
            return if presented.refuses_anonymous {
                Verdict::Refused
            } else {
                Verdict::Accepted(global(Proof::Anonymous))
            };
        }
        if self.is_operator_mode() {
            return self.check_jwt(presented);
        }
        match presented.certificate {
            Certificate::NotMapped => {}
            Certificate::UnknownUser => return Verdict::Refused,
            Certificate::User(name) => {
                return match self.allowed_user(name, presented.connection_type) {
                    Some(user) => Verdict::Accepted(user.identity().clone()),
                    None => Verdict::Refused,
                };
            }
        }
        if !presented.nkey.is_empty() {
            return self.check_nkey(presented);
        }
        let anonymous =
            presented.user.is_empty() && presented.password.is_empty() && presented.token.is_empty();
        if anonymous {
            if presented.refuses_anonymous {
                return Verdict::Refused;
            }
            let name = presented.no_auth_user.or(self.file.no_auth_user.as_deref());
            return match name.and_then(|name| self.allowed_user(name, presented.connection_type)) {
                Some(user) => Verdict::Accepted(user.identity().clone()),
                None => Verdict::Refused,
            };
        }
        if !self.file.issuers.is_empty()
            && let Some(token) = [presented.token, presented.password]
                .into_iter()
                .find(|secret| is_jwt(secret))
        {
            return Verdict::NeedsVerification(token);
        }
        let secret = if presented.password_may_be_token {
            presented.password
        } else {
            presented.token
        };
        match (self.check_password(presented), &self.file.token) {
            (Verdict::Refused, Some((token, verified)))
                if presented.user.is_empty() || presented.password_may_be_token =>
            {
                check_secret(
                    (token, verified.as_ref()),
                    secret,
                    global(Proof::Token(token.as_str().into())),
                )
            }
            (verdict, _) => verdict,
        }
    }

    fn check_password(&self, presented: &Credentials<'_>) -> Verdict<'static> {
        if let Some(user) = self.allowed_managed_user(presented.user, presented.connection_type)
            && let Some(stored) = user.hashes.first().filter(|stored| is_hashed(stored))
            && let Some(verified) = self.managed.verified_password(&user.name)
        {
            return check_secret(
                (stored, Some(verified)),
                presented.password,
                self.managed_identity(user),
            );
        }
        let Some(user) = self.allowed_user(presented.user, presented.connection_type) else {
            return Verdict::Refused;
        };
        match &user.config.credential {
            Credential::Password(stored) => check_secret(
                (stored, user.verified.as_ref()),
                presented.password,
                user.identity().clone(),
            ),
            _ => Verdict::Refused,
        }
    }

    fn check_nkey(&self, presented: &Credentials<'_>) -> Verdict<'static> {
        match self.allowed_user(presented.nkey, presented.connection_type) {
            Some(user) if user.config.credential == Credential::Nkey && is_signed(presented) => {
                Verdict::Accepted(user.identity().clone())
            }
            _ => Verdict::Refused,
        }
    }
}

/// Whether the presented nkey has signed the nonce.
pub(crate) fn is_signed(presented: &Credentials<'_>) -> bool {
    !presented.nonce.is_empty()
        && nkeys::KeyPair::from_public_key(presented.nkey)
            .is_ok_and(|key| key.verify(presented.nonce, presented.signature).is_ok())
}

pub(crate) fn check_secret(
    (stored, verified): (&str, Option<&VerifiedPassword>),
    presented: &str,
    identity: Principal,
) -> Verdict<'static> {
    let is_correct = match verified {
        None => constant_time_eq(stored, presented),
        Some(verified) if verified.matches(presented) => true,
        Some(verified) => {
            return match HashCheck::new(stored, presented, verified) {
                Some(check) => Verdict::NeedsHash { check, identity },
                None => Verdict::Refused,
            };
        }
    };
    if is_correct {
        Verdict::Accepted(identity)
    } else {
        Verdict::Refused
    }
}
