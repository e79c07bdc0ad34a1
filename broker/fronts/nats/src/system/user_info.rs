//! `$SYS.REQ.USER.INFO`: who the requester is, and what it may do.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_auth::JwtClaims;
use mainstem_core::Conn;
use mainstem_core::account::AccountId;
use mainstem_core::auth::{JwtUser, Principal};
use mainstem_core::config::{self, SubjectPermission};
use serde::Serialize;

use super::Context;
use super::envelope::Answer;
use crate::front::Front;

/// The identity and permissions of the requesting connection, captured on its worker thread.
pub(super) struct Caller {
    account: AccountId,
    user: Option<Box<str>>,
    jwt: Option<Arc<JwtUser>>,
    restricted: Option<Principal>,
    expires: Option<Instant>,
}

impl Caller {
    pub(super) fn new(conn: &Conn) -> Self {
        Self {
            account: conn.account(),
            user: conn.user(),
            jwt: conn.jwt_user(),
            restricted: conn.restricted_principal(),
            expires: conn.expires(),
        }
    }
}

#[derive(Serialize)]
struct UserInfo<'a> {
    user: &'a str,
    account: &'a str,
    account_name: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    user_name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    permissions: Option<Permissions>,
    /// The time until the user's credentials expire, in nanoseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<i64>,
}

#[derive(Serialize)]
struct Permissions {
    publish: Subjects,
    subscribe: Subjects,
    #[serde(skip_serializing_if = "Option::is_none")]
    responses: Option<Responses>,
}

#[derive(Serialize)]
struct Subjects {
    #[serde(skip_serializing_if = "Option::is_none")]
    allow: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    deny: Vec<String>,
}

#[derive(Serialize)]
struct Responses {
    max: i64,
    /// How long the permission to respond to a request lasts, in nanoseconds.
    ttl: i64,
}

impl From<config::Permissions> for Permissions {
    fn from(rules: config::Permissions) -> Self {
        let subjects = |SubjectPermission { allow, deny }| Subjects { allow, deny };
        Self {
            publish: subjects(rules.publish),
            subscribe: subjects(rules.subscribe),
            responses: rules.allow_responses.map(|bounds| Responses {
                max: bounds.max_messages,
                ttl: bounds.expires_ms.saturating_mul(1_000_000),
            }),
        }
    }
}

/// Answers `USER.INFO`. `caller` is `None` if the request did not come directly from a client of the account, which is an error.
pub(super) fn answer(context: &Context, caller: Option<&Caller>) -> Answer {
    let front = &context.front;
    let found = caller.and_then(|caller| Some((caller, front.node.accounts.get(caller.account)?)));
    let Some((caller, account)) = found else {
        return Answer::Error(400, "the request is not from a client of this account".to_owned());
    };
    let jwt = caller.jwt.as_deref();
    let user = jwt.map(JwtUser::nats_name).or(caller.user.as_deref());
    let rules = caller
        .restricted
        .as_ref()
        .and_then(Principal::subject_permissions);
    Answer::data(&UserInfo {
        user: user.unwrap_or_default(),
        account: &account.name,
        account_name: name_tag(front, &account.name),
        user_name: jwt.and_then(JwtClaims::of).map_or("", JwtClaims::name_tag),
        permissions: rules.map(Into::into),
        expires: (caller.expires).map(|at| nanoseconds(at.saturating_duration_since(Instant::now()))),
    })
}

pub(super) fn nanoseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// The user as nats-server shows it.
pub(super) fn user_of(principal: &Principal) -> Option<&str> {
    let of_jwt = principal.jwt_user().map(|user| user.nats_name());
    of_jwt.or(principal.user())
}

/// The display name in an account's JWT, falling back to `account` itself.
pub(super) fn name_tag(front: &Front, account: &str) -> String {
    let users = front.access.users();
    let name = users.account_jwt(account).map(|jwt| &*jwt.name);
    name.filter(|name| !name.is_empty()).unwrap_or(account).to_owned()
}
