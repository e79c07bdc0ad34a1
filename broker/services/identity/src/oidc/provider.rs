//! One issuer's keys and endpoints: discovery, rotation, and the copy on disk that covers a restart during an outage.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use mainstem_core::config::IssuerConfig;
use mainstem_core::retry::Backoff;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::error::{KeySetError, ProviderError};
use super::http::HttpClient;
use super::keys::KeySet;

/// How often an issuer's keys are refreshed. A withdrawn key is accepted for up to this long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// The initial retry delay after a failed key refresh. It doubles with each further failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Tokens with unknown keys cause at most one refresh in this time.
const MIN_DEMAND_INTERVAL: Duration = Duration::from_secs(5);

/// The number of the refresh that a provider starts by itself.
pub(super) const FIRST_REFRESH: u64 = 1;

/// The fields of the OIDC discovery document that the broker uses.
#[derive(Deserialize)]
pub(super) struct Endpoints {
    issuer: String,
    jwks_uri: String,
    pub(super) authorization_endpoint: Option<String>,
    pub(super) token_endpoint: Option<String>,
}

/// The last good keys, and the settings that they were fetched with.
#[derive(Serialize, Deserialize)]
struct CachedKeys<'a> {
    issuer: String,
    jwks_url: Option<String>,
    #[serde(borrow)]
    jwks: &'a RawValue,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Refreshes {
    started: u64,
    pub(super) finished: u64,
    pub(super) failed: u64,
    pub(super) has_last_failed: bool,
    /// A reload has replaced the provider, so no further refresh finishes.
    pub(super) is_replaced: bool,
}

#[derive(Clone, Copy)]
struct DemandedRefresh {
    at: Instant,
    number: u64,
}

pub(super) struct Provider {
    pub(super) config: IssuerConfig,
    pub(super) keys: ArcSwap<KeySet>,
    /// The HTTP client for OIDC discovery and the discovered endpoints.
    pub(super) client: HttpClient,
    /// A separate HTTP client for `jwks_url`, whose scheme may differ from that of the issuer's URL.
    keys_client: Option<HttpClient>,
    endpoints: ArcSwapOption<Endpoints>,
    pub(super) refreshes: watch::Sender<Refreshes>,
    /// The latest key refresh that was requested on demand.
    demand: Mutex<Option<DemandedRefresh>>,
    is_demanded: Notify,
    /// The latest key set that was fetched, for the cache file.
    fetched: watch::Sender<Bytes>,
}

impl Provider {
    /// # Errors
    /// The key file or the CA file is unusable.
    pub(super) fn new(config: &IssuerConfig) -> Result<Self, ProviderError> {
        let client = |url: &str| HttpClient::new(url, config);
        let needs_discovery =
            config.client_id.is_some() || (config.jwks_file.is_none() && config.jwks_url.is_none());
        let keys = config.jwks_file.as_deref().map(read_key_file).transpose()?;
        Ok(Self {
            config: config.clone(),
            keys: ArcSwap::from_pointee(keys.unwrap_or_default()),
            client: client(if needs_discovery { &config.url } else { "" })?,
            keys_client: config.jwks_url.as_deref().map(client).transpose()?,
            endpoints: ArcSwapOption::empty(),
            refreshes: watch::Sender::default(),
            demand: Mutex::default(),
            is_demanded: Notify::new(),
            fetched: watch::Sender::default(),
        })
    }

    /// Initializes the keys from the provider that a reload replaces, or else from the cache file.
    pub(super) fn inherit_keys(&self, before: Option<&Self>, cache: Option<&Path>) {
        if self.config.jwks_file.is_some() {
            return;
        }
        let has_same_source = |url: &str, jwks_url: &Option<String>| {
            url == self.config.url && *jwks_url == self.config.jwks_url
        };
        if let Some(before) = before
            && before.config.jwks_file.is_none()
            && has_same_source(&before.config.url, &before.config.jwks_url)
        {
            self.keys.store(before.keys.load_full());
        } else if let Some(bytes) = cache.and_then(|path| fs::read(path).ok())
            && let Ok(cached) = serde_json::from_slice::<CachedKeys<'_>>(&bytes)
            && has_same_source(&cached.issuer, &cached.jwks_url)
            && let Ok(keys) = KeySet::parse(cached.jwks.get().as_bytes())
        {
            self.keys.store(Arc::new(keys));
        }
    }

