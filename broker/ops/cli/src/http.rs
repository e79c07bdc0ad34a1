//! Helpers shared by the CLI's HTTP API clients.

use std::path::Path;

use anyhow::{Result, anyhow};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::{Response, Uri};
use mainstem_net::http::{Client, Mode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// The error for a failed connection to an HTTP server, which means that the request was never sent.
#[derive(Debug, thiserror::Error)]
#[error("cannot connect to {0}")]
pub struct Unreachable(pub String);

/// Whether `url` is an HTTP(S) URL without credentials, query or fragment. Never print a rejected URL: it may hold a password.
pub fn is_base_url(url: &str) -> bool {
    let is_valid = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.query().is_none();
    !url.contains(['@', '#']) && url.parse().is_ok_and(is_valid)
}

/// Builds an HTTP client for `url`. `identity` has the paths of a TLS client certificate and its key.
pub fn client(url: &str, ca_file: Option<&Path>, identity: Option<(&Path, &Path)>) -> Result<Client> {
    let tls = match url.parse::<Uri>()?.scheme_str() {
        Some("https") => Some(mainstem_net::tls::client_config(ca_file, identity)?),
        _ => None,
    };
    Ok(Client::new(tls, Mode::Http1))
}

/// Builds the `Authorization` header: Basic with a user, and otherwise Bearer with `password` as the token.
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
