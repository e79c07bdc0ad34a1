//! Notices that a reload would read something else: certificates and secrets are renewed by programs that send no signal.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::time::Duration;

use mainstem_config::options::Options;

use super::Reload;

/// Looks from time to time, where the options want it.
pub(super) struct Changes {
    /// What was there at the last look.
    seen: Option<Seen>,
}

#[derive(PartialEq)]
struct Seen {
    read: Result<Options, String>,
    /// What each file of a certificate or key held; `None`: it could not be read.
    files: Vec<Option<u64>>,
}

impl Changes {
    /// Changes since these options were read: a start takes its time, and what is renewed meanwhile counts.
    pub(super) fn since(options: &Options) -> Self {
        let seen = options
            .reload_interval_ms
            .map(|_| Seen::of(Ok(options.clone()), options));
        Self { seen }
    }

    /// Returns when something is other than it was.
    pub(super) async fn next(&mut self, options: &Options, reload: &Reload) {
        let Some(interval_ms) = options.reload_interval_ms else {
            return std::future::pending().await;
        };
        loop {
            let now = Seen::look(options, reload);
            // The start may have read all of it long ago: the first look counts as a change.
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