    /// Keeps the keys and their cache file up to date. Notifies `withdrawals` when a key may have been withdrawn.
    pub(super) async fn run(self: Arc<Self>, cache: Option<PathBuf>, withdrawals: Arc<Notify>) {
        let fetched = self.fetched.subscribe();
        tokio::join!(
            self.keep_refreshing(&withdrawals),
            self.keep_saving(cache, fetched)
        );
    }

    /// Saves each fetched key set. It is no part of a refresh, so that logins never wait for the disk.
    async fn keep_saving(self: &Arc<Self>, cache: Option<PathBuf>, mut fetched: watch::Receiver<Bytes>) {
        while let Some(path) = cache.clone()
            && fetched.changed().await.is_ok()
        {
            let jwks = fetched.borrow_and_update().clone();
            let provider = Arc::clone(self);
            let save = move || {
                if let Err(error) = provider.save(&path, &jwks) {
                    let name = &provider.config.name;
                    tracing::warn!(
                        "issuer {name}: cannot save the keys in {}: {error}",
                        path.display()
                    );
                }
            };
            #[allow(clippy::disallowed_methods, reason = "one at a time for each issuer")]
            let _ = tokio::task::spawn_blocking(save).await;
        }
    }

    /// Refreshes the keys now, periodically, and on demand.
    async fn keep_refreshing(&self, withdrawals: &Notify) {
        let name = &self.config.name;
        let mut backoff = Backoff::new(RETRY_DELAY, REFRESH_INTERVAL);
        loop {
            self.refreshes.send_modify(|refreshes| refreshes.started += 1);
            let before = self.keys.load_full();
            let outcome = self.refresh().await;
            // A reload that changes the source of the keys leaves none to compare with, while connections are still open.
            let are_first_keys = before.is_empty() && !self.keys.load().is_empty();
            if are_first_keys {
                withdrawals.notify_one();
            } else if !before.is_subset(&self.keys.load()) {
                tracing::info!(
                    "issuer {name}: a signing key was withdrawn, so its connections and sessions end"
                );
                withdrawals.notify_one();
            }
            match &outcome {
                Ok(()) if self.refreshes.borrow().has_last_failed => {
                    tracing::info!("issuer {name}: the keys are available again")
                }
                Ok(()) => {}
                Err(error) if self.keys.load().is_empty() => {
                    tracing::warn!("issuer {name}: cannot get the keys, so its tokens are refused: {error}");
                }
                Err(error) => tracing::warn!(
                    "issuer {name}: cannot refresh the keys, so the last ones stay in use: {error}"
                ),
            }
            self.refreshes.send_modify(|refreshes| {
                refreshes.finished += 1;
                refreshes.failed += u64::from(outcome.is_err());
                refreshes.has_last_failed = outcome.is_err();
            });
            let delay = if outcome.is_ok() {
                backoff.reset();
                REFRESH_INTERVAL
            } else {
                backoff.next_delay()
            };
            let _ = timeout(delay, self.is_demanded.notified()).await;
        }
    }

    pub(super) fn is_starting(&self) -> bool {
        self.refreshes.borrow().finished < FIRST_REFRESH
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.refreshes.borrow().is_replaced
    }

    /// Requests a key refresh, unless one was requested recently. Returns the refresh's number to wait for, unless it has
    /// finished. A refresh that is running by itself does not count, because it may have fetched its keys already.
    pub(super) fn demand_refresh(&self) -> Option<u64> {
        let refreshes = *self.refreshes.borrow();
        let mut demand = self.demand.lock();
        let number = match *demand {
            Some(DemandedRefresh { at, number }) if at.elapsed() < MIN_DEMAND_INTERVAL => number,
            _ => {
                *demand = Some(DemandedRefresh {
                    at: Instant::now(),
                    number: refreshes.started + 1,
                });
                self.is_demanded.notify_one();
                refreshes.started + 1
            }
        };
        (refreshes.finished < number).then_some(number)
    }

