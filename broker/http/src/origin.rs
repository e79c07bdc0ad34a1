//! Keeps foreign web pages out: CORS, fetch metadata, and a `Host` check against DNS rebinding.

use std::net::IpAddr;

use axum::http::header::{
    ACCEPT_LANGUAGE, ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS,
    ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, AsHeaderName,
    HOST, ORIGIN, REFERER, USER_AGENT, VARY,
};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, request};
use axum::response::{IntoResponse, Response};
use mainstem_net::upgrade::Origin;

use crate::app::Rejection;
use crate::config::{Api, HttpConfig};

/// Names that public DNS cannot serve.
const PRIVATE_HOSTS: [&str; 4] = ["*.localhost", "*.internal", "*.svc", "*.cluster.local"];

fn text(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// A page can point its own DNS name at the broker, and so become same-origin. TLS or a required login defeats that too.
pub(crate) fn check_host(config: &HttpConfig, headers: &HeaderMap) -> Result<(), Rejection> {
    let authority = text(headers, HOST).unwrap_or("localhost").to_ascii_lowercase();
    let host = match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => authority.split(':').next(),
    };
    let host = host.unwrap_or_default().trim_end_matches('.');
    let matches = |pattern: &str| match pattern.strip_prefix('*') {
        Some(suffix) => host.ends_with(&suffix.to_ascii_lowercase()),
        None => host.eq_ignore_ascii_case(pattern),
    };
    let configured = config
        .allowed_hosts
        .iter()
        .chain(&config.host)
        .map(String::as_str);
    if !host.contains('.') || host.parse::<IpAddr>().is_ok() || configured.chain(PRIVATE_HOSTS).any(matches) {
        return Ok(());
    }
    let message = format!(
        "host {host:?} is not allowed: add it to {}.allowed_hosts",
        config.api.section()
    );
    Err(Rejection::new(StatusCode::FORBIDDEN, message))
}

/// The request's origin, if the configuration lists it.
pub(crate) fn allowed(config: &HttpConfig, headers: &HeaderMap) -> Option<HeaderValue> {
    let origin = Origin::parse(text(headers, ORIGIN)?).ok()?;
    let is_listed = config
        .allowed_origins
        .iter()
        .any(|listed| Origin::parse(listed).is_ok_and(|listed| listed == origin));
    headers.get(ORIGIN).filter(|_| is_listed).cloned()
}

pub(crate) fn check_site(config: &HttpConfig, headers: &HeaderMap) -> Result<(), Rejection> {
    let refuse = |message: String| Err(Rejection::new(StatusCode::FORBIDDEN, message));
    if headers.contains_key("sec-purpose") {
        return refuse("prefetching is not allowed: a GET may consume messages".into());
    }
    // The scheme is not compared, because a proxy may terminate TLS.
    let is_own = |url: &str| {
        url.split('/')
            .nth(2)
            .zip(text(headers, HOST))
            .is_some_and(|(theirs, ours)| theirs.eq_ignore_ascii_case(ours))
    };
    let is_browser = || {
        headers.contains_key(ACCEPT_LANGUAGE)
            && text(headers, USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/"))
    };
    let is_same_origin = match (text(headers, "sec-fetch-site"), text(headers, ORIGIN)) {
        (Some("same-origin" | "none") | None, Some(origin)) => is_own(origin),
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        // Browsers send neither header with a plaintext GET to an address such as 0.0.0.0. Only the registry's GETs are harmless.
        (None, None) => {
            config.api == Api::SchemaRegistry || !is_browser() || text(headers, REFERER).is_some_and(is_own)
        }
    };
    if is_same_origin || allowed(config, headers).is_some() {
        return Ok(());
    }
    refuse(format!(
        "browser requests must come from an origin in {}.allowed_origins",
        config.api.section()
    ))
}

/// Answers a CORS preflight request that has passed [`check_site`].
pub(crate) fn preflight(head: &request::Parts) -> Option<Response> {
    let method = head
        .headers
        .get(ACCESS_CONTROL_REQUEST_METHOD)
        .filter(|_| head.method == Method::OPTIONS)?;
    let mut headers = HeaderMap::new();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, method.clone());
    headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
    if let Some(names) = head.headers.get(ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    Some((StatusCode::NO_CONTENT, headers).into_response())
}

/// Lets an allowed origin read a response and all its headers.
pub(crate) fn share(headers: &mut HeaderMap, origin: HeaderValue) {
    let names: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
    if let Ok(names) = HeaderValue::try_from(names.join(", ")) {
        headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, names);
    }
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    headers.append(VARY, HeaderValue::from_static("origin"));
}
