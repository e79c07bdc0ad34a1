//! Computes a JWT user's effective permissions from its account's current JWT.

use std::sync::Arc;
use std::time::Instant;

use mainstem_core::auth::{AuthError, JwtLimits, JwtUser, Permissions, Principal, Proof, Role, UserSource};
use mainstem_core::config::{self, Quota, ResponsePermission, SubjectPermission};
use nats_jwt::{TemplateValues, UNLIMITED, UserRules};

use super::user::{Refusal, Session, template_of, user_limit};
use super::{AccountJwt, JwtClaims, JwtGrant};
use crate::Authenticator;

impl Authenticator {
    pub(crate) fn renew_jwt(&self, principal: &Principal, user: &JwtUser) -> Result<Principal, AuthError> {
        let claims = JwtClaims::of(user).ok_or(AuthError::Credentials)?;
        let is_same_account = match (&claims.account, self.account_jwt(&claims.grant.account)) {
            (Some(before), Some(now)) => before.is_same(now),
            (before, _) => before.is_none() && self.has_account(&claims.grant.account),
        };
        if is_same_account && principal.policy_version == self.policy_version {
            return Ok(principal.clone());
        }
        let renewed = self
            .evaluate_jwt(
                Arc::clone(&claims.grant),
                claims.session.clone(),
                principal.client_id.clone(),
            )
            .map_err(|Refusal(error, _)| error)?;
        if claims.has_expiry && principal.expires.is_none() {
            Ok(renewed.without_expiry())
        } else {
            Ok(renewed)
        }
    }

    /// Restores a JWT user's principal from its stored grant, even if the JWTs have expired since.
    pub(crate) fn jwt_owner(&self, grant: JwtGrant, client_id: Option<Arc<str>>) -> Option<Principal> {
        self.evaluate_jwt(Arc::new(grant), None, client_id).ok()
    }

    /// Restores the principal of a web console session, which must have been opened with a bearer JWT or through an auth callout.
    pub(crate) fn resume_jwt(&self, grant: JwtGrant, expires: Instant) -> Option<Principal> {
        let session = Session {
            rules: UserRules {
                bearer_token: !grant.is_from_callout(),
                subscriptions: Some(UNLIMITED),
                ..UserRules::default()
            },
            expires: Some(expires),
            is_bearer: !grant.is_from_callout(),
            ..Session::default()
        };
        let principal = self.evaluate_jwt(Arc::new(grant), Some(Arc::new(session)), None);
        principal.ok().filter(|_| Instant::now() < expires)
    }

    pub(super) fn evaluate_jwt(
        &self,
        grant: Arc<JwtGrant>,
        session: Option<Arc<Session>>,
        client_id: Option<Arc<str>>,
    ) -> Result<Principal, Refusal> {
        let jwt = self.authority(&grant)?;
        let scope = jwt.zip(grant.issue.as_ref()).and_then(|(jwt, issue)| {
            let labels = issue.template_values.as_ref()?;
            let values = TemplateValues {
                name: &labels.name,
                subject: &issue.key,
                tags: &labels.tags,
                account_name: &jwt.name,
                account_subject: &jwt.subject,
                account_tags: &jwt.nats.tags,
            };
            Some((template_of(jwt, &issue.signer)?, values))
        });
        let permissions = match (&scope, jwt) {
            (Some((template, values)), _) if !template.permissions.is_empty() => {
                compile(&template.permissions, Some(values))?
            }
            (_, Some(jwt)) if grant.permissions.is_empty() => compile(&jwt.nats.default_permissions, None)?,
            _ => compile(&grant.permissions, None)?,
        };
        let mut claims = JwtClaims {
            grant: Arc::clone(&grant),
            session: session.clone(),
            account: jwt.cloned(),
            has_expiry: false,
        };
        let mut limits = JwtLimits {
            max_payload_bytes: match &scope {
                Some((template, _)) => user_limit(template.payload, true),
                None => grant.max_payload_bytes,
            },
            max_subscriptions: None,
            expiry_error: AuthError::UserExpired,
        };
        let expires = match &session {
            Some(session) => claims.apply(session, scope.map(|(template, _)| template), &mut limits)?,
            None => None,
        };
        claims.has_expiry = expires.is_some();
        let user = JwtUser {
            name: grant.user.clone(),
            account: grant.account.clone(),
            owner: Arc::clone(&grant.encoded),
            source: if grant.is_from_callout() {
                UserSource::Callout
            } else {
                UserSource::Jwt
            },
            limits,
            claims: Box::new(claims),
        };
        let account = self
            .accounts
            .get(&grant.account)
            .ok_or("its account does not exist")?;
        let is_administrator = grant.account == self.system_account() && permissions.is_none();
        let principal = Principal {
            client_id,
            expires,
            admin_role: is_administrator.then_some(Role::Administrator),
            ..Principal::new(Proof::Jwt(Arc::new(user)), Arc::clone(account), permissions)
        };
        Ok(self.finish(principal, Quota::default()))
    }

