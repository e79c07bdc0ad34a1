//! Requests to an OIDC provider. They follow no redirects, and their responses are limited in size and time.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::ACCEPT;
use hyper::http::request::Builder;
use hyper::{Request, StatusCode};
use mainstem_net::http::{Client, Mode, describe};
use mainstem_net::tls::TlsError;

use super::error::ProviderError;

const MAX_RESPONSE_BYTES: usize = 1 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a request to a provider got no response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("no response within {} s", REQUEST_TIMEOUT.as_secs())]
    Timeout,
    #[error("{}", describe(.0.as_ref()))]
    Failed(Box<dyn Error + Send + Sync>),
}

pub(super) struct HttpClient(Client);

impl HttpClient {
    /// A client for URLs with the same scheme as `url`, so that discovery cannot lead from HTTPS to HTTP.
    pub(super) fn new(url: &str, ca_file: Option<&Path>) -> Result<Self, TlsError> {
        let mut tls = None;
        if url.starts_with("https:") {
            tls = Some(mainstem_net::tls::client_config(ca_file, None)?);
        }
        Ok(Self(Client::new(tls, Mode::Http1Unpooled)))
    }

    pub(super) async fn get(&self, url: &str) -> Result<Bytes, ProviderError> {
        match self.send(Request::get(url), Bytes::new()).await {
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
            let request = request.header(ACCEPT, "application/json").body(Full::new(body))?;
            let response = self.0.request(request).await?;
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
