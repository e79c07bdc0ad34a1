//! OpenID Connect: verifies the tokens of the configured issuers against their keys.
//!
//! A token with a known key is verified on the caller's thread. Tokens with unknown keys wait for one shared key refresh.

mod error;
mod http;
mod keys;
mod provider;
mod sign_on;
mod token;

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use mainstem_auth::{TokenVerifier, Verification};
use mainstem_core::config::IssuerConfig;
use mainstem_streams::TrustedClock;
use parking_lot::Mutex;
use send_sync::SendSync;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

pub use self::error::{IssuerError, SignOnError, TokenError};
use self::provider::{FIRST_REFRESH, Provider};
pub use self::sign_on::AuthorizationRequest;
use self::token::Token;

/// Maximum tokens that wait for a key refresh. Each one uses about twice its size in memory.
const MAX_WAITING_TOKENS: usize = 4_096;
/// Maximum concurrent requests to token endpoints. Unauthenticated clients can trigger these requests.
const MAX_CONCURRENT_SIGN_ONS: usize = 16;

#[derive(SendSync)]
pub struct Oidc {
    this: Weak<Oidc>,
    providers: ArcSwap<Vec<Arc<Provider>>>,
    /// The tasks that refresh the providers' keys.
    tasks: Mutex<JoinSet<()>>,
    runtime: Handle,
    clock: Arc<TrustedClock>,
    waiting: Arc<Semaphore>,
    sign_ons: Semaphore,
    withdrawals: Arc<Notify>,
}

enum SignatureCheck {
    Valid {
        signing_key: u64,
    },
    /// The signature must be checked again after the key refresh with this number.
    AfterRefresh(u64),
}

/// Issuers whose key and CA files are loaded.
pub struct PreparedIssuers(Vec<Provider>);

/// The state of one issuer's keys on this node.
pub struct IssuerStatus {
    pub name: String,
    /// False if the latest key refresh failed.
    pub is_up: bool,
    pub failed_refreshes: u64,
}

impl PreparedIssuers {
    /// # Errors
    /// A key or CA file is unusable.
    pub fn load(issuers: &[IssuerConfig]) -> Result<Self, IssuerError> {
        let load = |config: &IssuerConfig| {
            Provider::new(config).map_err(|error| IssuerError {
                name: config.name.clone(),
                error,
            })
        };
        issuers.iter().map(load).collect::<Result<_, _>>().map(Self)
    }
}

impl Oidc {
    /// Creates a token verifier that has no issuers until it is [configured](Self::configure). Its HTTP requests run on the
    /// current runtime.
    pub fn new(clock: &Arc<TrustedClock>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            providers: ArcSwap::default(),
            tasks: Mutex::default(),
            runtime: Handle::current(),
            clock: Arc::clone(clock),
            waiting: Arc::new(Semaphore::new(MAX_WAITING_TOKENS)),
            sign_ons: Semaphore::new(MAX_CONCURRENT_SIGN_ONS),
            withdrawals: Arc::default(),
        })
    }

    /// Replaces the issuers, and refreshes their keys in the background. The last good keys are kept in `cache_directory`.
    pub fn configure(&self, prepared: PreparedIssuers, cache_directory: Option<&Path>) {
        let before = self.providers.load();
        let providers: Vec<_> = prepared.0.into_iter().map(Arc::new).collect();
        let mut tasks = JoinSet::new();
        for provider in &providers {
            let name = &provider.config.name;
            let cache = cache_directory.map(|directory| directory.join(format!("{name}.json")));
            let replaced = before.iter().find(|other| other.config.name == *name);
            provider.inherit_keys(replaced.map(|other| &**other), cache.as_deref());
            tasks.spawn_on(
                Arc::clone(provider).run(cache, Arc::clone(&self.withdrawals)),
                &self.runtime,
            );
        }
        self.providers.store(Arc::new(providers));
        *self.tasks.lock() = tasks;
        for replaced in before.iter() {
            replaced
                .refreshes
                .send_modify(|refreshes| refreshes.is_replaced = true);
        }
    }

    pub fn status(&self) -> Vec<IssuerStatus> {
        let status = |provider: &Arc<Provider>| {
            let refreshes = *provider.refreshes.borrow();
            IssuerStatus {
                name: provider.config.name.clone(),
                is_up: !refreshes.has_last_failed,
                failed_refreshes: refreshes.failed,
            }
        };
        self.providers.load().iter().map(status).collect()
    }

    /// Resolves when a refresh may have withdrawn a signing key, so that connections must be rechecked.
    pub async fn next_withdrawal(&self) {
        self.withdrawals.notified().await;
    }

    /// Refreshes an issuer's keys if none has this fingerprint, at the limited rate that applies to tokens with unknown keys.
    pub async fn fetch_key_if_unknown(&self, issuer: &str, signing_key: u64) {
        while let Some(provider) = self.provider_named(issuer)
            && !provider.keys.load().contains(signing_key)
            && let Some(number) = provider.demand_refresh()
        {
            provider.wait_for_refresh(number).await;
            if !provider.is_replaced() {
                break;
            }
        }
    }

    fn provider_named(&self, name: &str) -> Option<Arc<Provider>> {
        let providers = self.providers.load();
        providers
            .iter()
            .find(|provider| provider.config.name == name)
            .cloned()
    }

    /// The first issuer with the token's `iss` and one of its audiences.
    fn provider_of(&self, token: &Token) -> Result<Arc<Provider>, TokenError> {
        let providers = self.providers.load();
        let issuer = token.text("iss")?;
        let mut first_error = None;
        for provider in providers.iter().filter(|provider| provider.config.url == issuer) {
            match provider.check_audience(token) {
                Ok(()) => return Ok(Arc::clone(provider)),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(|| TokenError::UnknownIssuer(issuer.to_owned())))
    }

    fn try_verify(&self, token: Token) -> Result<Verification, TokenError> {
        let provider = self.provider_of(&token)?;
        let refresh = match provider.check_or_demand(&token)? {
            SignatureCheck::Valid { signing_key } => {
                let claims = token.claims(&provider.config, signing_key, now(&self.clock))?;
                return Ok(Verification::Done(Ok(claims)));
            }
            SignatureCheck::AfterRefresh(number) => number,
        };
        let permit = Arc::clone(&self.waiting).try_acquire_owned();
        let permit = permit.map_err(|_| TokenError::Busy)?;
        let clock = Arc::clone(&self.clock);
        let oidc = Weak::clone(&self.this);
        Ok(Verification::Pending(Box::pin(async move {
            let verified = provider.check_after(refresh, &token).await;
            drop(permit);
            if provider.is_replaced()
                && let Some(oidc) = oidc.upgrade()
            {
                // A reload has cancelled the refresh, so the new configuration decides.
                return match oidc.try_verify(token).map_err(|error| error.to_string())? {
                    Verification::Done(claims) => claims,
                    Verification::Pending(claims) => claims.await,
                };
            }
            let claims = verified.and_then(|key| token.claims(&provider.config, key, now(&clock)));
            claims.map_err(|error| error.to_string())
        })))
    }
}

