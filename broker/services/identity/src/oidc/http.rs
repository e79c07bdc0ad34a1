//! Requests to a provider. They follow no redirects, and their responses are limited in size and time.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::ACCEPT;
use hyper::http::request::Builder;
use hyper::{Request, StatusCode};
use mainstem_net::http::{Client, Mode, describe};

const MAX_RESPONSE_BYTES: usize = 1 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct HttpClient(Client);

impl HttpClient {
    /// A client for URLs with the same scheme as `url`, so that discovery cannot lead from HTTPS to HTTP.
    pub(super) fn new(url: &str, ca_file: Option<&Path>) -> Result<Self, String> {
        let mut tls = None;
        if url.starts_with("https:") {
            tls = Some(mainstem_net::tls::client_config(ca_file, None).map_err(|error| error.to_string())?);
        }
        Ok(Self(Client::new(tls, Mode::Http1Unpooled)))
    }

    pub(super) async fn get(&self, url: &str) -> Result<Bytes, String> {
        match self.send(Request::get(url), Bytes::new()).await {
            Ok((StatusCode::OK, body)) => Ok(body),
            Ok((status, _)) => Err(format!("{url:?}: status {status}")),
            Err(error) => Err(format!("{url:?}: {error}")),
        }
    }

    pub(super) async fn send(&self, request: Builder, body: Bytes) -> Result<(StatusCode, Bytes), String> {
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
        let outcome = outcome.map_err(|_| format!("no response within {} s", REQUEST_TIMEOUT.as_secs()))?;
        outcome.map_err(|error| describe(&*error))
    }
}
