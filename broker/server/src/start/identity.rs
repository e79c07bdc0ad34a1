//! Connects the managed users and the OIDC issuers to the running broker.

use std::sync::Arc;

use front_nats::Front;
use mainstem_auth::Affected;
use mainstem_config::options::Options;
use mainstem_identity::{Callout, Directory, Oidc, PreparedIssuers, Resolver};

use super::{Broker, streams};

/// The subdirectory of the data directory that caches each OIDC issuer's last valid signing keys.
pub(super) const KEY_CACHE_DIRECTORY: &str = "oidc";

pub(super) struct Identity {
    pub(super) directory: Arc<Directory>,
    pub(super) oidc: Arc<Oidc>,
    pub(super) callout: Arc<Callout>,
    pub(super) resolver: Option<Arc<Resolver>>,
}

impl Identity {
    pub(super) fn new(options: &Options, front: &Arc<Front>) -> Self {
        let directory = Directory::new(&front.node, &front.access);
        let oidc = Oidc::new(&front.clock);
        front.access.set_token_verifier(Arc::<Oidc>::clone(&oidc));
        Self {
            directory,
            oidc,
            callout: super::nats_auth::callout(options, front),
            resolver: None,
        }
    }

    /// Configures the OIDC issuers and their key cache. Call this after opening the store, which may need an
    /// empty data directory.
    pub(super) fn set_issuers(&self, issuers: PreparedIssuers, options: &Options) {
        let cache = streams::store_dir(options).join(KEY_CACHE_DIRECTORY);
        self.oidc
            .configure(issuers, options.streams.enabled.then_some(&cache));
    }
}

impl Broker {
    /// Applies a revision of the managed users to open connections and user-created resources, as a reload does
    /// for configured users.
    pub(super) async fn enforce_directory(&self, revision: u64) {
        let directory = &self.frontends.identity.directory;
        self.enforce_for(&Arc::new(directory.take_affected())).await;
        directory.mark_enforced(revision);
    }

    /// Starts serving new accounts, and reauthorizes all open connections and user-created resources.
    pub(super) async fn enforce_access(&self) {
        self.enforce_for(&Arc::new(Affected::everyone())).await;
    }

    /// As [`enforce_access`](Self::enforce_access), but skips the clients that are not affected.
    async fn enforce_for(&self, affected: &Arc<Affected>) {
        if let Some(running) = &self.streams {
            running.tap_accounts();
        }
        if let Some(client_only) = &self.client_only {
            client_only.tap_accounts();
        }
        self.serving.recheck_clients(Arc::clone(affected)).await;
        self.serving.front.recheck_leaf_links().await;
        self.frontends.recheck_clients(&self.options, affected).await;
        if let Some(running) = &self.streams {
            running.queues.reauthorize().await;
        }
    }
}
