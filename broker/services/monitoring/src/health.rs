//! `/healthz`: the process's health, in nats-server's response format.

use std::sync::Arc;

use serde::Serialize;

use crate::BoxFuture;
use crate::registry::{Handler, handler};
use crate::reply::Reply;
use crate::request::{BadQuery, Request};

/// Checks the health of one component. It receives the request, because the query can skip checks (`js-server-only`) or select
/// what to check (`stream`).
pub type HealthCheck = Arc<dyn Fn(Request) -> BoxFuture<'static, Result<(), Unhealthy>> + Send + Sync>;

/// A failed health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unhealthy {
    /// HTTP status of the response.
    pub status_code: u16,
    /// The response's `status` field, unless details are requested.
    pub status: &'static str,
    /// A one-sentence description.
    pub error: String,
}

impl Unhealthy {
    /// The component is currently unavailable: 503.
    #[must_use]
    pub fn unavailable(error: impl Into<String>) -> Self {
        Self {
            status_code: 503,
            status: "unavailable",
            error: error.into(),
        }
    }

    /// The query is invalid: 400.
    #[must_use]
    pub fn bad_request(error: impl Into<String>) -> Self {
        Self {
            status_code: 400,
            status: "error",
            error: error.into(),
        }
    }
}

impl Reply {
    /// The `/healthz` response of a healthy process.
    #[must_use]
    pub fn healthy() -> Self {
        render(&[], false)
    }
}

impl From<Unhealthy> for Reply {
    fn from(unhealthy: Unhealthy) -> Self {
        render(&[("", unhealthy)], false)
    }
}

#[derive(Serialize)]
struct Body<'a> {
    status: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<Detail<'a>>,
}

#[derive(Serialize)]
struct Detail<'a> {
    r#type: &'a str,
    error: &'a str,
}

pub(crate) fn endpoint(checks: Vec<(&'static str, HealthCheck)>) -> Handler {
    let checks = Arc::new(checks);
    handler(move |request| run_checks(Arc::clone(&checks), request))
}

async fn run_checks(
    checks: Arc<Vec<(&'static str, HealthCheck)>>,
    request: Request,
) -> Result<Reply, BadQuery> {
    let details = request.query.bool("details")?;
    let mut failures = Vec::new();
    for (name, check) in checks.iter() {
        if let Err(unhealthy) = check(request.clone()).await {
            tracing::warn!(check = name, "health check failed: {}", unhealthy.error);
            failures.push((*name, unhealthy));
            if !details {
                break;
            }
        }
    }
    Ok(render(&failures, details))
}

/// Renders compact JSON without the status code, as nats-server does over HTTP.
fn render(failures: &[(&str, Unhealthy)], details: bool) -> Reply {
    let first = failures.first().map(|(_, unhealthy)| unhealthy);
    let body = Body {
        status: match first {
            None => "ok",
            Some(_) if details => "error",
            Some(unhealthy) => unhealthy.status,
        },
        error: first
            .filter(|_| !details)
            .map(|unhealthy| unhealthy.error.as_str()),
        errors: if details {
            failures
                .iter()
                .map(|(name, unhealthy)| Detail {
                    r#type: name,
                    error: &unhealthy.error,
                })
                .collect()
        } else {
            Vec::new()
        },
    };
    match serde_json::to_string(&body) {
        Ok(body) => Reply::Json {
            status: first.map_or(200, |unhealthy| unhealthy.status_code),
            body,
        },
        Err(problem) => Reply::error(500, problem.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(failures: &[(&str, Unhealthy)], details: bool) -> (u16, String) {
        let reply = render(failures, details);
        (reply.status().as_u16(), reply.into_body())
    }

    #[test]
    fn healthy_process_reports_ok() {
        assert_eq!(response(&[], false), (200, r#"{"status":"ok"}"#.into()));
        assert_eq!(response(&[], true), (200, r#"{"status":"ok"}"#.into()));
    }

    #[test]
    fn one_error_without_details() {
        let failures = [("JETSTREAM", Unhealthy::unavailable("JetStream not enabled"))];
        let expected = r#"{"status":"unavailable","error":"JetStream not enabled"}"#;
        assert_eq!(response(&failures, false), (503, expected.into()));
    }

    #[test]
    fn details_name_each_failed_check() {
        let failures = [(
            "BAD_REQUEST",
            Unhealthy::bad_request(r#""account" must not be empty"#),
        )];
        let expected =
            r#"{"status":"error","errors":[{"type":"BAD_REQUEST","error":"\"account\" must not be empty"}]}"#;
        assert_eq!(response(&failures, true), (400, expected.into()));
    }
}
