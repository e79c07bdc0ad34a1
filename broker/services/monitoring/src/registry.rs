//! The registry of endpoints, metric sources and health checks, filled before the server starts.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::BoxFuture;
use crate::health::{self, HealthCheck};
use crate::metrics::{self, Gatherer, MetricSource};
use crate::reply::Reply;
use crate::request::Request;

/// Handles the requests for one path.
pub type Handler = Arc<dyn Fn(Request) -> BoxFuture<'static, Reply> + Send + Sync>;

/// Says whether a rule applies at the moment.
pub(crate) type Condition = Arc<dyn Fn() -> bool + Send + Sync>;

/// Wraps an async function that returns a [`Reply`], or a `Result` of one, as a [`Handler`].
pub fn handler<F, Fut, R>(respond: F) -> Handler
where
    F: Fn(Request) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = R> + Send + 'static,
    R: Into<Reply>,
{
    Arc::new(move |request| {
        let reply = respond(request);
        Box::pin(async move { reply.await.into() })
    })
}

/// Endpoints, metric sources and health checks.
#[derive(Default)]
pub struct Registry {
    pub(crate) routes: BTreeMap<&'static str, Handler>,
    pub(crate) aliases: BTreeMap<&'static str, &'static str>,
    pub(crate) is_restricted: Option<Condition>,
    counts: Arc<RequestCounts>,
    metrics: Vec<Arc<dyn MetricSource>>,
    health: Vec<(&'static str, HealthCheck)>,
}

impl Registry {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a handler for `path` (such as `/varz`), replacing any earlier one. This can also replace the built-in `/`,
    /// `/healthz` and `/metrics`.
    pub fn route(&mut self, path: &'static str, handler: Handler) {
        self.routes.insert(path, handler);
    }

    /// Makes `path` an alias of `target`. It is not listed in the index, and its requests are counted under `target`.
    pub fn alias(&mut self, path: &'static str, target: &'static str) {
        self.aliases.insert(path, target);
    }

    /// While `condition` holds, clients beyond loopback get only the health checks and `/metrics`.
    pub fn restrict_while(&mut self, condition: impl Fn() -> bool + Send + Sync + 'static) {
        self.is_restricted = Some(Arc::new(condition));
    }

    /// Adds a source to `/metrics`.
    pub fn add_metric_source(&mut self, source: Arc<dyn MetricSource>) {
        self.metrics.push(source);
    }

    /// Adds a check to `/healthz`. `name` is the `type` of its errors there (`CONNECTION`).
    pub fn add_health_check(&mut self, name: &'static str, check: HealthCheck) {
        self.health.push((name, check));
    }

    /// Returns the per-endpoint request counters, which the running server updates.
    #[must_use]
    pub fn request_counts(&self) -> Arc<RequestCounts> {
        Arc::clone(&self.counts)
    }

    /// Returns the handler for `path`, for callers outside HTTP. The handler does not see later registrations.
    #[must_use]
    pub fn handler(&self, path: &str) -> Option<Handler> {
        match path {
            "/healthz" if !self.routes.contains_key(path) => Some(self.health_handler()),
            path => self.routes.get(path).cloned(),
        }
    }

    /// Returns the metrics for callers outside HTTP. The gatherer does not see later registrations.
    #[must_use]
    pub fn gatherer(&self) -> Gatherer {
        Gatherer::new(&self.metrics)
    }

    pub(crate) fn metrics_handler(&self) -> Handler {
        metrics::endpoint(self.gatherer())
    }

    pub(crate) fn health_handler(&self) -> Handler {
        health::endpoint(self.health.clone())
    }
}

/// Request counts per endpoint since startup. Only registered paths are counted, which bounds its size.
#[derive(Debug, Default)]
pub struct RequestCounts(Mutex<BTreeMap<&'static str, u64>>);

impl RequestCounts {
    pub(crate) fn add(&self, path: &'static str) {
        *self.0.lock().entry(path).or_default() += 1;
    }

    /// Returns the request count of each path that has been requested.
    #[must_use]
    pub fn snapshot(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().clone()
    }
}
