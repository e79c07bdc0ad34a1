//! A client of Confluent's schema registry API.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::args::Client;
use crate::escape;
use crate::http::{self, Unreachable};

/// The delay before each retry of a registry request. Every request of a migration is safe to repeat.
const RETRY_DELAYS_MS: [u64; 3] = [250, 1000, 4000];

pub struct Api {
    /// The registry's role in the migration: `origin` or `target`.
    pub role: &'static str,
    pub url: String,
    authorization: Option<String>,
    timeout: Duration,
    http: mainstem_net::http::Client,
}

#[derive(Debug, thiserror::Error)]
#[error("{message} ({code})")]
pub struct Refusal {
    status: u16,
    code: u32,
    message: String,
}

#[derive(Deserialize)]
struct Problem {
    error_code: u32,
    message: String,
}

impl Refusal {
    /// Returns the registry's error response if it is specific to one request, so that the migration can continue.
    pub fn of_request(error: &anyhow::Error) -> Option<&Self> {
        let refusal = error.downcast_ref::<Self>();
        refusal.filter(|refusal| matches!(refusal.status, 400 | 404 | 409 | 413 | 422))
    }
}

impl Api {
    pub fn new(role: &'static str, client: &Client) -> Result<Self> {
        let url = client.server.trim_end_matches('/');
        let user = client.user.as_deref();
        let password = client.password.as_deref().or(user.map(|_| ""));
        let identity = client.tls_cert.as_deref().zip(client.tls_key.as_deref());
        Ok(Self {
            role,
            url: url.to_owned(),
            authorization: password.map(|password| http::authorization(user, password)),
            timeout: client.timeout(),
            http: http::client(url, client.ca_file().as_deref(), identity).context(role)?,
        })
    }

    /// Sends a GET request to the registry, and returns `None` for status 404.
    pub async fn find<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>> {
        match self.get(path).await {
            Err(error) if Refusal::of_request(&error).is_some_and(|refusal| refusal.status == 404) => {
                Ok(None)
            }
            found => found.map(Some),
        }
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.request(Method::GET, path, Bytes::new()).await
    }

    pub async fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.request(Method::DELETE, path, Bytes::new()).await
    }

    pub async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T> {
        self.request(method, path, serde_json::to_vec(body)?.into()).await
    }

    async fn request<T: DeserializeOwned>(&self, method: Method, path: &str, body: Bytes) -> Result<T> {
        let mut delays = RETRY_DELAYS_MS.into_iter();
        let response = loop {
            let attempt =
                tokio::time::timeout(self.timeout, self.exchange(&method, path, body.clone())).await;
            let attempt = attempt.map_err(anyhow::Error::from).flatten();
            let may_pass = |error: &anyhow::Error| match error.downcast_ref::<Refusal>() {
                Some(refusal) => refusal.status == 429 || refusal.status >= 500,
                None => !error.is::<Unreachable>(),
            };
            match delays.next() {
                Some(delay) if attempt.as_ref().is_err_and(may_pass) => {
                    tokio::time::sleep(Duration::from_millis(delay)).await;
                }
                _ => break attempt,
            }
        };
        let parsed = response.and_then(|body| serde_json::from_slice(&body).context("invalid response"));
        parsed.with_context(|| format!("{}: {method} {path}", self.role))
    }

    async fn exchange(&self, method: &Method, path: &str, body: Bytes) -> Result<Bytes> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.url))
            .header(CONTENT_TYPE, "application/vnd.schemaregistry.v1+json")
            // Without this header, Confluent's registry omits some schema rules from its responses.
            .header("confluent-accept-unknown-properties", "true");
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let response = match self.http.request(request.body(Full::from(body))?).await {
            Err(error) if error.is_connect() => {
                return Err(anyhow!(error).context(Unreachable(self.url.clone())));
            }
            response => response?,
        };
        let status = response.status();
        let body = http::read_body(response).await?;
        if status.is_success() {
            return Ok(body);
        }
        let problem = serde_json::from_slice(&body).unwrap_or_else(|_| Problem {
            error_code: status.as_u16().into(),
            message: status.canonical_reason().unwrap_or("HTTP error").to_owned(),
        });
        bail!(Refusal {
            status: status.as_u16(),
            code: problem.error_code,
            message: escape::text(&format!("{:.1000}", problem.message)),
        })
    }
}
