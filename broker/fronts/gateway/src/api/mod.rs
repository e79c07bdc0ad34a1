//! The routes, and the OpenAPI document that is generated from them.

mod acks;
mod amqp;
mod mqtt;
mod mqtt_sessions;
mod nats;
mod stomp;
mod topology;

use std::sync::Arc;

use axum::Router;
use axum::extract::MatchedPath;
use axum::http::{Method, StatusCode, request};
use axum::response::{IntoResponse, Redirect};
use axum::routing::{get, post};
use bytes::Bytes;
use serde_json::{Value, json};
use utoipa::PartialSchema;
use utoipa_axum::router::UtoipaMethodRouter;
use utoipa_axum::routes;

use crate::Gateway;
use crate::error::{Error, Result};
use crate::session::remote;

pub(crate) const OPENAPI_PATH: &str = "/openapi.json";
/// These path parameters may contain slashes, which OpenAPI cannot express.
const CATCH_ALL_PARAMS: [&str; 3] = ["{subject}", "{topic}", "{destination}"];

/// The query parameters of each route and method.
pub(crate) struct KnownQueryParams(Vec<(String, String, Vec<String>)>);

pub(crate) fn routes() -> (Router<Arc<Gateway>>, KnownQueryParams) {
    let all: Vec<UtoipaMethodRouter<Arc<Gateway>>> = vec![
        routes!(nats::publish, nats::read, nats::request, nats::unsubscribe),
        routes!(mqtt::publish, mqtt::read, mqtt::unsubscribe),
        routes!(
            mqtt_sessions::open_session,
            mqtt_sessions::read_session,
            mqtt_sessions::close_session
        ),
        routes!(
            amqp::publish,
            topology::declare_exchange,
            topology::delete_exchange
        ),
        routes!(
            amqp::enqueue,
            amqp::read,
            topology::declare_queue,
            topology::delete_queue
        ),
        routes!(topology::bind, topology::unbind),
        routes!(stomp::send, stomp::read, stomp::unsubscribe),
        routes!(stomp::begin),
        routes!(stomp::commit),
        routes!(stomp::abort),
        routes!(stomp::ack),
        routes!(stomp::nack),
        routes!(acks::settle),
        routes!(acks::ack),
    ];
    let mut router = Router::new();
    let mut document = base_document();
    let mut known = Vec::new();
    for (schemas, paths, methods) in all {
        for (name, schema) in schemas {
            document["components"]["schemas"][name] = json!(schema);
        }
        for (path, item) in paths.paths {
            let route = CATCH_ALL_PARAMS.iter().fold(path.clone(), |route, name| {
                route.replace(name, &name.replace('{', "{*"))
            });
            router = router.route(&route, methods.clone());
            let mut item = json!(item);
            for (method, operation) in item.as_object_mut().into_iter().flatten() {
                add_common_fields(operation);
                known.push((route.clone(), method.to_ascii_uppercase(), query_names(operation)));
            }
            document["paths"][path] = item;
        }
    }
    let document = (
        [("content-type", "application/json")],
        Bytes::from(document.to_string()),
    );
    let router = router
        .route(OPENAPI_PATH, get(document))
        .route("/", get(Redirect::temporary(OPENAPI_PATH)))
        .route(remote::OPERATION_PATH, post(remote::serve));
    (router, KnownQueryParams(known))
}

fn base_document() -> Value {
    let scheme = |name| json!({ "type": "http", "scheme": name });
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Mainstem HTTP gateway", "version": env!("CARGO_PKG_VERSION") },
        "security": [{}, { "basic": [] }, { "bearer": [] }],
        "components": {
            "schemas": { "Error": Error::schema() },
            "securitySchemes": { "basic": scheme("basic"), "bearer": scheme("bearer") },
        },
    })
}

/// Prefixes an OpenAPI operation's ID with its tag, and adds the default error response.
fn add_common_fields(operation: &mut Value) {
    let name = [&operation["tags"][0], &operation["operationId"]]
        .map(|part| part.as_str().unwrap_or_default())
        .join("_");
    operation["operationId"] = name.into();
    let content = json!({ "application/json": { "schema": { "$ref": "#/components/schemas/Error" } } });
    operation["responses"]["default"] = json!({ "description": "An error", "content": content });
}

fn query_names(operation: &Value) -> Vec<String> {
    let parameters = operation["parameters"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|parameter| parameter["in"] == "query");
    parameters
        .filter_map(|parameter| Some(parameter["name"].as_str()?.to_owned()))
        .collect()
}

impl KnownQueryParams {
    /// Rejects HEAD requests and unknown query parameters: a misspelled `durable` must not turn into a live subscription.
    pub(crate) fn check(&self, head: &request::Parts) -> Result<()> {
        if head.method == Method::HEAD {
            return Err(Error::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "HEAD would consume messages without returning them",
            ));
        }
        let matched = head.extensions.get().map_or("", MatchedPath::as_str);
        let found = self
            .0
            .iter()
            .find(|(route, method, _)| route == matched && method == head.method.as_str());
        let names = found.map_or(&[][..], |(_, _, names)| names);
        match form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes())
            .find(|(name, _)| names.iter().all(|known| known != name))
        {
            Some((name, _)) => Err(Error::invalid(format!(
                "unknown parameter {name:?}; this request takes [{}]",
                names.join(", ")
            ))),
            None => Ok(()),
        }
    }
}

fn no_content() -> Result {
    Ok(StatusCode::NO_CONTENT.into_response())
}
