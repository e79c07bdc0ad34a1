//! The single entry point for authentication, and for re-checking principals after a reload.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use arc_swap::ArcSwap;
use mainstem_core::account::{Account, Accounts};
use mainstem_core::auth::{AuthError, Connected, Principal, Proof, ScramError};
use mainstem_core::config::AuthConfig;
use mainstem_core::limits::Limit;
use parking_lot::Mutex;
use send_sync::SendSync;
use tokio::sync::watch;

use super::affected::{Affected, Wakeups};
use super::jwt::{AccountChanges, log_refusal};
use super::scram::Mechanism;
use super::token::MAX_TOKEN_BYTES;
use super::{
    Audit, Authenticator, Credentials, HashPool, Managed, OwnersToRecord, ScramLogin, TokenClaims,
    TokenVerifier, Verdict, Verification,
};

/// Log filters and queries rely on this target, so it does not follow the module's path.
const LOG_TARGET: &str = "mainstem_core::auth::access";

/// Maximum characters of an unauthenticated user name in the log.
const MAX_LOGGED_NAME_CHARS: usize = 256;

/// The node's authentication service, shared by all frontends.
#[derive(SendSync)]
pub struct Access {
    pub audit: Audit,
    pub owners_to_record: OwnersToRecord,
    users: ArcSwap<Authenticator>,
    /// Serializes the replacements of `users`.
    pub(super) updating: Mutex<()>,
    pub(super) account_changes: AccountChanges,
    pub(super) callout: OnceLock<Arc<dyn super::CalloutClient>>,
    pool: HashPool,
    reloads: watch::Sender<()>,
    wakeups: Wakeups,
    generation: AtomicU64,
}

/// A login that waits for a password hash or a provider's keys.
pub type PendingLogin<T = Principal> = Pin<Box<dyn Future<Output = Result<T, AuthError>> + Send>>;

/// The outcome of a login. Any failure has already been logged.
pub enum Login<T = Principal> {
    Done(Result<T, AuthError>),
    PendingLogin(PendingLogin<T>),
}

impl<T> Login<T> {
    /// # Errors
    /// The login failed.
    pub async fn wait(self) -> Result<T, AuthError> {
        match self {
            Self::Done(outcome) => outcome,
            Self::PendingLogin(pending) => pending.await,
        }
    }
}

