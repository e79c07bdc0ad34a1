//! The user of a JWT, and the rules that apply to its logins.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use mainstem_core::auth::{AuthError, JwtLimits, JwtUser};
use nats_jwt::{SigningKey, UserRules};

use super::grant::Labels;
use super::{AccountJwt, JwtGrant, deadline, limit, unix_now};

/// The claims that a [`JwtUser`] was evaluated from, including its account's JWT. They do not include the user's JWT.
pub struct JwtClaims {
    pub(super) grant: Arc<JwtGrant>,
    /// The details of the user's login. Absent if the user was restored from a stored grant.
    pub(super) session: Option<Arc<Session>>,
    pub(super) account: Option<AccountJwt>,
    /// Whether the principal initially had an expiry. If an in-process client has removed it, renewal must not restore it.
    pub(super) has_expiry: bool,
}

/// The parts of a user JWT that apply only to a login, and not to what outlives it, such as bindings and MQTT wills.
#[derive(Default)]
pub(super) struct Session {
    pub(super) rules: UserRules,
    pub(super) labels: Labels,
    pub(super) issuer: String,
    pub(super) expires: Option<Instant>,
    /// The client did not prove that it has the user's private key.
    pub(super) is_bearer: bool,
    /// The client's connection type and address. Absent for a console session, for which they were checked at login.
    pub(super) origin: Option<Origin>,
}

pub(super) struct Origin {
    pub(super) connection_type: String,
    pub(super) address: Option<IpAddr>,
}

/// A refused login: the error to send to the client, and the reason to log.
pub(super) struct Refusal(pub(super) AuthError, pub(super) String);

impl<T: Into<String>> From<T> for Refusal {
    fn from(reason: T) -> Self {
        Self(AuthError::Credentials, reason.into())
    }
}

impl JwtClaims {
    /// Returns the claims of a user that this crate has admitted.
    pub fn of(user: &JwtUser) -> Option<&Self> {
        user.claims.downcast_ref()
    }

    /// The `name` claim of the user's JWT.
    pub fn name_tag(&self) -> &str {
        self.session.as_ref().map_or("", |session| &session.labels.name)
    }

    /// Whether the JWT of the user's account has this `name`. Tenants choose these names, so never use one to select an account.
    pub fn is_account_named(&self, name: &str) -> bool {
        !name.is_empty() && self.account.as_ref().is_some_and(|jwt| jwt.name == name)
    }

    pub fn issuer_key(&self) -> &str {
        self.session.as_ref().map_or("", |session| &session.issuer)
    }

    pub fn tags(&self) -> &[String] {
        self.session.as_ref().map_or(&[], |session| &session.labels.tags)
    }

    /// A key that is equal for all of this user's JWTs with the same permissions. Unlike the grant, it omits the issue time.
    pub fn identity(&self) -> String {
        let grant = &self.grant;
        let issue = grant
            .issue
            .as_ref()
            .map(|issue| (&issue.signer, &issue.template_values));
        serde_json::json!([grant.user, grant.permissions, grant.max_payload_bytes, issue]).to_string()
    }

    pub(crate) fn allows_connection_type(&self, connection_type: &str) -> bool {
        let signer = self.account.as_ref().zip(self.grant.issue.as_ref());
        let template = signer.and_then(|(account, issue)| template_of(account, &issue.signer));
        let own = self.session.as_ref().map(|session| &session.rules);
        template
            .or(own)
            .is_none_or(|rules| rules.allows_connection_type(connection_type))
    }

    /// Checks the JWT's login restrictions and updates `limits`. Returns the time at which the connection must be closed.
    pub(super) fn apply(
        &self,
        session: &Session,
        template: Option<&UserRules>,
        limits: &mut JwtLimits,
    ) -> Result<Option<Instant>, Refusal> {
        let rules = template.unwrap_or(&session.rules);
        if rules.proxy_required {
            return Err("it requires a trusted proxy".into());
        }
        if session.is_bearer && !rules.bearer_token {
            return Err("it is not a bearer token, and its key did not sign the nonce".into());
        }
        if let Some(Origin {
            connection_type,
            address,
        }) = &session.origin
        {
            if !rules.allows_connection_type(connection_type) {
                return Err(format!("{connection_type} is not in allowed_connection_types").into());
            }
            if !rules.allows_address(*address) {
                return Err("the client's address is not in src".into());
            }
        }
        let expires = session.expires.into_iter().chain(end_of_times(rules)?).min();
        let Some(account) = &self.account else {
            return Ok(expires);
        };
        let is_from_callout = self.grant.is_from_callout();
        if rules.bearer_token && account.nats.limits.disallow_bearer && !is_from_callout {
            return Err("its account does not allow bearer tokens".into());
        }
        if let Err(error) = account.check_time(unix_now()) {
            return Err(Refusal(
                AuthError::AccountExpired,
                format!("its account's {error}"),
            ));
        }
        let own = user_limit(rules.subscriptions, is_from_callout || template.is_some());
        limits.max_subscriptions = own
            .into_iter()
            .chain(limit(account.nats.limits.subscriptions))
            .min();
        match deadline(account.expires) {
            Some(of_account) if expires.is_none_or(|own| of_account < own) => {
                limits.expiry_error = AuthError::AccountExpired;
                Ok(Some(of_account))
            }
            _ => Ok(expires),
        }
    }
}

/// Converts a user JWT's limit. 0 means unlimited in a signing key's template, and in a callout's JWT, whose limits
/// nats-server ignores.
pub(super) fn user_limit(value: Option<i64>, is_zero_unlimited: bool) -> Option<u32> {
    limit(value.unwrap_or(0)).filter(|limit| *limit > 0 || !is_zero_unlimited)
}

pub(super) fn template_of<'a>(account: &'a AccountJwt, signer: &str) -> Option<&'a UserRules> {
    match account.nats.signing_key(signer)? {
        SigningKey::Scoped(scope) => Some(&scope.template),
        SigningKey::Plain(_) => None,
    }
}

/// Returns the end of the current login window, if the user JWT's `times` claim restricts when the user may connect.
fn end_of_times(rules: &UserRules) -> Result<Option<Instant>, Refusal> {
    if rules.times.is_empty() {
        return Ok(None);
    }
    let zone = match rules.times_location.as_str() {
        "" | "Local" => TimeZone::system(),
        name => TimeZone::get(name).map_err(|_| "unknown time zone in times_location")?,
    };
    let now = Timestamp::now();
    let local = zone.to_datetime(now);
    let second_of_day = local.duration_since(local.start_of_day()).as_secs() as u32;
    let outside = || Refusal(AuthError::UserExpired, "outside connect times".to_owned());
    let left = rules.seconds_left(second_of_day).ok_or_else(outside)?;
    // The login window ends at a local time, so a change to or from daylight saving time moves it.
    let end = zone.to_timestamp(local.saturating_add(SignedDuration::from_secs(left.into())));
    let left = end
        .and_then(|end| Duration::try_from(end.duration_since(now)))
        .unwrap_or(Duration::from_secs(left.into()));
    Ok(Some(Instant::now() + left))
}