    /// Checks that a JWT user's grant is still valid. In operator mode, returns the JWT of the user's account.
    fn authority(&self, grant: &JwtGrant) -> Result<Option<&AccountJwt>, Refusal> {
        let Some(issue) = &grant.issue else {
            let name = &grant.user;
            return if !self.trust.has_callout || !grant.is_from_callout() {
                Err("no callout is configured".into())
            } else if self.find(name).is_some()
                || self.managed_user(name).is_some()
                || self.issuer_of(name).is_some()
            {
                Err(format!("its name {name:?} is taken by another user or an issuer").into())
            } else if !self.has_account(&grant.account) {
                Err(Refusal(
                    AuthError::NoAccess,
                    format!("unknown account {:?}", grant.account),
                ))
            } else {
                Ok(None)
            };
        };
        let deleted = || Refusal(AuthError::AccountExpired, "its account was deleted".to_owned());
        let account = self.account_jwt(&grant.account).ok_or_else(deleted)?;
        if !account.is_signer(&issue.signer) {
            return Err(format!("account {} has no signing key {}", account.subject, issue.signer).into());
        }
        if self.trust.is_strict(account) && account.nats.signing_key(&issue.signer).is_none() {
            return Err("strict_signing_key_usage requires a signing key as its issuer".into());
        }
        if template_of(account, &issue.signer).is_some() != issue.template_values.is_some() {
            return Err("its signing key has gained or lost a scope".into());
        }
        if account.nats.revocations.covers(&issue.key, issue.at) {
            return Err(Refusal(AuthError::Revoked, "it is revoked".to_owned()));
        }
        Ok(Some(account))
    }

    pub(crate) fn has_account(&self, name: &str) -> bool {
        self.is_configured_account(name) || self.managed.accounts().any(|account| account.name == name)
    }
}

/// Compiles a JWT's permissions, expanding templates with `values`. Returns `None` if they allow everything.
fn compile(
    rules: &nats_jwt::Permissions,
    values: Option<&TemplateValues<'_>>,
) -> Result<Option<Arc<Permissions>>, String> {
    if rules.is_empty() {
        return Ok(None);
    }
    let side = |side: &nats_jwt::Permission| -> Result<_, String> {
        let (allow, deny) = match values {
            Some(values) => (values.expand_allow(&side.allow)?, values.expand_deny(&side.deny)?),
            None => (side.allow.clone(), side.deny.clone()),
        };
        Ok(SubjectPermission {
            allow: (!side.allow.is_empty()).then_some(allow),
            deny,
        })
    };
    let default = ResponsePermission::default();
    let allow_responses = rules.responses.map(|responses| ResponsePermission {
        max_messages: match responses.max {
            0 => default.max_messages,
            max => max.max(UNLIMITED),
        },
        expires_ms: match responses.ttl_ns {
            0 => default.expires_ms,
            ..0 => UNLIMITED,
            ttl_ns => (ttl_ns / 1_000_000).max(1),
        },
    });
    Ok(Some(Arc::new(Permissions::compile(&config::Permissions {
        publish: side(&rules.publish)?,
        subscribe: side(&rules.subscribe)?,
        allow_responses,
        ..config::Permissions::default()
    }))))
}