    /// Returns the provider's endpoints from the latest discovery. If none has succeeded yet, requests a refresh and waits for
    /// it.
    pub(super) async fn endpoints(&self) -> Option<Arc<Endpoints>> {
        if self.is_starting() {
            self.wait_for_refresh(FIRST_REFRESH).await;
        } else if self.endpoints.load().is_none()
            && let Some(number) = self.demand_refresh()
        {
            self.wait_for_refresh(number).await;
        }
        self.endpoints.load_full()
    }

    /// Waits until key refresh `number` has finished, or a reload has replaced this provider. The wait has a timeout, because a
    /// refresh and the one before it can take several slow requests.
    pub(super) async fn wait_for_refresh(&self, number: u64) {
        let mut refreshes = self.refreshes.subscribe();
        let _ = timeout(
            2 * RETRY_DELAY,
            refreshes.wait_for(|refreshes| refreshes.finished >= number || refreshes.is_replaced),
        )
        .await;
    }

    async fn refresh(&self) -> Result<(), ProviderError> {
        let config = &self.config;
        let jwks = match (
            &config.jwks_file,
            self.keys_client.as_ref().zip(config.jwks_url.as_ref()),
        ) {
            (Some(path), _) => {
                self.keys.store(Arc::new(read_key_file(path)?));
                None
            }
            (None, Some((client, url))) => Some(client.get(url).await?),
            (None, None) => {
                let endpoints = self.discover().await?;
                Some(self.client.get(&endpoints.jwks_uri).await?)
            }
        };
        if let Some(jwks) = jwks {
            self.keys.store(Arc::new(KeySet::parse(&jwks)?));
            self.fetched.send_replace(jwks);
        }
        // Single sign-on needs the discovered endpoints even if the keys come from elsewhere.
        if config.client_id.is_some() && (config.jwks_file.is_some() || config.jwks_url.is_some()) {
            self.discover().await?;
        }
        Ok(())
    }

    async fn discover(&self) -> Result<Arc<Endpoints>, ProviderError> {
        let url = format!(
            "{}/.well-known/openid-configuration",
            self.config.url.trim_end_matches('/')
        );
        let document = self.client.get(&url).await?;
        let endpoints: Endpoints =
            serde_json::from_slice(&document).map_err(|error| ProviderError::MalformedDiscovery {
                url: url.clone(),
                error,
            })?;
        if endpoints.issuer != self.config.url {
            return Err(ProviderError::WrongIssuer {
                url,
                issuer: endpoints.issuer,
            });
        }
        let endpoints = Arc::new(endpoints);
        self.endpoints.store(Some(Arc::clone(&endpoints)));
        Ok(endpoints)
    }

    /// Writes the keys to the cache file. The file is not synced, because a torn file is ignored at startup.
    fn save(&self, path: &Path, jwks: &[u8]) -> io::Result<()> {
        let bytes = serde_json::to_vec(&CachedKeys {
            issuer: self.config.url.clone(),
            jwks_url: self.config.jwks_url.clone(),
            jwks: serde_json::from_slice(jwks)?,
        })?;
        if fs::read(path).is_ok_and(|saved| saved == bytes) {
            return Ok(());
        }
        let temporary = path.with_extension("new");
        path.parent().map(fs::create_dir_all).transpose()?;
        fs::write(&temporary, bytes)?;
        fs::rename(&temporary, path)
    }
}

fn read_key_file(path: &Path) -> Result<KeySet, ProviderError> {
    let keys = fs::read(path)
        .map_err(KeySetError::Unreadable)
        .and_then(|bytes| KeySet::parse(&bytes));
    keys.map_err(|error| ProviderError::KeyFile {
        path: path.to_owned(),
        error,
    })
}
