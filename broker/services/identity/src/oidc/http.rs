//! Requests to an OIDC provider. They follow no redirects, and their responses are limited in size and time.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{ACCEPT, AUTHORIZATION, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::http::request::Builder;
use hyper::{Request, StatusCode};
use mainstem_core::config::IssuerConfig;
use mainstem_net::http::{Client, Mode, describe};

use super::error::ProviderError;

const MAX_RESPONSE_BYTES: usize = 1 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const AGENT: &str = concat!("mainstem/", env!("CARGO_PKG_VERSION"));
/// Kubernetes serves its keys only with the second of these media types.
const DOCUMENT_TYPES: &str = "application/json, application/jwk-set+json";

/// Why a request to a provider got no response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("no response within {} s", REQUEST_TIMEOUT.as_secs())]
    Timeout,
    #[error("{}", describe(.0.as_ref()))]
    Failed(Box<dyn Error + Send + Sync>),
}

pub(super) struct HttpClient {
    client: Client,
    bearer_token_file: Option<PathBuf>,
}

impl HttpClient {
    /// A client for URLs with the same scheme as `url`, so that discovery cannot lead from HTTPS to HTTP.
    pub(super) fn new(url: &str, issuer: &IssuerConfig) -> Result<Self, ProviderError> {
        let mut tls = None;
        if url.starts_with("https:") {
            tls = Some(mainstem_net::tls::client_config(issuer.ca_file.as_deref(), None)?);
        }
        let client = match (tls, &issuer.proxy_url) {
            (Some(tls), Some(proxy)) => {
                let mut connect = Request::connect(proxy).header(USER_AGENT, AGENT);
                if let Some(path) = &issuer.proxy_credentials_file {
                    let credentials = STANDARD.encode(read_secret(path)?);
                    connect = connect.header(PROXY_AUTHORIZATION, format!("Basic {credentials}"));
                }
                let (head, ()) = connect.body(()).map_err(ProviderError::Proxy)?.into_parts();
                Client::proxied(tls, head.uri, head.headers)
            }
            (tls, _) => Client::new(tls, Mode::Http1Unpooled),
        };
        Ok(Self {
            client,
            bearer_token_file: issuer.bearer_token_file.clone(),
        })
    }

    /// Fetches the discovery document or the keys. The bearer token is read each time, because Kubernetes rotates it.
    pub(super) async fn get(&self, url: &str) -> Result<Bytes, ProviderError> {
        let mut request = Request::get(url).header(ACCEPT, DOCUMENT_TYPES);
        if let Some(path) = &self.bearer_token_file {
            request = request.header(AUTHORIZATION, format!("Bearer {}", read_secret(path)?));
        }
        match self.send(request, Bytes::new()).await {
            Ok((StatusCode::OK, body)) => Ok(body),
            Ok((status, _)) => Err(ProviderError::Status {
                url: url.into(),
                status,
            }),
            Err(error) => Err(ProviderError::Request {
                url: url.into(),
                error,
            }),
        }
    }

    pub(super) async fn send(&self, request: Builder, body: Bytes) -> Result<(StatusCode, Bytes), HttpError> {
        let exchange = async {
            let request = request.header(USER_AGENT, AGENT).body(Full::new(body))?;
            let response = self.client.request(request).await?;
            let status = response.status();
            let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES)
                .collect()
                .await?;
            Ok::<_, Box<dyn Error + Send + Sync>>((status, body.to_bytes()))
        };
        let outcome = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        outcome
            .map_err(|_| HttpError::Timeout)?
            .map_err(HttpError::Failed)
    }
}

fn read_secret(path: &Path) -> Result<String, ProviderError> {
    mainstem_text::secret::read_file(path).map_err(|reason| ProviderError::SecretFile {
        path: path.to_owned(),
        reason,
    })
}
