//! The routers of the monitoring listeners, and the limits on their requests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use axum::extract::{Extension, RawQuery, State};
use axum::routing::get;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::header::{ACCESS_CONTROL_ALLOW_ORIGIN, ALLOW, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::{Method, Response};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::index;
use crate::limits::{CHUNK_BYTES, MAX_REQUESTS, REQUEST_TIMEOUT};
use crate::offload::Offload;
use crate::registry::{Condition, Handler, Registry, RequestCounts, handler};
use crate::reply::Reply;
use crate::request::{Query, Request};

const HEALTHZ: &str = "/healthz";
const METRICS: &str = "/metrics";
const ROOT: &str = "/";
/// Liveness and readiness probe paths. Each has its own concurrency limit, so it never waits behind requests for other paths.
const PROBE_PATHS: [&str; 2] = ["/livez", "/readyz"];

const LOOPBACK_ONLY: &str = "beyond loopback, this port serves only the health checks and /metrics: set admin.host to serve all endpoints\n";

/// Handlers by path, each with the path under which it is counted.
type Routes = BTreeMap<&'static str, (&'static str, Handler)>;

#[derive(Clone)]
struct Endpoint {
    path: &'static str,
    handler: Handler,
    counts: Arc<RequestCounts>,
    /// Limits concurrent requests. Shared by all endpoints of a listener except the probes.
    permits: Arc<Semaphore>,
    /// While this holds, the endpoint refuses clients beyond loopback.
    is_restricted: Option<Condition>,
}

/// Builds the monitoring port's router: all endpoints, under `base_path`.
pub(crate) fn monitoring_router(registry: &Registry, base_path: &str) -> Router {
    let base_path = normalize_base_path(base_path);
    let mut routes = builtin_routes(registry);
    routes.extend(
        registry
            .routes
            .iter()
            .map(|(path, handler)| (*path, (*path, Arc::clone(handler)))),
    );
    let index = index::endpoint(&base_path, routes.keys().copied());
    routes.entry(ROOT).or_insert((ROOT, index));
    let bare_base = (!base_path.is_empty()).then_some(("", ROOT));
    for (path, target) in registry.aliases.clone().into_iter().chain(bare_base) {
        if let Some(route) = routes.get(target).cloned() {
            routes.entry(path).or_insert(route);
        }
    }
    router(registry, &base_path, routes)
}

/// Builds the metrics port's router: only metrics and health.
pub(crate) fn metrics_router(registry: &Registry) -> Router {
    router(registry, "", builtin_routes(registry))
}

fn builtin_routes(registry: &Registry) -> Routes {
    Routes::from([
        (HEALTHZ, (HEALTHZ, registry.health_handler())),
        (METRICS, (METRICS, registry.metrics_handler())),
    ])
}

fn router(registry: &Registry, base_path: &str, routes: Routes) -> Router {
    let permits = Arc::new(Semaphore::new(MAX_REQUESTS));
    // The base path is literal text, even where it looks like a route pattern.
    let base_path = base_path.replace('{', "{{").replace('}', "}}");
    let mut router = Router::new().without_v07_checks();
    for (route, (path, handler)) in routes {
        let is_public = PROBE_PATHS.contains(&path) || path == HEALTHZ || path == METRICS;
        let endpoint = Endpoint {
            path,
            is_restricted: registry.is_restricted.clone().filter(|_| !is_public),
            // A scrape offloads each of its sources.
            handler: if PROBE_PATHS.contains(&path) || path == METRICS {
                handler
            } else {
                offloaded(handler)
            },
            counts: registry.request_counts(),
            permits: if PROBE_PATHS.contains(&path) {
                Arc::new(Semaphore::new(MAX_REQUESTS))
            } else {
                Arc::clone(&permits)
            },
        };
        router = router.route(
            &format!("{base_path}{route}"),
            get(handle_request).fallback(refuse).with_state(endpoint),
        );
    }
    router.fallback(refuse)
}

/// Wraps a handler so that it delays no other path if it blocks.
fn offloaded(respond: Handler) -> Handler {
    let offload = Arc::new(Offload::new(MAX_REQUESTS));
    handler(move |request| {
        let offload = Arc::clone(&offload);
        let respond = Arc::clone(&respond);
        async move {
            let reply = offload.run(async move { respond(request).await }).await;
            reply.unwrap_or_else(|| Reply::error(500, "the request failed\n"))
        }
    })
}

async fn handle_request(
    State(endpoint): State<Endpoint>,
    Extension(peer): Extension<SocketAddr>,
    RawQuery(query): RawQuery,
) -> Response<ChunkedBody> {
    let is_remote = !peer.ip().to_canonical().is_loopback();
    if is_remote && endpoint.is_restricted.is_some_and(|holds| holds()) {
        return respond(Reply::error(403, LOOPBACK_ONLY), None);
    }
    endpoint.counts.add(endpoint.path);
    let Ok(Ok(permit)) = timeout(REQUEST_TIMEOUT, endpoint.permits.acquire_owned()).await else {
        return respond(Reply::error(503, "too many concurrent requests\n"), None);
    };
    let request = Request {
        path: endpoint.path.into(),
        query: Query::parse(&query.unwrap_or_default()),
    };
    match timeout(REQUEST_TIMEOUT, (endpoint.handler)(request)).await {
        Ok(reply) => respond(reply, Some(permit)),
        Err(_) => respond(Reply::error(503, "request timed out\n"), None),
    }
}

async fn refuse(method: Method) -> Response<ChunkedBody> {
    if method == Method::GET || method == Method::HEAD {
        return respond(Reply::not_found(), None);
    }
    let mut response = respond(Reply::error(405, "method not allowed: use GET or HEAD\n"), None);
    response
        .headers_mut()
        .insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    response
}

/// Normalizes both `/base/` and `base` to `/base`.
fn normalize_base_path(base_path: &str) -> String {
    match base_path.trim_matches('/') {
        "" => String::new(),
        inner => format!("/{inner}"),
    }
}

fn respond(reply: Reply, permit: Option<OwnedSemaphorePermit>) -> Response<ChunkedBody> {
    let status = reply.status();
    let content_type = reply.content_type();
    let allows_cors = matches!(reply, Reply::Json { .. });
    let mut response = Response::new(ChunkedBody {
        rest: reply.into_body().into(),
        _permit: permit,
    });
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if allows_cors {
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    }
    response
}

/// A response body that is emitted in chunks. It holds the request's permit until it is dropped, so that responses to slow
/// readers count as requests in progress.
struct ChunkedBody {
    rest: Bytes,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Body for ChunkedBody {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.rest.is_empty() {
            return Poll::Ready(None);
        }
        let length = self.rest.len().min(CHUNK_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
