//! A configured remote (a hub to dial), and the task that connects and reconnects to it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use mainstem_core::retry::{Backoff, jitter};
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::config::RemoteConfig;
use super::dial;
use super::secrets::Secrets;
use super::status::RemoteSnapshot;
use super::url::RemoteUrl;
use crate::front::Front;

/// The reconnect delay doubles after each failed pass over the URLs, up to this multiple of the configured delay.
const MAX_DELAY_FACTOR: u32 = 8;
/// The reconnect delay after a routing loop or a clash of cluster names, as in nats-server.
const MISCONFIGURED_DELAY: Duration = Duration::from_secs(30);
/// A link that closes before this age counts as a failed attempt, so that reconnecting backs off.
const STABLE_LINK_AGE: Duration = Duration::from_secs(2);
/// Minimum interval between log lines for the same connection failure.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const MAX_DISCOVERED_URLS: usize = 256;

pub(super) struct Remote {
    pub config: RemoteConfig,
    /// Identifies the hub among the account's remotes. The key is the same on all nodes of a cluster.
    pub key: String,
    state: Mutex<State>,
    /// Cuts the reconnect delay short.
    pub wake: Notify,
}

struct State {
    /// The task that keeps the remote connected, or `None` if it is not running.
    task: Option<AbortHandle>,
    discovered: Vec<RemoteUrl>,
    /// The hub has asked for TLS before, so a plaintext INFO cannot turn it off.
    has_used_tls: bool,
    /// The credentials used in the latest connection attempt.
    secrets: Option<Secrets>,
    /// The remote's status for monitoring. Its `urls` field is filled in only when a snapshot is taken.
    snapshot: RemoteSnapshot,
}

/// How a connection attempt, or the link that it established, ended.
pub(super) struct Outcome {
    pub was_linked: bool,
    /// Whether the cause is a misconfiguration, so that a quick retry would fail and disturb other links.
    pub is_misconfigured: bool,
    pub text: String,
}

impl Remote {
    pub(super) fn new(config: RemoteConfig, key: String) -> Arc<Self> {
        let snapshot = RemoteSnapshot {
            name: config.display_name(),
            account: config.account.clone(),
            urls: Vec::new(),
            url: config.urls.first().map(ToString::to_string).unwrap_or_default(),
            is_disabled: config.is_disabled,
            link: None,
            since: SystemTime::now(),
            last_error: None,
            connects: 0,
            failures: 0,
        };
        Arc::new(Self {
            config,
            key,
            state: Mutex::new(State {
                task: None,
                discovered: Vec::new(),
                has_used_tls: false,
                secrets: None,
                snapshot,
            }),
            wake: Notify::new(),
        })
    }

    pub(super) fn start(self: &Arc<Self>, front: &Arc<Front>) {
        let mut state = self.state.lock();
        if state.task.is_none() && !self.config.is_disabled {
            let task = tokio::spawn(Arc::clone(self).keep_linked(Arc::clone(front)));
            state.task = Some(task.abort_handle());
        }
    }

