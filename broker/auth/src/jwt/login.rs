//! Logs in users with a JWT that either the client presented or an auth callout returned.

use std::net::IpAddr;
use std::sync::Arc;

use mainstem_core::auth::{AuthError, Principal};
use nats_jwt::{Claims, KeyPair, User};

use super::grant::{Issue, Labels, qualify};
use super::user::{Origin, Refusal, Session, template_of, user_limit};
use super::{JwtGrant, deadline, unix_now};
use crate::{Access, Authenticator, Credentials, Login, Verdict, is_jwt};

/// Log filters and queries rely on this target, so it does not follow the module's path.
const LOG_TARGET: &str = "mainstem_core::auth::jwt::login";

impl Access {
    /// Admits the user that an auth callout returned, under a `name` that is the same at each of its logins. The caller has
    /// checked that the service may issue users of that account.
    pub fn admit_callout_user(
        self: &Arc<Self>,
        label: &str,
        claims: &Claims<User>,
        name: &str,
        connection_type: &str,
        address: Option<IpAddr>,
    ) -> Login {
        let origin = Origin {
            connection_type: connection_type.to_owned(),
            address,
        };
        match self.users().admit_jwt(claims, Some(name), origin, false) {
            Ok(principal) => Login::Done(Ok(principal)),
            Err(reason) => Login::Done(Err(log_refusal(label, &reason))),
        }
    }
}

pub(crate) fn log_refusal(label: &str, reason: &str) -> AuthError {
    tracing::error!(target: LOG_TARGET, "{label} - authentication error - JWT refused: {reason}");
    AuthError::Credentials
}

impl Authenticator {
    /// Authenticates a login in operator mode, whatever kind of credentials the client presented.
    pub(crate) fn check_jwt(&self, presented: &Credentials<'_>) -> Verdict<'static> {
        let secrets = [presented.password, presented.token];
        let own = secrets
            .into_iter()
            .find(|secret| presented.jwt.is_empty() && is_jwt(secret));
        let mut jwt = own.map_or(presented.jwt, str::trim_end);
        let mut decoded = nats_jwt::decode::<User>(jwt);
        let sentinel = self
            .trust
            .operator
            .as_ref()
            .and_then(|operator| operator.default_sentinel.as_deref());
        // Without a user JWT, fall back to `default_sentinel`: the credentials may be meant for its account's auth callout.
        let sentinel = sentinel.filter(|_| !matches!(decoded, Ok(_) | Err(nats_jwt::Error::Invalid(_))));
        if let Some(sentinel) = sentinel {
            jwt = sentinel;
            decoded = nats_jwt::decode(jwt);
        }
        let claims = match decoded {
            Ok(claims) => claims,
            Err(_) if jwt.is_empty() => return Verdict::Denied("a user JWT is required".to_owned()),
            Err(error) => return Verdict::Denied(error.to_string()),
        };
        let is_signed = !presented.nonce.is_empty()
            && KeyPair::from_public_key(&claims.subject)
                .is_ok_and(|key| key.verify(presented.nonce, presented.signature).is_ok());
        let origin = Origin {
            connection_type: presented.connection_type.to_owned(),
            address: presented.address,
        };
        let principal = match self.admit_jwt(&claims, None, origin, !is_signed) {
            Ok(principal) => principal,
            Err(reason) => return Verdict::Denied(reason),
        };
        match self.account_jwt(claims.account()) {
            Some(account) if account.nats.authorization.delegates(&claims.subject) => Verdict::Delegated {
                account: account.clone(),
                user: Box::new(claims),
                jwt: jwt.to_owned(),
            },
            _ if sentinel.is_some() && presented.refuses_anonymous => Verdict::Refused,
            _ => Verdict::Accepted(principal),
        }
    }

    fn admit_jwt(
        &self,
        claims: &Claims<User>,
        callout_name: Option<&str>,
        origin: Origin,
        is_bearer: bool,
    ) -> Result<Principal, String> {
        let refuse = |reason: &str| format!("user {}: {reason}", claims.subject);
        claims
            .check_time(unix_now())
            .map_err(|error| refuse(&error.to_string()))?;
        let labels = Labels {
            name: claims.name.clone(),
            tags: claims.nats.tags.clone(),
        };
        let mut grant = JwtGrant {
            user: qualify(&claims.subject, callout_name),
            account: claims.audience.clone(),
            permissions: claims.nats.rules.permissions.clone(),
            ..JwtGrant::default()
        };
        if self.is_operator_mode() {
            let account = self.account_jwt(claims.account());
            let account = account.ok_or_else(|| refuse(&format!("unknown account {}", claims.account())))?;
            let is_scoped = template_of(account, &claims.issuer).is_some();
            if is_scoped && !claims.nats.rules.is_empty() {
                return Err(refuse("scoped users require no permissions or limits set"));
            }
            grant.account.clone_from(&account.subject);
            grant.max_payload_bytes =
                user_limit(claims.nats.rules.payload, is_scoped || callout_name.is_some());
            grant.issue = Some(Issue {
                key: claims.subject.clone(),
                signer: claims.issuer.clone(),
                at: claims.issued_at,
                template_values: is_scoped.then(|| labels.clone()),
            });
        }
        let session = Session {
            rules: claims.nats.rules.clone(),
            labels,
            issuer: claims.issuer.clone(),
            expires: deadline(claims.expires),
            is_bearer,
            origin: Some(origin),
        };
        let grant = grant.encode().map_err(|reason| refuse(&reason))?;
        self.evaluate_jwt(Arc::new(grant), Some(Arc::new(session)), None)
            .map_err(|Refusal(_, reason)| refuse(&reason))
    }
}
