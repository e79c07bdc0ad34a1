//! The single entry point for authentication, and for re-checking principals after a reload.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use send_sync::SendSync;
use tokio::sync::watch;

use super::principal::Proof;
use super::scram::{Mechanism, ScramError};
use super::{Audit, Authenticator, Connected, Credentials, HashPool, Principal, ScramLogin, Verdict};
use crate::account::{Account, Accounts};
use crate::config::AuthConfig;
use crate::limits::Limit;

/// Maximum characters of an unauthenticated user name in the log.
const MAX_LOGGED_NAME_CHARS: usize = 256;

/// The node's authentication service, shared by all frontends.
#[derive(SendSync)]
pub struct Access {
    pub audit: Audit,
    users: ArcSwap<Authenticator>,
    pool: HashPool,
    reloads: watch::Sender<()>,
    generation: AtomicU64,
}

/// The reason why a client is refused at login or after a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    #[error("invalid credentials")]
    Credentials,
    /// A malformed SCRAM exchange.
    #[error(transparent)]
    Scram(ScramError),
    #[error("the user has no access to the account")]
    NoAccess,
    #[error("too many concurrent authentication attempts: try again")]
    Busy,
    #[error("account connection limit reached (auth.accounts[].max_connections)")]
    ConnectionLimit,
}

/// A login that waits for a password hash.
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
        Ok(Arc::new(Self {
            audit: Audit::default(),
            users: ArcSwap::from_pointee(Authenticator::new(config, accounts)),
            pool: HashPool::start(threads)?,
            reloads: watch::Sender::new(()),
            generation: AtomicU64::new(0),
        }))
    }

    /// Replaces the users. Frontends then [`recheck`](Self::recheck) their connections.
    pub fn reload(&self, config: &AuthConfig, accounts: &Accounts) {
        self.users.store(Arc::new(
            Authenticator::new(config, accounts).with_cache_from(&self.users.load()),
        ));
        self.generation.fetch_add(1, Ordering::Release);
        self.reloads.send_replace(());
    }

    /// Returns the number of reloads. A cached decision is valid while this is unchanged.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Signals each reload.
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
        match users.check(presented) {
            Verdict::Accepted(principal) => Login::Done(users.renew(&principal)),
            Verdict::Refused => Login::Done(Err(log_failure(
                label,
                presented.logged_name(),
                AuthError::Credentials,
            ))),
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

    /// Returns the principal of a connection that has not sent credentials yet, if it needs none. Logs nothing.
    pub fn implicit_principal(&self, presented: &Credentials<'_>) -> Option<Principal> {
        let users = self.users();
        match users.check(presented) {
            Verdict::Accepted(principal) => users.renew(&principal).ok(),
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
    /// Its credentials have changed, or it has lost access to the account.
    pub fn renew(&self, principal: &Principal) -> Result<Principal, AuthError> {
        self.users.load().renew(principal)
    }

    /// The principal with `%c` expanded to an MQTT client ID.
    ///
    /// # Errors
    /// As [`renew`](Self::renew).
    pub fn with_client_id(&self, mut principal: Principal, client_id: &str) -> Result<Principal, AuthError> {
        principal.client_id = principal.user().map(|_| client_id.into());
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
        let user = principal.user().ok_or(AuthError::NoAccess)?;
        users
            .principal(user, account, principal.client_id.clone())
            .ok_or(AuthError::NoAccess)
    }

    /// An anonymous client of `account`; `None` if the broker requires authentication.
    pub fn anonymous(&self, account: Arc<Account>) -> Option<Principal> {
        (!self.users.load().is_required()).then_some(Principal {
            proof: Proof::Anonymous,
            account,
            permissions: None,
            client_id: None,
        })
    }

    /// Updates a connection's principal after a reload.
    ///
    /// # Errors
    /// The connection must be closed: as [`renew`](Self::renew), or it exceeds a lowered connection limit.
    pub fn recheck(&self, connected: &mut Connected) -> Result<(), AuthError> {
        let outcome = self.renew(connected).and_then(|principal| {
            let is_evicted = || principal.service_name().is_none() && principal.account.try_evict();
            if !connected.is_exempt && (!connected.is_counted || is_evicted()) {
                connected.is_counted = false;
                return Err(AuthError::ConnectionLimit);
            }
            connected.principal = principal;
            Ok(())
        });
        // Release the connection's slot now. Closing takes a moment, during which another connection could be evicted
        // needlessly.
        if outcome.is_err() && std::mem::take(&mut connected.is_counted) {
            connected.account.disconnect();
        }
        outcome
    }

    /// Returns the current principal of the user who set up a binding, a will or the like, or `None` if that user has lost
    /// access to the account. A changed password does not matter. If no users are configured, everything is allowed.
    pub fn owner_principal(
        &self,
        user: &str,
        account: &Arc<Account>,
        client_id: Option<&str>,
    ) -> Option<Principal> {
        let users = self.users.load();
        if users.has_users() {
            users.principal(user, &account.name, client_id.map(Arc::from))
        } else {
            Some(Principal::new(Proof::Anonymous, Arc::clone(account), None))
        }
    }
}

fn log_failure(label: &str, name: &str, error: AuthError) -> AuthError {
    let name: String = name.chars().take(MAX_LOGGED_NAME_CHARS).collect();
    match (error, name.as_str()) {
        (AuthError::Busy, _) => {
            Limit::PasswordChecks.report(format_args!("{label} - too many pending password checks"))
        }
        (_, "") => tracing::error!("{label} - authentication error"),
        (_, name) => tracing::error!("{label} - authentication error - {}", name.escape_debug()),
    }
    error
}