    /// Stops dialing the remote. An established link is closed when links are next revalidated.
    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        if let Some(task) = state.task.take() {
            task.abort();
        }
        if state.snapshot.link.take().is_some() {
            state.snapshot.since = SystemTime::now();
        }
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.state.lock().task.is_none()
    }

    pub(super) fn snapshot(&self) -> RemoteSnapshot {
        let state = self.state.lock();
        let urls = self.config.urls.iter().chain(&state.discovered);
        RemoteSnapshot {
            urls: urls.map(ToString::to_string).collect(),
            ..state.snapshot.clone()
        }
    }

    pub(super) fn requires_tls(&self) -> bool {
        self.config.tls.is_some() || self.state.lock().has_used_tls
    }

    pub(super) fn require_tls(&self) {
        self.state.lock().has_used_tls = true;
    }

    pub(super) fn set_secrets(&self, secrets: Secrets) {
        self.state.lock().secrets = Some(secrets);
    }

    /// Whether the credential files now hold valid credentials that differ from those the current link logged in with.
    pub(super) fn has_new_secrets(&self) -> bool {
        Secrets::load(&self.config).is_ok_and(|now| {
            let state = self.state.lock();
            state.snapshot.link.is_some() && state.secrets.as_ref() != Some(&now)
        })
    }

    /// Replaces the addresses that the hub has advertised.
    pub(super) fn discover(&self, authorities: &[String]) {
        let configured = &self.config.urls;
        // Advertised addresses use TLS if any configured URL does, so that credentials are not sent to them in plaintext.
        let template = configured.iter().find(|url| url.is_tls).or(configured.first());
        let Some(template) = template.filter(|_| !self.config.ignore_discovered_servers) else {
            return;
        };
        let urls = authorities.iter().filter_map(|authority| template.at(authority));
        let urls = urls.filter(|url| !configured.iter().any(|own| own.authority() == url.authority()));
        self.state.lock().discovered = urls.take(MAX_DISCOVERED_URLS).collect();
    }

    pub(super) fn on_linked(&self, id: u64) {
        let mut state = self.state.lock();
        if state.task.is_some() {
            state.snapshot.link = Some(id);
            state.snapshot.since = SystemTime::now();
            state.snapshot.connects += 1;
        }
    }

    /// The URLs to try, in order: configured URLs, then discovered URLs, and last the URL of the link that was just lost.
    fn round(&self, lost: Option<&RemoteUrl>) -> Vec<RemoteUrl> {
        let mut groups = [self.config.urls.clone(), self.state.lock().discovered.clone()];
        if !self.config.no_randomize {
            groups.iter_mut().for_each(|urls| urls.shuffle(&mut rand::rng()));
        }
        let mut urls = groups.concat();
        urls.sort_by_key(|url| Some(url) == lost);
        urls
    }

    async fn keep_linked(self: Arc<Self>, front: Arc<Front>) {
        let mut failed_rounds = 0;
        let mut lost = None;
        let mut logged = (Instant::now(), HashSet::new());
        loop {
            let mut min_delay = Duration::ZERO;
            for url in self.round(lost.take().as_ref()) {
                let began = Instant::now();
                let outcome = self.try_url(&front, &url).await;
                if outcome.was_linked || logged.0.elapsed() > LOG_INTERVAL {
                    logged = (Instant::now(), HashSet::new());
                }
                let line = format!(
                    "cannot link account {:?} to {url}: {}",
                    self.config.account, outcome.text
                );
                if !outcome.was_linked
                    && logged.1.len() < MAX_DISCOVERED_URLS
                    && logged.1.insert(line.clone())
                {
                    tracing::warn!("Leafnode remote {line}");
                }
                if outcome.is_misconfigured {
                    min_delay = MISCONFIGURED_DELAY;
                    tracing::warn!("Leafnode remote {url}: delaying attempt to reconnect for {min_delay:?}");
                }
                if outcome.was_linked && began.elapsed() >= STABLE_LINK_AGE {
                    failed_rounds = 0;
                }
                if outcome.was_linked || outcome.is_misconfigured {
                    lost = Some(url);
                    break;
                }
            }
            let base = Duration::from_millis(front.leaf.config.load().reconnect_ms);
            let delay = jitter(round_delay(base, failed_rounds));
            failed_rounds = failed_rounds.saturating_add(1);
            // The jitter also keeps links that formed a routing loop from reconnecting at the same time.
            let _ = tokio::time::timeout(min_delay + delay, self.wake.notified()).await;
        }
    }

    /// Makes one connection attempt, and returns when the attempt fails or the resulting link closes.
    async fn try_url(self: &Arc<Self>, front: &Arc<Front>, url: &RemoteUrl) -> Outcome {
        self.state.lock().snapshot.url = url.to_string();
        let ended = async {
            let ended = dial::attempt(front, self, url).await?;
            ended
                .await
                .map_err(|_| "no worker took the connection".to_owned())
        };
        let outcome = ended.await.unwrap_or_else(|text| Outcome {
            was_linked: false,
            is_misconfigured: false,
            text,
        });
        let snapshot = &mut self.state.lock().snapshot;
        snapshot.last_error = Some((SystemTime::now(), outcome.text.clone()));
        if snapshot.link.take().is_some() {
            snapshot.since = SystemTime::now();
        } else {
            snapshot.failures += 1;
        }
        outcome
    }
}

fn round_delay(base: Duration, failed_rounds: u32) -> Duration {
    let base = base.clamp(Duration::from_millis(10), Duration::from_secs(86_400));
    Backoff::new(base, base * MAX_DELAY_FACTOR).delay_after(failed_rounds)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_a_limit() {
        let delays = [0, 1, 99].map(|rounds| round_delay(Duration::from_secs(1), rounds).as_millis());
        assert_eq!(delays, [1000, 2000, 8000]);
    }

    #[test]
    fn advertised_urls_use_tls_if_any_configured_one_does() {
        let config = RemoteConfig {
            urls: vec!["a:1".parse().unwrap(), "tls://b:2".parse().unwrap()],
            ..RemoteConfig::default()
        };
        let remote = Remote::new(config, String::new());
        remote.discover(&["c:3".to_owned()]);
        assert_eq!(remote.snapshot().urls[2], "tls://c:3");
    }

    #[test]
    fn a_round_has_the_advertised_urls_and_ends_with_the_lost_one() {
        let config = RemoteConfig {
            urls: vec!["tls://u:p@a:1".parse().unwrap(), "b:2".parse().unwrap()],
            no_randomize: true,
            ..RemoteConfig::default()
        };
        let remote = Remote::new(config, String::new());
        remote.discover(&["gone:9".to_owned()]);
        remote.discover(&["b:2", "c:3", "no url"].map(str::to_owned));
        let round = remote.round(remote.config.urls.first());
        let round: Vec<_> = round.iter().map(ToString::to_string).collect();
        assert_eq!(round, ["nats-leaf://b:2", "tls://c:3", "tls://a:1"]);
    }
}
