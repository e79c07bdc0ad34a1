//! What the clients of HTTP APIs share.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, Uri};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::rt::TokioExecutor;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// Sends requests over pooled connections. It follows no redirects, so credentials go only where the user sent them.
pub type Sender = Box<dyn Fn(Request<Full<Bytes>>) -> ResponseFuture>;

/// The request was not sent.
#[derive(Debug, thiserror::Error)]
#[error("cannot connect to {0}")]
pub struct Unreachable(pub String);

/// Whether paths can be appended to the URL, and it has no credentials. Do not echo one that fails: any part may be a password.
pub fn is_base_url(url: &str) -> bool {
    let is_valid = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.query().is_none();
    !url.contains(['@', '#']) && url.parse().is_ok_and(is_valid)
}

/// `identity` is a client certificate and its key.
pub fn sender(url: &str, ca_file: Option<&Path>, identity: Option<(&Path, &Path)>) -> Result<Sender> {
    let builder = Client::builder(TokioExecutor::new());
    if url.parse::<Uri>()?.scheme_str() != Some("https") {
        let client = builder.build_http();
        return Ok(Box::new(move |request| client.request(request)));
    }
    let tls = mainstem_net::tls::client_config(ca_file, identity)?;
    let connector = HttpsConnectorBuilder::new().with_tls_config(Arc::unwrap_or_clone(tls));
    let client = builder.build(connector.https_only().enable_http1().build());
    Ok(Box::new(move |request| client.request(request)))
}

/// The `Authorization` header. Without a user, the password is a token.
pub fn authorization(user: Option<&str>, password: &str) -> String {
    match user {
        Some(user) => format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}"))),
        None => format!("Bearer {password}"),
    }
}

/// Encodes a path segment or a query value.
pub fn encode(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    utf8_percent_encode(text, RESERVED).to_string()
}

pub async fn read_body(response: Response<Incoming>) -> Result<Bytes> {
    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES)
        .collect()
        .await;
    Ok(body
        .map_err(|error| anyhow!("cannot read the response: {error}"))?
        .to_bytes())
}
