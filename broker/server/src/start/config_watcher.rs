//! Detects changes to the configuration and its files, because the tools that renew certificates and secrets send no signal.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::time::Duration;

use mainstem_config::options::Options;

use super::Reload;

/// Polls for changes, if `reload_interval` is set.
pub(super) struct ConfigWatcher {
    /// The result of the last poll.
    last: Option<Fingerprint>,
}

#[derive(PartialEq)]
struct Fingerprint {
    config: Result<Options, String>,
    /// Hash of each certificate and key file; `None` if it was unreadable.
    files: Vec<Option<u64>>,
}

impl ConfigWatcher {
    /// Takes the baseline before startup, so that a file renewed during a slow startup counts as a change.
    pub(super) fn with_baseline(options: &Options) -> Self {
        let last = options
            .reload_interval_ms
            .map(|_| Fingerprint::new(Ok(options.clone()), options));
        Self { last }
    }

    /// Waits for the next change.
    pub(super) async fn next_change(&mut self, options: &Options, reload: &Reload) {
        let Some(interval_ms) = options.reload_interval_ms else {
            return std::future::pending().await;
        };
        loop {
            let now = Fingerprint::load(options, reload);
            // Without a baseline, the files may have changed since startup, so the first poll counts as a change.
            let has_changed = self.last.as_ref().is_none_or(|before| *before != now);
            self.last = Some(now);
            if has_changed {
                return;
            }
            tokio::time::sleep(Duration::from_millis(interval_ms)).await;
        }
    }
}

impl Fingerprint {
    fn load(options: &Options, reload: &Reload) -> Self {
        Self::new(reload(options), options)
    }

    fn new(config: Result<Options, String>, options: &Options) -> Self {
        let files = watched_files(config.as_ref().unwrap_or(options));
        let files = files.into_iter().map(digest).collect();
        Self { config, files }
    }
}

fn watched_files(options: &Options) -> Vec<&Path> {
    let client_files = options
        .client_tls()
        .flat_map(|(_, tls)| [Some(&tls.cert_file), Some(&tls.key_file), tls.ca_file.as_ref()]);
    let cluster_files = options.cluster.tls.iter();
    let cluster_files = cluster_files.flat_map(|tls| [&tls.cert_file, &tls.key_file, &tls.ca_file]);
    let issuers = options.auth.issuers.iter();
    let issuer_files = issuers.flat_map(|issuer| {
        [
            issuer.jwks_file.as_ref(),
            issuer.ca_file.as_ref(),
            issuer.proxy_credentials_file.as_ref(),
        ]
    });
    client_files
        .chain(issuer_files)
        .flatten()
        .chain(cluster_files)
        .map(|file| file.as_path())
        .chain(options.telemetry.files())
        .collect()
}

fn digest(file: &Path) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    fs::read(file).ok()?.hash(&mut hasher);
    Some(hasher.finish())
}
