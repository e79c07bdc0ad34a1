//! Requests to a provider. They follow no redirects, and their responses are limited in size and time.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::ACCEPT;
use hyper::http::request::Builder;
use hyper::{Request, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

const MAX_RESPONSE_BYTES: usize = 1 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) enum HttpClient {
    Plain(Client<HttpConnector, Full<Bytes>>),
    /// Refuses `http` URLs.
    Tls(Client<HttpsConnector<HttpConnector>, Full<Bytes>>),
}

impl HttpClient {
    /// A client for URLs with the same scheme as `url`, so that discovery cannot lead from HTTPS to HTTP.
    pub(super) fn new(url: &str, ca_file: Option<&Path>) -> Result<Self, String> {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_max_idle_per_host(0);
        if !url.starts_with("https:") {
            return Ok(Self::Plain(builder.build_http()));
        }
        let tls = mainstem_net::tls::client_config(ca_file, None).map_err(|error| error.to_string())?;
        let connector = HttpsConnectorBuilder::new().with_tls_config(Arc::unwrap_or_clone(tls));
        Ok(Self::Tls(
            builder.build(connector.https_only().enable_http1().build()),
        ))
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
            let response = match self {
                Self::Plain(client) => client.request(request).await?,
                Self::Tls(client) => client.request(request).await?,
            };
            let status = response.status();
            let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES)
                .collect()
                .await?;
            Ok::<_, Box<dyn Error + Send + Sync>>((status, body.to_bytes()))
        };
        let outcome = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        let outcome = outcome.map_err(|_| format!("no response within {} s", REQUEST_TIMEOUT.as_secs()))?;
        outcome.map_err(|error| {
            let causes = std::iter::successors(Some(&*error as &dyn Error), |error| (*error).source());
            causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
        })
    }
}
