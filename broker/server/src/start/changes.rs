//! Detects changes to the configuration and its files, because the tools that renew certificates and secrets send no signal.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::time::Duration;

use mainstem_config::options::Options;

use super::Reload;

/// Polls for changes, if `reload_interval` is set.
pub(super) struct Changes {
    /// The result of the last poll.
    seen: Option<Seen>,
}

#[derive(PartialEq)]
struct Seen {
    read: Result<Options, String>,
    /// Hash of each certificate and key file; `None` if it was unreadable.
    files: Vec<Option<u64>>,
}

impl Changes {
    /// Takes the baseline before startup, so that a file renewed during a slow startup counts as a change.
    pub(super) fn since(options: &Options) -> Self {
        let seen = options
            .reload_interval_ms
            .map(|_| Seen::of(Ok(options.clone()), options));
        Self { seen }
    }

    /// Waits for the next change.
    pub(super) async fn next(&mut self, options: &Options, reload: &Reload) {
        let Some(interval_ms) = options.reload_interval_ms else {
            return std::future::pending().await;
        };
        loop {
            let now = Seen::look(options, reload);
            // Without a baseline, the files may have changed since startup, so the first poll counts as a change.
            let is_other = self.seen.as_ref().is_none_or(|before| *before != now);
            self.seen = Some(now);
            if is_other {
                return;
            }
            tokio::time::sleep(Duration::from_millis(interval_ms)).await;
        }
    }
}

impl Seen {
    fn look(options: &Options, reload: &Reload) -> Self {
        Self::of(reload(options), options)
    }

    fn of(read: Result<Options, String>, options: &Options) -> Self {
        let files = files_of(read.as_ref().unwrap_or(options));
        let files = files.into_iter().map(digest).collect();
        Self { read, files }
    }
}

fn files_of(options: &Options) -> Vec<&Path> {
    let of_clients = options
        .client_tls()
        .flat_map(|(_, tls)| [Some(&tls.cert_file), Some(&tls.key_file), tls.ca_file.as_ref()]);
    let of_nodes = options.cluster.tls.iter();
    let of_nodes = of_nodes.flat_map(|tls| [&tls.cert_file, &tls.key_file, &tls.ca_file]);
    of_clients
        .flatten()
        .chain(of_nodes)
        .map(|file| file.as_path())
        .collect()
}

fn digest(file: &Path) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    fs::read(file).ok()?.hash(&mut hasher);
    Some(hasher.finish())
}