impl Access {
    /// Creates the configured accounts, and starts the threads that verify password hashes.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn start(config: &AuthConfig, accounts: &Accounts, threads: usize) -> std::io::Result<Arc<Self>> {
        let users = Authenticator::new(config, accounts);
        accounts.configure(users.configured_accounts());
        Ok(Arc::new(Self {
            audit: Audit::default(),
            owners_to_record: OwnersToRecord::default(),
            users: ArcSwap::from_pointee(users),
            updating: Mutex::default(),
            account_changes: AccountChanges::default(),
            callout: OnceLock::new(),
            pool: HashPool::start(threads)?,
            reloads: watch::Sender::new(()),
            wakeups: Wakeups::new(),
            generation: AtomicU64::new(0),
        }))
    }

    /// Replaces the users. Frontends then [`recheck`](Self::recheck) their connections.
    pub fn reload(&self, config: &AuthConfig, accounts: &Accounts) {
        self.replace(
            |before| Authenticator::new(config, accounts).inheriting(before),
            accounts,
        );
    }

    /// Changes the managed users, roles, accounts, quotas or revocations. Frontends then [`recheck`](Self::recheck) the
    /// connections that the result includes.
    pub fn update_managed(&self, accounts: &Accounts, change: impl FnOnce(&mut Managed)) -> Affected {
        let _guard = self.updating.lock();
        let mut next = self.users.load().with_managed(accounts, change);
        let affected = next.managed.take_affected();
        self.publish_to(&affected, next, accounts);
        affected
    }

    /// Installs the verifier of OIDC tokens. Until then they are refused.
    pub fn set_token_verifier(&self, verifier: Arc<dyn TokenVerifier>) {
        self.users.load().verifier.get_or_init(|| verifier);
    }

    /// Marks all principals as outdated, because an issuer has withdrawn a signing key. Frontends then
    /// [`recheck`](Self::recheck) their connections.
    pub fn invalidate_principals(&self, accounts: &Accounts) {
        self.replace(
            |before| Authenticator {
                policy_version: super::next_policy_version(),
                ..before.clone()
            },
            accounts,
        );
    }

    /// Runs slow work, such as hashing a password, on the hash threads.
    ///
    /// # Errors
    /// Their queue is full.
    pub async fn run_slow<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, AuthError> {
        self.pool.run(work).await.map_err(|_| AuthError::Busy)
    }

    fn replace(&self, next: impl FnOnce(&Authenticator) -> Authenticator, accounts: &Accounts) {
        let _guard = self.updating.lock();
        self.publish(next(&self.users.load()), accounts);
    }

    /// The caller holds `updating`.
    pub(super) fn publish(&self, next: Authenticator, accounts: &Accounts) {
        self.publish_to(&Affected::everyone(), next, accounts);
    }

    fn publish_to(&self, affected: &Affected, next: Authenticator, accounts: &Accounts) {
        accounts.configure(&next.account_configs());
        self.account_changes.prepare(&next);
        self.users.store(Arc::new(next));
        let generation = self.generation.fetch_add(1, Ordering::Release) + 1;
        self.wakeups.wake(affected, generation);
        self.reloads.send_replace(());
    }

    /// Returns the number of reloads and managed changes. A cached decision is valid while this is unchanged.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Resolves once a reload or a managed change that is later than `generation` may have affected the principal. Cancel safe.
    pub fn changed_for<'a>(
        &'a self,
        principal: &Principal,
        generation: u64,
    ) -> impl Future<Output = ()> + use<'a> {
        self.wakeups.wait(principal, generation)
    }

    /// Signals each reload and managed change.
    pub fn reloads(&self) -> watch::Receiver<()> {
        self.reloads.subscribe()
    }

    /// Returns the current authenticator, for example to see which mechanisms to offer.
    pub fn users(&self) -> Arc<Authenticator> {
        self.users.load_full()
    }

    /// Verifies credentials. `label` identifies the connection in the log.
    pub fn authenticate(self: &Arc<Self>, label: &str, presented: &Credentials<'_>) -> Login {
        let users = self.users();
        let verdict = users.check(presented);
        if let Some(delegation) = users.delegation(presented, &verdict) {
            return self.call_out(label, delegation, presented);
        }
        self.conclude(label, &users, presented, verdict)
    }

    /// Acts on the verdict about some credentials, and logs a refusal.
    pub(super) fn conclude(
        self: &Arc<Self>,
        label: &str,
        users: &Authenticator,
        presented: &Credentials<'_>,
        verdict: Verdict<'_>,
    ) -> Login {
        match verdict {
            Verdict::Accepted(principal) if principal.jwt_user().is_some() => Login::Done(Ok(principal)),
            Verdict::Accepted(principal) => Login::Done(users.renew(&principal)),
            Verdict::Denied(reason) => Login::Done(Err(log_refusal(label, &reason))),
            Verdict::Delegated { account, user, jwt } => self.call_out(
                label,
                super::Delegation::Account { account, user, jwt },
                presented,
            ),
            Verdict::Refused => Login::Done(Err(log_failure(
                label,
                presented.logged_name(),
                AuthError::Credentials,
            ))),
            Verdict::NeedsVerification(token) => {
                self.authenticate_token(label, token, presented.connection_type)
            }
            Verdict::NeedsHash { check, identity } => {
                let access = Arc::clone(self);
                let verified = self.pool.verify(check);
                let label = label.to_owned();
                let name = presented.logged_name().to_owned();
                Login::PendingLogin(Box::pin(async move {
                    let outcome = match verified.await {
                        Ok(true) => access.renew(&identity),
                        Ok(false) => Err(AuthError::Credentials),
                        Err(_) => Err(AuthError::Busy),
                    };
                    outcome.map_err(|error| log_failure(&label, &name, error))
                }))
            }
        }
    }

    fn authenticate_token(self: &Arc<Self>, label: &str, token: &str, connection_type: &str) -> Login {
        let verification = match self.users.load().verifier.get() {
            _ if token.len() > MAX_TOKEN_BYTES => {
                Verification::Done(Err(format!("larger than {MAX_TOKEN_BYTES} bytes")))
            }
            Some(verifier) => verifier.verify(token),
            None => Verification::Done(Err("the broker is starting".to_owned())),
        };
        match verification {
            Verification::Done(claims) => Login::Done(self.admit_token(label, claims, connection_type)),
            Verification::Pending(claims) => {
                let access = Arc::clone(self);
                let label = label.to_owned();
                let connection_type = connection_type.to_owned();
                Login::PendingLogin(Box::pin(async move {
                    access.admit_token(&label, claims.await, &connection_type)
                }))
            }
        }
    }

    /// Maps the outcome of a token's verification to a principal.
    ///
    /// # Errors
    /// The token is invalid, or grants nothing. The reason has been logged.
    pub fn admit_token(
        &self,
        label: &str,
        claims: Result<TokenClaims, String>,
        connection_type: &str,
    ) -> Result<Principal, AuthError> {
        let admitted = claims.and_then(|claims| self.users.load().admit(claims, connection_type));
        admitted.map_err(|reason| {
            tracing::error!(target: LOG_TARGET, "{label} - authentication error - token refused: {reason}");
            AuthError::Credentials
        })
    }

    /// Restores the principal of a token user's login session from its [grant](Principal::owner).
    pub fn resume_grant(
        &self,
        owner: &str,
        signing_key: Option<u64>,
        connection_type: &str,
        expires: Instant,
    ) -> Option<Principal> {
        self.users
            .load()
            .resume_grant(owner, signing_key, connection_type, expires)
    }

    /// Gives a connection the permissions and expiry of a new login, in the account and with the client ID that it has.
    ///
    /// # Errors
    /// The login is another user's, or has no access to that account. The connection is unchanged.
    pub fn reauthenticate(&self, connected: &mut Connected, mut login: Principal) -> Result<(), AuthError> {
        if login.user() != connected.user() || login.source() != connected.source() {
            return Err(AuthError::OtherUser);
        }
        login.client_id.clone_from(&connected.client_id);
        login.policy_version = 0;
        let principal = self
            .in_account(&login, &connected.account.name)
            .map_err(|error| match error {
                AuthError::NoAccess => AuthError::OtherUser,
                error => error,
            })?;
        connected.replace_principal(principal);
        Ok(())
    }

    /// Returns the principal of a connection that has not sent credentials yet, if it needs none. Logs nothing.
    pub fn implicit_principal(&self, presented: &Credentials<'_>) -> Option<Principal> {
        let users = self.users();
        match users.check(presented) {
            Verdict::Accepted(principal) if principal.jwt_user().is_some() => Some(principal),
            Verdict::Accepted(principal) if !users.delegates(&principal) => users.renew(&principal).ok(),
            _ => None,
        }
    }

    /// Answers a client's first SCRAM message with the challenge.
    ///
    /// # Errors
    /// The message is malformed, or no user can use the mechanism.
    pub fn begin_scram(
        &self,
        label: &str,
        mechanism: Mechanism,
        message: &[u8],
        connection_type: &str,
    ) -> Result<(ScramLogin, String), AuthError> {
        let begun = self.users().begin_scram(mechanism, message, connection_type);
        begun.map_err(|error| log_failure(label, "", AuthError::Scram(error)))
    }

    /// Verifies a client's SCRAM proof. Yields the principal and the server's final message.
    pub fn finish_scram(
        self: &Arc<Self>,
        label: &str,
        login: ScramLogin,
        message: &[u8],
    ) -> Login<(Principal, String)> {
        let access = Arc::clone(self);
        let label = label.to_owned();
        let name = login.name.clone();
        let conclude = move |proved: Option<Result<(Principal, String), ScramError>>| {
            let outcome = match proved {
                Some(Ok((principal, _))) if access.users().delegates(&principal) => {
                    tracing::warn!(target: LOG_TARGET, "{label} - SCRAM sends no password for the auth callout: use PLAIN");
                    Err(AuthError::Credentials)
                }
                Some(Ok((principal, server_final))) => access
                    .renew(&principal)
                    .map(|principal| (principal, server_final)),
                Some(Err(ScramError::WrongProof)) => Err(AuthError::Credentials),
                Some(Err(error)) => Err(AuthError::Scram(error)),
                None => Err(AuthError::Busy),
            };
            outcome.map_err(|error| log_failure(&label, &name, error))
        };
        if !login.is_slow() {
            return Login::Done(conclude(Some(login.finish(message))));
        }
        let message = message.to_vec();
        let proved = self.pool.run(move || login.finish(&message));
        Login::PendingLogin(Box::pin(async move { conclude(proved.await.ok()) }))
    }

    /// Re-evaluates a principal under the current configuration.
    ///
    /// # Errors
    /// Its credentials have changed or expired, or it has lost access to the account.
    pub fn renew(&self, principal: &Principal) -> Result<Principal, AuthError> {
        self.users.load().renew(principal)
    }

    /// The principal with `%c` expanded to an MQTT client ID.
    ///
    /// # Errors
    /// As [`renew`](Self::renew).
    pub fn with_client_id(&self, mut principal: Principal, client_id: &str) -> Result<Principal, AuthError> {
        principal.client_id = principal.user().map(|_| client_id.into());
        principal.policy_version = 0;
        self.renew(&principal)
    }

    /// The same user in the account that a virtual host names, with its permissions there.
    ///
    /// # Errors
    /// The user has no access to that account.
    pub fn in_account(&self, principal: &Principal, account: &str) -> Result<Principal, AuthError> {
        let users = self.users.load();
        let principal = users.renew(principal)?;
        if principal.account.name == account {
            return Ok(principal);
        }
        let owner = principal.owner().ok_or(AuthError::NoAccess)?;
        let other = users.owner_principal(owner, account, principal.client_id.clone());
        other.ok_or(AuthError::NoAccess)
    }

    /// An anonymous client of `account`; `None` if the broker requires authentication.
    pub fn anonymous(&self, account: Arc<Account>) -> Option<Principal> {
        self.renew(&Principal::new(Proof::Anonymous, account, None)).ok()
    }

    /// Updates a connection's principal after a reload.
    ///
    /// # Errors
    /// The connection must be closed: as [`renew`](Self::renew), or it exceeds a lowered connection limit.
    pub fn recheck(&self, connected: &mut Connected) -> Result<(), AuthError> {
        let renewed = self.renew(connected);
        connected.apply_renewal(renewed)
    }

    /// Returns the current principal for the [grant](Principal::owner) of the user who left a will, sent a forwarded request or the like, or
    /// `None` if the grant is unknown, revoked or has lost access to the account. A changed password or an expired token does not
    /// matter. If no users or issuers are configured, everything is allowed.
    pub fn owner_principal(
        &self,
        owner: &str,
        account: &Arc<Account>,
        client_id: Option<&str>,
    ) -> Option<Principal> {
        self.users.load().restore_principal(owner, account, client_id)
    }
}

fn log_failure(label: &str, name: &str, error: AuthError) -> AuthError {
    let name: String = name.chars().take(MAX_LOGGED_NAME_CHARS).collect();
    match (error, name.as_str()) {
        (AuthError::Busy, _) => {
            Limit::PasswordChecks.report(format_args!("{label} - too many pending password checks"))
        }
        (_, "") => tracing::error!(target: LOG_TARGET, "{label} - authentication error"),
        (_, name) => {
            tracing::error!(target: LOG_TARGET, "{label} - authentication error - {}", name.escape_debug())
        }
    }
    error
}
