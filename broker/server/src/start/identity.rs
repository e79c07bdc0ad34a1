//! Connects the managed users and the OIDC issuers to the running broker.

use std::sync::Arc;

use front_nats::Front;
use mainstem_config::options::Options;
use mainstem_identity::{Directory, Oidc, PreparedIssuers};

use super::{Broker, streams};

/// The subdirectory of the data directory for the issuers' last good keys.
pub(super) const KEY_CACHE_DIRECTORY: &str = "oidc";

pub(super) struct Identity {
    pub(super) directory: Arc<Directory>,
    pub(super) oidc: Arc<Oidc>,
}

impl Identity {
    pub(super) fn new(front: &Front) -> Self {
        let directory = Directory::new(&front.node, &front.access);
        let oidc = Oidc::new(&directory);
        front.access.set_token_verifier(Arc::<Oidc>::clone(&oidc));
        Self { directory, oidc }
    }

    /// Call it once the store is open, because that may require an empty data directory.
    pub(super) fn set_issuers(&self, issuers: PreparedIssuers, options: &Options) {
        let cache = streams::store_dir(options).join(KEY_CACHE_DIRECTORY);
        self.oidc
            .configure(issuers, options.streams.enabled.then_some(&cache));
    }
}

impl Broker {
    /// Applies a revision of the managed users to open connections and to what users have set up, as a reload does for the
    /// configured ones.
    pub(super) async fn enforce_directory(&self, revision: u64) {
        if let Some(running) = &self.streams {
            running.tap_accounts(&self.options.streams);
        }
        if let Some(client_only) = &self.client_only {
            client_only.tap_accounts();
        }
        self.serving.recheck_clients().await;
        self.frontends.recheck_clients(&self.options).await;
        if let Some(running) = &self.streams {
            running.queues.reauthorize().await;
        }
        self.frontends.identity.directory.mark_enforced(revision);
    }
}
