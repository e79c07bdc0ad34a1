//! The `If-Match` header, which makes a change conditional on its resource's [version](crate::version).

use axum::extract::{MatchedPath, Request};
use axum::http::header::IF_MATCH;
use axum::middleware::Next;
use axum::response::Response;
use mainstem_auth::Actor;
use serde_json::{Value, json};

use crate::{Kind, Result};

const METHODS: [&str; 3] = ["put", "patch", "delete"];
/// The paths whose [`METHODS`] honour the header. All other routes refuse it.
const PATHS: [&str; 13] = [
    "/api/v1/stream",
    "/api/v1/bucket",
    "/api/v1/consumer",
    "/api/v1/topic",
    "/api/v1/queue",
    "/api/v1/exchange",
    "/api/v1/policy",
    "/api/v1/users/{name}",
    "/api/v1/users/{name}/access",
    "/api/v1/roles/{name}",
    "/api/v1/accounts/{name}",
    "/api/v1/quotas/{scope}",
    "/api/v1/schemas/compatibility",
];

fn is_conditional(method: &str, path: &str) -> bool {
    PATHS.contains(&path) && METHODS.iter().any(|known| known.eq_ignore_ascii_case(method))
}

/// Middleware that makes the request's actor expect the version in `If-Match`.
pub(super) async fn expect_version(path: MatchedPath, mut request: Request, next: Next) -> Result<Response> {
    if let Some(version) = parse(&request)? {
        let is_supported = is_conditional(request.method().as_str(), path.as_str());
        match request.extensions_mut().get_mut::<Actor>() {
            Some(actor) if is_supported => *actor = actor.expecting(version),
            _ => return Err(Kind::Invalid.with("this route does not support If-Match")),
        }
    }
    Ok(next.run(request).await)
}

fn parse(request: &Request) -> Result<Option<u64>> {
    let mut values = request.headers().get_all(IF_MATCH).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    let text = value.to_str().unwrap_or_default();
    let unquoted = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    match unquoted.unwrap_or(text).parse() {
        Ok(version) if values.next().is_none() => Ok(Some(version)),
        _ => {
            Err(Kind::Invalid
                .with("If-Match must hold one version, as the resource's description returns it"))
        }
    }
}

/// Adds the header to an operation of the OpenAPI document, if it honours it.
pub(super) fn document(method: &str, path: &str, operation: &mut Value) {
    if is_conditional(method, path) {
        let mut parameters = operation["parameters"].as_array().cloned().unwrap_or_default();
        parameters.push(json!({
            "name": "If-Match",
            "in": "header",
            "description": "Fail with 412 unless the resource has this version. 0: it must not exist.",
            "schema": { "type": "string" },
        }));
        operation["parameters"] = parameters.into();
    }
}
