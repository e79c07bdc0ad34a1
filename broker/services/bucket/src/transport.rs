//! The HTTP client of `object_store`. Each call is one attempt; `object_store` signs and repeats the requests.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::{BodyExt as _, Limited};
use hyper::StatusCode;
use hyper::body::Incoming;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector as TcpConnector;
use hyper_util::rt::TokioExecutor;
use mainstem_net::http::describe;
use mainstem_net::tls::ClientConfig;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one attempt waits for its response to start, unless its own body takes longer to send.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);
/// The slowest link on which large transfers succeed.
const MIN_BYTES_PER_SECOND: u64 = 128 << 10;
/// The size limit of a response that is not part of an object, such as a listing.
const MAX_DOCUMENT_BYTES: usize = 4 << 20;

/// Returns how long `bytes` take on the slowest supported link.
pub(crate) fn transfer_time(bytes: u64) -> Duration {
    Duration::from_secs(bytes / MIN_BYTES_PER_SECOND)
}

/// A pool of connections. Unlike `mainstem_net::http::Client`, it sends a body in parts, so an upload is not copied.
#[derive(Clone, Debug)]
pub(crate) enum Transport {
    Plain(Client<TcpConnector, HttpRequestBody>),
    /// Also accepts `http` URLs, which the instance metadata service has.
    Tls(Client<HttpsConnector<TcpConnector>, HttpRequestBody>),
}

impl Transport {
    pub(crate) fn new(tls: Option<Arc<ClientConfig>>) -> Self {
        let builder = Client::builder(TokioExecutor::new());
        let mut tcp = TcpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let Some(tls) = tls else {
            return Self::Plain(builder.build(tcp));
        };
        tcp.enforce_http(false);
        Self::Tls(builder.build(HttpsConnector::from((tcp, tls))))
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, String> {
        let response = match self {
            Self::Plain(client) => client.request(request),
            Self::Tls(client) => client.request(request),
        };
        let (head, body) = response.await.map_err(|error| describe(&error))?.into_parts();
        if !head.status.is_success() {
            let code = error_code(body).await.unwrap_or_default();
            return Ok(HttpResponse::from_parts(head, HttpResponseBody::from(code)));
        }
        // `S3Bucket::get` limits a range to the length that it asked for.
        let limit = if head.status == StatusCode::PARTIAL_CONTENT {
            usize::MAX
        } else {
            MAX_DOCUMENT_BYTES
        };
        let body = Limited::new(body, limit)
            .map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error));
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

/// Returns the code of an error document, such as `NoSuchKey`. The rest must not reach the log: it can quote the signed request,
/// with its key ID and session token.
async fn error_code(body: Incoming) -> Option<String> {
    let document = Limited::new(body, MAX_DOCUMENT_BYTES)
        .collect()
        .await
        .ok()?
        .to_bytes();
    let document = String::from_utf8_lossy(&document);
    let (_, rest) = document.split_once("<Code>")?;
    let code = rest.chars().take_while(char::is_ascii_alphanumeric);
    Some(code.take(64).collect())
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let limit = transfer_time(request.body().content_length() as u64).max(ATTEMPT_TIMEOUT);
        let reason = match timeout(limit, self.send(request)).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(reason)) => reason,
            Err(_) => format!("no response within {} s", limit.as_secs()),
        };
        // `object_store` repeats any request after an error of this kind. All requests of a bucket are idempotent.
        Err(HttpError::new_boxed(HttpErrorKind::Request, reason.into()))
    }
}
