//! Login sessions. Every node has a copy in memory, which it reconciles with the others while the session is in use.
//!
//! A token is `ID.SECRET`. Nodes exchange only the ID, and a fingerprint of the user's credentials keyed with the secret. A
//! session of an OIDC user holds its grant, never its token, and the fingerprint is that of the grant.

use std::collections::HashMap;
use std::time::Duration;

use front_http_common::{Api, Rejection, Sessions};
use futures_util::future::BoxFuture;
use mainstem_core::auth::{Principal, Proof, UserSource};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::digest;
use crate::calls::NodeCall;
use crate::{Kind, Result, Service};

/// Age at which a session is reconciled with the other nodes again. It bounds how long a node that missed a logout accepts the
/// session.
const RECONCILE_AFTER: Duration = Duration::from_secs(10);
/// Maximum sessions per user. A further login ends the user's oldest session.
const MAX_SESSIONS_PER_USER: usize = 256;
/// Limit on concurrent lookups of unknown tokens. Any unauthenticated client can trigger one, and each calls all nodes.
const MAX_LOOKUPS: usize = 16;
const ID_CHARS: usize = 32;

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Session {
    user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    grant: Option<String>,
    /// The fingerprint of the key that signed an OIDC user's token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    signing_key: Option<u64>,
    fingerprint: String,
    /// When the session was opened, in Unix milliseconds; 0 if the stored row has no such time.
    #[serde(default)]
    opened_ms: i64,
    expires_ms: i64,
    /// An ended session is kept until it expires, so that another node's copy cannot revive it.
    has_ended: bool,
}

impl Session {
    /// A session that was opened in the future, before the clock was set back, would outlast its lifetime.
    fn is_current(&self, now_ms: i64) -> bool {
        let lead_ms = (mainstem_streams::machine::MAX_LEAD_NS / 1_000_000) as i64;
        (self.opened_ms.saturating_sub(lead_ms)..self.expires_ms).contains(&now_ms)
    }
}

pub(crate) struct Logins {
    /// Sessions by ID, each with the time of its last reconciliation.
    sessions: Mutex<HashMap<String, (Session, Instant)>>,
    lookups: Semaphore,
}

impl Default for Logins {
    fn default() -> Self {
        Self {
            sessions: Mutex::default(),
            lookups: Semaphore::new(MAX_LOOKUPS),
        }
    }
}

impl Logins {
    /// Merges another node's copy of a session, if any, into this node's, and returns the result. A session that ended on either
    /// stays ended.
    fn merge(&self, id: &str, other: Option<Session>, now_ms: i64) -> Option<Session> {
        let mut sessions = self.sessions.lock();
        if let Some((own, _)) = sessions.get_mut(id) {
            own.has_ended |= other.is_some_and(|other| other.has_ended);
            return Some(own.clone());
        }
        let new = other?;
        sessions.retain(|_, (session, _)| session.expires_ms > now_ms);
        let of_user = sessions
            .iter()
            .filter(|(_, (session, _))| session.user == new.user);
        if of_user.clone().count() >= MAX_SESSIONS_PER_USER {
            let oldest = of_user
                .min_by_key(|(_, (session, _))| session.expires_ms)?
                .0
                .clone();
            sessions.remove(&oldest);
        }
        sessions.insert(id.to_owned(), (new.clone(), Instant::now()));
        Some(new)
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct ReconcileSession {
    id: String,
    session: Option<Session>,
}

impl NodeCall for ReconcileSession {
    const NAME: &'static str = "logins.reconcile";
    type Reply = Option<Session>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        Ok(service.logins.merge(&self.id, self.session, service.now_ms()))
    }
}

impl Service {
    fn now_ms(&self) -> i64 {
        self.clock.wall_ms() as i64
    }

    /// Creates a session and returns its token. Returns `None` if the principal has neither a password nor a grant.
    pub(super) async fn open_login(&self, principal: &Principal, lifetime_ms: u64) -> Option<String> {
        let [id, secret] = rand::random::<[u128; 2]>().map(|bits| format!("{bits:032x}"));
        let needs_grant = principal.source().is_some_and(UserSource::needs_grant);
        let grant = if needs_grant { principal.owner() } else { None };
        let session = Session {
            user: principal.user().map(str::to_owned),
            grant: grant.map(str::to_owned),
            signing_key: match &principal.proof {
                Proof::Oidc(grant) => grant.signing_key,
                _ => None,
            },
            fingerprint: match grant {
                Some(grant) => digest(&secret, grant),
                None => mainstem_auth::fingerprint(principal, secret.as_bytes())?,
            },
            opened_ms: self.now_ms(),
            expires_ms: self.now_ms().saturating_add_unsigned(lifetime_ms),
            has_ended: false,
        };
        self.reconcile_login(&id, Some(session)).await;
        Some(format!("{id}.{secret}"))
    }