impl TokenVerifier for Oidc {
    fn verify(&self, token: &str) -> Verification {
        Token::parse(token)
            .and_then(|token| self.try_verify(token))
            .unwrap_or_else(|error| Verification::Done(Err(error.to_string())))
    }

    fn is_withdrawn(&self, issuer: &str, signing_key: u64) -> bool {
        self.provider_named(issuer).is_some_and(|provider| {
            // The key set is empty only until the first successful fetch.
            let keys = provider.keys.load();
            !keys.is_empty() && !keys.contains(signing_key)
        })
    }
}

impl Provider {
    fn check_audience(&self, token: &Token) -> Result<(), TokenError> {
        if !token.has_audience(&self.config.audience_claim, &self.config.audiences)? {
            return Err(TokenError::WrongAudience(self.config.audiences.clone()));
        }
        Ok(())
    }

    /// Verifies the token's signature with the current keys. If newer keys might verify it, requests a refresh.
    fn check_or_demand(&self, token: &Token) -> Result<SignatureCheck, TokenError> {
        // The first refresh stores its keys before it finishes, so these are read in the opposite order.
        let is_starting = self.is_starting();
        let keys = self.keys.load();
        let mismatch = match token.verify_signature(&keys) {
            Ok(signing_key) => return Ok(SignatureCheck::Valid { signing_key }),
            Err(mismatch) => mismatch,
        };
        if !token.may_need_new_keys(&mismatch) {
            return Err(token.signature_error(&mismatch));
        }
        if is_starting && keys.is_empty() {
            return Ok(SignatureCheck::AfterRefresh(FIRST_REFRESH));
        }
        if let Some(number) = self.demand_refresh() {
            return Ok(SignatureCheck::AfterRefresh(number));
        }
        // No key refresh is pending, but one may have just finished, so verify again.
        let signing_key = self.check(token)?;
        Ok(SignatureCheck::Valid { signing_key })
    }

    /// Verifies the token's signature, and returns the fingerprint of its key.
    fn check(&self, token: &Token) -> Result<u64, TokenError> {
        let keys = self.keys.load();
        if keys.is_empty() {
            return Err(TokenError::KeysUnavailable(self.config.name.clone()));
        }
        token
            .verify_signature(&keys)
            .map_err(|mismatch| token.signature_error(&mismatch))
    }

    async fn check_after(&self, refresh: u64, token: &Token) -> Result<u64, TokenError> {
        self.wait_for_refresh(refresh).await;
        self.check(token)
    }

    async fn verify_signature(&self, token: &Token) -> Result<u64, TokenError> {
        match self.check_or_demand(token)? {
            SignatureCheck::AfterRefresh(number) => self.check_after(number, token).await,
            SignatureCheck::Valid { signing_key } => Ok(signing_key),
        }
    }
}

fn now(clock: &TrustedClock) -> Duration {
    Duration::from_nanos(clock.wall_ns())
}
