//! RabbitMQ's management HTTP API, as an adapter of the service. A virtual host is an account.

mod activity;
mod bindings;
mod cluster;
mod connections;
mod definitions;
mod exchanges;
mod health;
mod list;
mod messages;
mod permissions;
mod policies;
mod queues;
mod rates;
mod request;
mod user_definitions;
mod users;
mod vhosts;

use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use axum::{Json, Router};
use front_http_common::{App, Rejection};
use mainstem_core::auth::{Right, Role};
use serde_json::{Value, json};

pub(crate) use self::activity::CollectActivity;
use self::rates::Rates;
use crate::{Error, Kind, Result, Service};

/// The RabbitMQ version that this API reports. Clients enable features based on it.
const VERSION: &str = "4.2.5";
/// Names the nodes that have not confirmed a change of users or virtual hosts.
const MISSING_NODES_HEADER: &str = "x-mainstem-missing-nodes";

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
    for (kind, list) in [
        ("permissions", get(permissions::list)),
        ("topic-permissions", get(permissions::list_topics)),
    ] {
        for parent in ["", "/users/{user}", "/vhosts/{vhost}"] {
            router = router.route(&format!("{parent}/{kind}"), list.clone());
        }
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
        .route("/users/without-permissions", get(users::without_permissions))
        .route("/users/bulk-delete", post(users::bulk_delete))
        .route(
            "/users/{user}",
            get(users::list).put(users::put).delete(users::delete),
        )
        .route(
            "/permissions/{vhost}/{user}",
            get(permissions::list)
                .put(permissions::put)
                .delete(permissions::delete),
        )
        .route(
            "/topic-permissions/{vhost}/{user}",
            get(permissions::list_topics)
                .put(permissions::put_topic)
                .delete(permissions::delete_topics),
        )
        .route(
            "/topic-permissions/{vhost}/{user}/{topic_exchange}",
            get(permissions::list_topics).delete(permissions::delete_topics),
        )
        .route("/user-limits", get(vhosts::user_limits))
        .route("/user-limits/{user}", get(vhosts::user_limits))
        .route(
            "/user-limits/{user}/{limit}",
            put(vhosts::put_user_limit).delete(vhosts::delete_user_limit),
        )
        .route("/vhost-limits", get(vhosts::limits))
        .route("/vhost-limits/{vhost}", get(vhosts::limits))
        .route(
            "/vhost-limits/{vhost}/{limit}",
            put(vhosts::put_limit).delete(vhosts::delete_limit),
        )
        .route("/channels", get(connections::channels))
        .route("/channels/{channel}", get(connections::channels))
        .route("/vhosts/{vhost}/channels", get(connections::channels))
        .route("/connections/{connection}/channels", get(connections::channels))
        .route("/health/checks/{check}", get(cluster::health))
        .nest("/health/checks", health::routes())
        .route("/aliveness-test/{vhost}", get(cluster::health))
        .route("/vhosts", get(vhosts::list))
        .route(
            "/vhosts/{vhost}",
            get(vhosts::list).put(vhosts::put).delete(vhosts::delete),
        )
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
    let unknown = "Mainstem does not implement this part of RabbitMQ's management API. Its web console is on console.port.";
    let router = Router::new()
        .nest("/api", router)
        .fallback((StatusCode::NOT_FOUND, unknown));
    App {
        body_right,
        ..App::new(router, error_response)
    }
}

/// Returns the right required before a large body is read. Only a publish allows an operator a large body.
fn body_right(head: &Parts) -> Right {
    // The only POST below an exchange is `publish`.
    if head.method == "POST" && head.uri.path().starts_with("/api/exchanges/") {
        Right::Messages
    } else {
        Role::Administrator.into()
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

/// The response to a change of the directory, which the `missing` nodes apply when they return.
fn changed_response(is_created: bool, missing: &[String]) -> Response {
    let status = if is_created {
        StatusCode::CREATED
    } else {
        StatusCode::NO_CONTENT
    };
    with_missing_nodes(status.into_response(), missing)
}

fn with_missing_nodes(mut response: Response, missing: &[String]) -> Response {
    let names = missing.join(", ").replace(char::is_control, "?");
    if let Some(names) = HeaderValue::try_from(names)
        .ok()
        .filter(|names| !names.is_empty())
    {
        response.headers_mut().insert(MISSING_NODES_HEADER, names);
    }
    response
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
