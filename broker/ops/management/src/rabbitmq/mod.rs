//! RabbitMQ's management HTTP API, as an adapter of the service. A virtual host is an account.

mod activity;
mod bindings;
mod cluster;
mod connections;
mod definitions;
mod exchanges;
mod list;
mod messages;
mod policies;
mod queues;
mod rates;
mod request;
mod users;

use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use front_http_common::{App, Rejection};
use mainstem_core::auth::Role;
use serde_json::{Value, json};

pub(crate) use self::activity::CollectActivity;
use self::rates::Rates;
use crate::{Error, Kind, Result, Service};

/// The RabbitMQ version that this API reports. Clients enable features based on it.
const VERSION: &str = "4.2.5";

#[derive(Clone)]
struct State {
    service: Arc<Service>,
    rates: Arc<Rates>,
}

type Reply = Result<Response, Failure>;

struct Failure(Error);

pub fn app(service: &Arc<Service>) -> App {
    let mut router = Router::new();
    for (kind, list) in [
        ("queues", get(queues::list)),
        ("exchanges", get(exchanges::list)),
        ("bindings", get(bindings::list)),
        ("policies", get(policies::list)),
        ("consumers", get(connections::consumers)),
        ("definitions", get(definitions::export).post(definitions::import)),
    ] {
        router = router
            .route(&format!("/{kind}"), list.clone())
            .route(&format!("/{kind}/{{vhost}}"), list);
    }
    for end in ["q/{queue}", "e/{destination}"] {
        let path = format!("/bindings/{{vhost}}/e/{{exchange}}/{end}");
        router = router
            .route(&path, get(bindings::list).post(bindings::create))
            .route(
                &format!("{path}/{{key}}"),
                get(bindings::show).delete(bindings::delete),
            );
    }
    let router = router
        .route("/overview", get(cluster::overview))
        .route("/cluster-name", get(cluster::name))
        .route("/nodes", get(cluster::nodes))
        .route("/nodes/{node}", get(cluster::nodes))
        .route("/feature-flags", get(cluster::feature_flags))
        .route("/whoami", get(users::whoami))
        .route("/users", get(users::list))
        .route("/users/{user}", get(users::list))
        .route("/users/{user}/permissions", get(users::permissions))
        .route("/permissions", get(users::permissions))
        .route("/permissions/{vhost}/{user}", get(users::permissions))
        .route("/vhosts/{vhost}/permissions", get(users::permissions))
        .route("/channels", get(connections::channels))
        .route("/channels/{channel}", get(connections::channels))
        .route("/vhosts/{vhost}/channels", get(connections::channels))
        .route("/connections/{connection}/channels", get(connections::channels))
        .route("/health/checks/{check}", get(cluster::health))
        .route("/aliveness-test/{vhost}", get(cluster::health))
        .route("/vhosts", get(cluster::vhosts))
        .route("/vhosts/{vhost}", get(cluster::vhosts).put(cluster::create_vhost))
        .route("/vhosts/{vhost}/connections", get(connections::list))
        .route("/connections", get(connections::list))
        .route(
            "/connections/{connection}",
            get(connections::show).delete(connections::close),
        )
        .route(
            "/queues/{vhost}/{queue}",
            get(queues::show).put(queues::declare).delete(queues::delete),
        )
        .route("/queues/{vhost}/{queue}/bindings", get(bindings::list))
        .route("/queues/{vhost}/{queue}/contents", delete(queues::purge))
        .route("/queues/{vhost}/{queue}/get", post(messages::get))
        .route(
            "/exchanges/{vhost}/{exchange}",
            get(exchanges::show)
                .put(exchanges::declare)
                .delete(exchanges::delete),
        )
        .route(
            "/exchanges/{vhost}/{exchange}/bindings/source",
            get(bindings::list),
        )
        .route(
            "/exchanges/{vhost}/{destination}/bindings/destination",
            get(bindings::list),
        )
        .route("/exchanges/{vhost}/{exchange}/publish", post(messages::publish))
        .route(
            "/policies/{vhost}/{policy}",
            get(policies::show).put(policies::set).delete(policies::delete),
        )
        .with_state(State {
            service: Arc::clone(service),
            rates: Arc::default(),
        });
    let unknown = "Mainstem does not implement this part of RabbitMQ's management API. Its web console is on console.port, and users are defined in its configuration.";
    let router = Router::new()
        .nest("/api", router)
        .fallback((StatusCode::NOT_FOUND, unknown));
    App {
        body_role,
        ..App::new(router, error_response)
    }
}

/// Returns the role required before a large body is read. Only a publish allows an operator a large body.
fn body_role(head: &Parts) -> Role {
    // The only POST below an exchange is `publish`.
    if head.method == "POST" && head.uri.path().starts_with("/api/exchanges/") {
        Role::Operator
    } else {
        Role::Administrator
    }
}

fn error_response(Rejection { status, message }: Rejection) -> Response {
    let (status, error) = match status.as_u16() {
        401 | 403 => (StatusCode::UNAUTHORIZED, "not_authorised"),
        400 | 409 | 422 => (StatusCode::BAD_REQUEST, "bad_request"),
        404 => (status, "Object Not Found"),
        _ => (status, status.canonical_reason().unwrap_or_default()),
    };
    (status, Json(json!({ "error": error, "reason": message }))).into_response()
}

impl<E: Into<Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        error_response(self.0.into())
    }
}

/// The response to a PUT: 201 if the lookup before the change found nothing, otherwise 204.
fn put_response<T>(before: &Result<T>) -> Response {
    match before {
        Err(error) if error.kind == Kind::NotFound => StatusCode::CREATED.into_response(),
        _ => no_content(),
    }
}

fn no_content() -> Response {
    StatusCode::NO_CONTENT.into_response()
}

/// Merges the fields of `more` into `object`.
fn merged(mut object: Value, more: Value) -> Value {
    if let (Some(object), Value::Object(more)) = (object.as_object_mut(), more) {
        object.extend(more);
    }
    object
}
