//! nats-server's monitoring endpoints: `/varz`, `/connz`, `/routez`, `/leafz`, `/subsz`, `/accountz` and `/accstatz`. Field names,
//! order and omissions match nats-server 2.14.5, since natscli, dashboards and client test suites depend on them.
//!
//! Each endpoint is a pure function from the plain data in [`snapshot`] to a serializable response. [`register`] adds the
//! routes, and a [`MonitorSource`] collects the snapshots.
//!
//! Differences from nats-server:
//! - A query for an unknown account returns the server's ID and an empty list. nats-server omits both.
//! - `acc=$G` finds closed connections of the global account.
//! - `/connz` accepts `filter_subject`, which nats-server accepts only through its system account.
//! - `/accountz` shows a mapping's weights as configured, not as running totals. It omits `decoded_jwt` and the built-in imports.
//! - There is one route per peer. Its `remote_id` is the node ID, and its subscriptions are counted but not listed.
//! - `/leafz` has further fields, and the state of remotes. In `/accstatz`, `leafs` covers only the current links.

mod accountz;
mod connz;
mod connz_options;
mod families;
mod format;
mod leaf_families;
mod leafz;
mod routez;
mod sharing;
mod subsz;
mod varz;

pub mod snapshot;

use std::sync::Arc;
use std::time::SystemTime;

use mainstem_monitoring::metrics::{Family, MetricSource};
use mainstem_monitoring::{BadQuery, BoxFuture, HealthCheck, Registry, Reply, Request, Unhealthy, handler};

pub(crate) use accountz::account_stat;
pub use accountz::{AccountStatz, Accountz, accountz, accstatz};
pub use connz::{Connz, connz};
pub use connz_options::{ConnState, ConnzOptions};
pub use families::families;
pub(crate) use format::{GoNumber, is_default};
pub use leafz::{Leafz, leafz};
pub use routez::{Routez, routez};
pub use subsz::{Subsz, SubszOptions, subsz};
pub use varz::{Varz, varz};

use snapshot::{AccountSnapshot, ConnSnapshot, ServerSnapshot, SubSnapshot};

/// Collects monitoring snapshots on demand.
pub trait MonitorSource: Send + Sync {
    /// The server's configuration, counters and resource usage.
    fn server(&self) -> BoxFuture<'_, ServerSnapshot>;

    /// Returns at least the connections that `filter` selects. The caller filters out any others.
    fn connections(&self, filter: ConnectionFilter) -> BoxFuture<'_, Vec<ConnSnapshot>>;

    /// Subscriptions of one account, or of all.
    fn subscriptions(&self, account: Option<String>) -> BoxFuture<'_, Vec<SubSnapshot>>;

    /// The leaf links and remotes of one account, or of all.
    fn leafz(&self, account: Option<String>, subscriptions: bool) -> BoxFuture<'_, Leafz>;

    fn accounts(&self) -> BoxFuture<'_, Vec<AccountSnapshot>>;
}

/// Selects the connections that a query needs, so that a source can skip the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionFilter {
    pub open: bool,
    pub closed: bool,
    /// Whether to include their subscriptions.
    pub subscriptions: bool,
    /// Restricts the result to one account.
    pub account: Option<String>,
}

/// An invalid query, answered with status 400 and this message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadRequest(pub String);

impl From<BadQuery> for BadRequest {
    fn from(problem: BadQuery) -> Self {
        Self(problem.to_string())
    }
}

impl From<BadRequest> for Reply {
    fn from(problem: BadRequest) -> Self {
        Self::error(400, problem.0)
    }
}

/// Registers the endpoints, the metrics and the validation of the `/healthz` query.
pub fn register(registry: &mut Registry, source: &Arc<dyn MonitorSource>) {
    let counts = registry.request_counts();
    registry.route(
        "/varz",
        endpoint(source, move |source, _| {
            let counts = Arc::clone(&counts);
            async move { Ok(Reply::json(&varz(&source.server().await, &counts.snapshot()))) }
        }),
    );
    registry.route("/connz", endpoint(source, serve_connz));
    registry.route("/routez", endpoint(source, serve_routez));
    registry.route("/leafz", endpoint(source, serve_leafz));
    registry.route("/subsz", endpoint(source, serve_subsz));
    registry.alias("/subscriptionsz", "/subsz");
    registry.route("/accountz", endpoint(source, serve_accountz));
    registry.route("/accstatz", endpoint(source, serve_accstatz));
    registry.add_metric_source(Arc::new(Metrics(Arc::clone(source))));
    registry.add_health_check("BAD_REQUEST", health_query_check());
}

