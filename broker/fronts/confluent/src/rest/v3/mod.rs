//! Routes of API v3. Most handlers serve both a collection and its items.

mod cluster;
mod configs;
mod groups;
mod records;
mod resource;
mod topics;

use std::sync::Arc;

use axum::body::HttpBody as _;
use axum::extract::Request;
use axum::http::Method;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::{get, post};
use front_http_common::{media_type, negotiate};

use crate::rest::error::{Code, Result};
use crate::rest::request::{Context, run_detached};
use crate::rest::{Proxy, Router, coordinator};

const JSON: &str = "application/json";

pub(crate) fn router(proxy: &Arc<Proxy>) -> Router {
    let groups = Router::new()
        .route("/", get(groups::list))
        .route("/{group}", get(groups::get))
        .route("/{group}/consumers", get(groups::consumers))
        .route("/{group}/consumers/{consumer}", get(groups::consumers))
        .route(
            "/{group}/consumers/{consumer}/assignments",
            get(groups::assignments),
        )
        .route(
            "/{group}/consumers/{consumer}/assignments/{topic}/partitions/{partition}",
            get(groups::assignments),
        )
        .route("/{group}/lags", get(groups::lags))
        .route("/{group}/lags/{topic}/partitions/{partition}", get(groups::lags))
        .route("/{group}/lag-summary", get(groups::lag_summary))
        .route_layer(from_fn_with_state(
            Arc::clone(proxy),
            coordinator::route_to_coordinator,
        ));
    let cluster = Router::new()
        .route("/topics", get(topics::list).post(topics::create))
        .route(
            "/topics/{topic}",
            get(topics::get)
                .patch(topics::add_partitions)
                .delete(topics::delete),
        )
        .route("/topics/{topic}/partitions", get(topics::partitions))
        .route("/topics/{topic}/partitions/{partition}", get(topics::partitions))
        .route(
            "/topics/{topic}/partitions/{partition}/replicas",
            get(topics::replicas),
        )
        .route(
            "/topics/{topic}/partitions/{partition}/replicas/{broker}",
            get(topics::replicas),
        )
        .route("/topics/{topic}/configs", get(configs::get))
        .route(
            "/topics/{topic}/configs/{config}",
            get(configs::get).put(configs::set).delete(configs::reset),
        )
        .route("/topics/{topic}/configs:alter", post(configs::alter))
        .route_layer(from_fn_with_state(Arc::clone(proxy), run_admin_request))
        .route("/topics/{topic}/records", post(records::stream))
        .route("/topics/{topic}/records:batch", post(records::batch))
        .route("/", get(cluster::get))
        .route("/brokers", get(cluster::brokers))
        .route("/brokers/{broker}", get(cluster::brokers))
        .nest("/consumer-groups", groups);
    Router::new()
        .route("/v3/clusters", get(cluster::list))
        .nest("/v3/clusters/{cluster}", cluster)
        .route_layer(from_fn(check_media_types))
}

async fn check_media_types(request: Request, next: Next) -> Result<Response> {
    if !request.body().is_end_stream() && media_type(request.headers()).is_some_and(|kind| kind != JSON) {
        return Err(Code::UNSUPPORTED_MEDIA_TYPE.with_message("Content-Type must be application/json"));
    }
    negotiate(request.headers(), &[JSON])
        .ok_or_else(|| Code::NOT_ACCEPTABLE.with_message("Accept must allow application/json"))?;
    Ok(next.run(request).await)
}

async fn run_admin_request(context: Context, request: Request, next: Next) -> Result<Response> {
    context.refresh_metadata().await;
    match *request.method() {
        Method::GET => Ok(next.run(request).await),
        _ => run_detached(next.run(request)).await,
    }
}
