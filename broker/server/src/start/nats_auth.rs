//! Connects the auth callout and the full resolver to the running broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use front_nats::Front;
use mainstem_config::options::Options;
use mainstem_identity::{Callout, CalloutServer, LoadedResolver, Resolver};
use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::metrics::{Family, MetricSource};

use super::StartError;

/// Installs the client that sends login requests to auth callout services.
pub(super) fn callout(options: &Options, front: &Arc<Front>) -> Arc<Callout> {
    let tags: Vec<_> = options.cluster.all_tags().collect();
    let described = Arc::clone(front);
    let server = move || {
        let info = described.info(false);
        CalloutServer {
            name: info.server_name,
            host: info.host,
            version: info.version,
            cluster: info.cluster.into(),
            tags: tags.clone(),
            auth_timeout: Duration::from_millis(described.config.load().auth_timeout_ms),
        }
    };
    let callout = Callout::new(&front.node, &front.access, &front.server_key, server);
    front.access.set_callout_client(Arc::<Callout>::clone(&callout));
    callout
}

/// Installs the accounts of the resolver's directory, if there is one.
pub(super) fn load_resolver(options: &Options, front: &Front) -> Result<Option<LoadedResolver>, StartError> {
    let load = options.auth.operator.as_ref().and_then(|operator| {
        let config = operator.resolver.as_ref()?;
        let loaded = LoadedResolver::load(&front.node, &front.access, config, &operator.preload);
        Some(loaded.map_err(|source| StartError::File {
            what: format!("cannot read the resolver's directory {}", config.dir.display()),
            source,
        }))
    });
    load.transpose()
}

/// Starts the account resolver. Call this after opening the store, so a second process on the same data directory writes nothing.
pub(super) fn start_resolver(loaded: LoadedResolver, front: &Arc<Front>) -> std::io::Result<Arc<Resolver>> {
    let front = Arc::clone(front);
    loaded.start(move || front.server_json())
}

fn read(count: &AtomicU64) -> u64 {
    count.load(Ordering::Relaxed)
}

pub(super) struct CalloutMetrics(pub(super) Arc<Callout>);

impl MetricSource for CalloutMetrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let counts = &self.0.counts;
        let families = vec![
            Family::counter(
                "mainstem_auth_callouts_total",
                "Logins sent to an auth callout service.",
            )
            .with(&[("outcome", "admitted")], read(&counts.admitted))
            .with(&[("outcome", "refused")], read(&counts.refused))
            .with(&[("outcome", "timeout")], read(&counts.timed_out)),
            Family::counter(
                "mainstem_auth_callout_ignored_answers_total",
                "Callout answers that were late, malformed, or not the service's.",
            )
            .with(&[], read(&counts.ignored_answers)),
            Family::gauge(
                "mainstem_auth_callouts_pending",
                "Logins that wait for a callout service.",
            )
            .with(&[], self.0.pending()),
        ];
        Box::pin(async move { families })
    }
}

pub(super) struct ResolverMetrics(pub(super) Arc<Resolver>);

impl MetricSource for ResolverMetrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let counts = &self.0.counts;
        let families = vec![
            Family::gauge("mainstem_resolver_accounts", "Account JWTs in the full resolver.")
                .with(&[], read(&counts.accounts)),
            Family::gauge(
                "mainstem_resolver_unsaved_accounts",
                "Account JWTs and deletions that are in effect, but could not be saved.",
            )
            .with(&[], read(&counts.unsaved)),
            Family::counter(
                "mainstem_resolver_refusals_total",
                "Pushes, deletions and peers' JWTs that the resolver refused.",
            )
            .with(&[], read(&counts.refused)),
            Family::counter(
                "mainstem_resolver_file_errors_total",
                "Files that the resolver could not use or write.",
            )
            .with(&[], read(&counts.file_errors)),
            Family::counter(
                "mainstem_resolver_sync_failures_total",
                "Times that the resolver gave up on agreeing with other nodes.",
            )
            .with(&[], read(&counts.sync_failures)),
        ];
        Box::pin(async move { families })
    }
}