    /// Ends a session on all nodes. Returns its principal if it was valid.
    pub(super) async fn end_login(&self, token: &str) -> Result<Option<Principal>> {
        let Some((id, _)) = split_token(token) else {
            return Ok(None);
        };
        let principal = self.resume_login(token).await?;
        if let Some(session) = self.logins.merge(id, None, self.now_ms()) {
            self.reconcile_login(
                id,
                Some(Session {
                    has_ended: true,
                    ..session
                }),
            )
            .await;
        }
        Ok(principal)
    }

    async fn resume_login(&self, token: &str) -> Result<Option<Principal>> {
        let Some((id, secret)) = split_token(token) else {
            return Ok(None);
        };
        let known = self.logins.sessions.lock().get(id).cloned();
        let session = match known {
            Some((session, reconciled)) if reconciled.elapsed() < RECONCILE_AFTER => Some(session),
            Some(_) => self.reconcile_login(id, None).await,
            None => {
                let _permit = self
                    .logins
                    .lookups
                    .try_acquire()
                    .map_err(|_| Kind::Unavailable.with("too many session lookups: try again"))?;
                self.reconcile_login(id, None).await
            }
        };
        // Another node may have opened the session with a new signing key, which this node has not fetched yet.
        if let Some(session) = &session
            && let Some(key) = session.signing_key
            && let Some((issuer, _)) = session.user.as_deref().and_then(|user| user.split_once(':'))
        {
            self.oidc.fetch_key_if_unknown(issuer, key).await;
        }
        Ok(session.and_then(|session| self.principal_of(&session, secret)))
    }

    fn principal_of(&self, session: &Session, secret: &str) -> Option<Principal> {
        let now = self.now_ms();
        let via = Api::Console.section();
        if session.has_ended || !session.is_current(now) {
            return None;
        }
        let Some(grant) = &session.grant else {
            let users = self.access.users();
            return users.resume_session(
                session.user.as_deref(),
                via,
                secret.as_bytes(),
                &session.fingerprint,
            );
        };
        if digest(secret, grant) != session.fingerprint {
            return None;
        }
        let remaining = Duration::from_millis(session.expires_ms.abs_diff(now));
        self.access.resume_grant(
            grant,
            session.signing_key,
            via,
            std::time::Instant::now().checked_add(remaining)?,
        )
    }

    async fn reconcile_login(&self, id: &str, session: Option<Session>) -> Option<Session> {
        let call = ReconcileSession {
            id: id.to_owned(),
            session: self.logins.merge(id, session, self.now_ms()),
        };
        for copy in self.cluster_query().ok()?.call_all(&call).await {
            self.logins.merge(id, copy, self.now_ms());
        }
        let mut sessions = self.logins.sessions.lock();
        let (session, reconciled) = sessions.get_mut(id)?;
        *reconciled = Instant::now();
        Some(session.clone())
    }
}

impl Sessions for Service {
    fn resume<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<Option<Principal>, Rejection>> {
        Box::pin(async { Ok(self.resume_login(token).await?) })
    }
}

fn split_token(token: &str) -> Option<(&str, &str)> {
    token.split_once('.').filter(|(id, _)| id.len() == ID_CHARS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(user: &str, has_ended: bool) -> Session {
        Session {
            user: Some(user.into()),
            grant: None,
            signing_key: None,
            fingerprint: String::new(),
            opened_ms: 0,
            expires_ms: i64::MAX,
            has_ended,
        }
    }

    #[test]
    fn a_stale_copy_does_not_revive_a_session() {
        let logins = Logins::default();
        for (has_ended, expected) in [(false, false), (true, true), (false, true)] {
            assert_eq!(
                logins
                    .merge("id", Some(session("a", has_ended)), 0)
                    .map(|merged| merged.has_ended),
                Some(expected)
            );
        }
    }

    #[test]
    fn logins_displace_only_the_same_users_sessions() {
        let logins = Logins::default();
        logins.merge("other", Some(session("b", false)), 0);
        for id in 0..2 * MAX_SESSIONS_PER_USER {
            logins.merge(&id.to_string(), Some(session("a", false)), 0);
        }
        assert_eq!(logins.sessions.lock().len(), MAX_SESSIONS_PER_USER + 1);
        assert!(logins.merge("other", None, 0).is_some());
    }
}