fn endpoint<F, Fut>(source: &Arc<dyn MonitorSource>, respond: F) -> mainstem_monitoring::Handler
where
    F: Fn(Arc<dyn MonitorSource>, Request) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<Reply, BadRequest>> + Send + 'static,
{
    let source = Arc::clone(source);
    handler(move |request| respond(Arc::clone(&source), request))
}

async fn serve_connz(source: Arc<dyn MonitorSource>, request: Request) -> Result<Reply, BadRequest> {
    let options = ConnzOptions::parse(&request.query)?;
    let server_id = source.server().await.server_id;
    let connections = source.connections(options.connection_filter()).await;
    Ok(Reply::json(&connz(
        &server_id,
        SystemTime::now(),
        connections,
        &options,
    )))
}

async fn serve_routez(source: Arc<dyn MonitorSource>, request: Request) -> Result<Reply, BadRequest> {
    if request.query.get("subs") != Some("detail") {
        request.query.bool("subs")?;
    }
    Ok(Reply::json(&routez(&source.server().await)))
}

async fn serve_leafz(source: Arc<dyn MonitorSource>, request: Request) -> Result<Reply, BadRequest> {
    let subscriptions = request.query.bool("subs")?;
    let account = request.query.get("acc").map(str::to_owned);
    Ok(Reply::json(&source.leafz(account, subscriptions).await))
}

async fn serve_subsz(source: Arc<dyn MonitorSource>, request: Request) -> Result<Reply, BadRequest> {
    let options = SubszOptions::parse(&request.query)?;
    let server_id = source.server().await.server_id;
    let accounts = source.accounts().await;
    let subscriptions = if options.subscriptions {
        Some(source.subscriptions(options.account.clone()).await)
    } else {
        None
    };
    Ok(Reply::json(&subsz(
        &server_id,
        SystemTime::now(),
        &accounts,
        subscriptions,
        &options,
    )))
}

async fn serve_accountz(source: Arc<dyn MonitorSource>, request: Request) -> Result<Reply, BadRequest> {
    let server = source.server().await;
    let accounts = source.accounts().await;
    let response = accountz(&server, SystemTime::now(), &accounts, request.query.get("acc"))?;
    Ok(Reply::json(&response))
}

async fn serve_accstatz(source: Arc<dyn MonitorSource>, request: Request) -> Result<Reply, BadRequest> {
    let unused = request.query.bool("unused")?;
    let server_id = source.server().await.server_id;
    Ok(Reply::json(&accstatz(
        &server_id,
        SystemTime::now(),
        &source.accounts().await,
        unused,
    )))
}

struct Metrics(Arc<dyn MonitorSource>);

impl MetricSource for Metrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        Box::pin(async { families(&self.0.server().await, &self.0.accounts().await) })
    }
}

/// Validates the `/healthz` query, as nats-server does before any health check.
fn health_query_check() -> HealthCheck {
    Arc::new(|request: Request| Box::pin(async move { check_health_query(&request) }))
}

fn check_health_query(request: &Request) -> Result<(), Unhealthy> {
    let query = &request.query;
    for switch in ["js-enabled", "js-enabled-only", "js-server-only", "js-meta-only"] {
        query
            .bool(switch)
            .map_err(|problem| Unhealthy::bad_request(problem.to_string()))?;
    }
    let missing = |parameter: &str, target: &str| {
        Err(Unhealthy::bad_request(format!(
            "\"{parameter}\" must not be empty when checking {target} health"
        )))
    };
    match (query.get("account"), query.get("stream"), query.get("consumer")) {
        (None, Some(_), _) => missing("account", "stream"),
        (_, None, Some(_)) => missing("stream", "consumer"),
        _ => Ok(()),
    }
}

#[cfg(test)]
pub(crate) mod tests;
