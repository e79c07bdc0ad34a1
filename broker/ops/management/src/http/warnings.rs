//! Warns about mistaken subjects, and about query parameters that a route does not have according to the OpenAPI document.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use axum::body::to_bytes;
use axum::extract::{MatchedPath, Request, State};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use mainstem_core::address::mqtt_filter_warning;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

const HEADER: &str = "mainstem-warning";
/// Limits on the parameter names in a warning, which keep its header within the buffers of proxies.
const MAX_NAMES: usize = 8;
const MAX_NAME_CHARS: usize = 32;
/// Maximum size of a warning about a subject in a header, for the same reason.
const MAX_SUBJECT_WARNING_BYTES: usize = 1024;

/// Response headers that warn about the first of `subjects` that looks like an MQTT filter.
pub(super) fn about_subjects(subjects: &[String]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Some(warning) = subjects.iter().find_map(|subject| mqtt_filter_warning(subject))
        && warning.len() <= MAX_SUBJECT_WARNING_BYTES
        && let Ok(value) = HeaderValue::from_bytes(warning.as_bytes())
    {
        headers.insert(HEADER, value);
    }
    headers
}

/// The query parameters of each route, by path and lowercase method.
pub(super) struct Parameters(HashMap<(String, String), Vec<String>>);

impl Parameters {
    pub(super) fn from_openapi(document: &Value) -> Self {
        let mut routes = HashMap::new();
        for (path, item) in document["paths"].as_object().into_iter().flatten() {
            for (method, operation) in item.as_object().into_iter().flatten() {
                let names = [operation, item]
                    .into_iter()
                    .filter_map(|level| level["parameters"].as_array())
                    .flatten()
                    .filter(|parameter| parameter["in"] == "query")
                    .filter_map(|parameter| Some(parameter["name"].as_str()?.to_owned()));
                routes.insert((path.clone(), method.clone()), names.collect());
            }
        }
        Self(routes)
    }

    fn warning(&self, request: &Request) -> Option<String> {
        let query = request.uri().query()?;
        let path = request.extensions().get::<MatchedPath>()?.as_str();
        let method = if request.method() == Method::HEAD {
            &Method::GET
        } else {
            request.method()
        };
        let known = self.0.get(&(path.to_owned(), method.as_str().to_lowercase()))?;
        let mut unknown = form_urlencoded::parse(query.as_bytes())
            .filter(|(name, _)| !known.iter().any(|known| known == name))
            .map(|(name, _)| name.chars().take(MAX_NAME_CHARS).collect::<String>());
        let listed = unknown.by_ref().take(MAX_NAMES);
        let names = Vec::from_iter(listed.map(|name| format!("\"{}\"", name.escape_default())));
        let rest = match unknown.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let plural = if names.len() > 1 { "s" } else { "" };
        (!names.is_empty()).then(|| {
            format!(
                "ignored the unknown query parameter{plural} {}{rest}; this route has: {}",
                names.join(", "),
                known.join(", ")
            )
        })
    }
}

/// Middleware that reports unknown query parameters in a response header, and in `warnings` if the body is a JSON object.
pub(super) async fn warn(
    State(parameters): State<Arc<Parameters>>,
    request: Request,
    next: Next,
) -> Response {
    let warning = parameters.warning(&request);
    let response = next.run(request).await;
    let Some(warning) = warning else { return response };
    let (mut head, body) = response.into_parts();
    if let Ok(value) = HeaderValue::from_str(&warning) {
        head.headers.append(HEADER, value);
    }
    if head
        .headers
        .get(CONTENT_TYPE)
        .is_none_or(|kind| kind != "application/json")
    {
        return Response::from_parts(head, body);
    }
    // A JSON body is never streamed, so it is in memory already.
    match to_bytes(body, usize::MAX).await {
        Ok(json) => {
            head.headers.remove(CONTENT_LENGTH);
            Response::from_parts(head, with_warning(&json, warning).map_or(json.into(), Into::into))
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

fn with_warning(json: &[u8], warning: String) -> serde_json::Result<Vec<u8>> {
    let mut object: BTreeMap<String, Box<RawValue>> = serde_json::from_slice(json)?;
    let own = object.get("warnings").map_or("[]", |own| own.get());
    let mut warnings: Vec<Value> = serde_json::from_str(own)?;
    warnings.push(warning.into());
    object.insert("warnings".to_owned(), to_raw_value(&warnings)?);
    serde_json::to_vec(&object)
}
