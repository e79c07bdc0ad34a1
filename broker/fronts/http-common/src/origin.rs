//! Blocks requests from cross-origin web pages: CORS, fetch metadata, and a `Host` check against DNS rebinding.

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

/// Host name patterns that public DNS cannot serve, and that therefore cannot be used for DNS rebinding.
const PRIVATE_HOSTS: [&str; 4] = ["*.localhost", "*.internal", "*.svc", "*.cluster.local"];

fn header_text(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// The `Host` header in lower case, without a port or brackets.
fn host(headers: &HeaderMap) -> String {
    let authority = header_text(headers, HOST).unwrap_or("localhost");
    let host = match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => authority.split(':').next(),
    };
    host.unwrap_or_default()
        .trim_end_matches('.')
        .to_ascii_lowercase()
}

/// Without users, an administration API serves only this machine, whatever address it is bound to.
pub(crate) fn check_loopback(
    config: &HttpConfig,
    peer: IpAddr,
    headers: &HeaderMap,
) -> Result<(), Rejection> {
    if !peer.to_canonical().is_loopback() {
        let message = "a broker without users can be administered from loopback only: configure a user with an admin_role";
        return Err(Rejection::new(StatusCode::FORBIDDEN, message));
    }
    let host = host(headers);
    if host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) {
        Ok(())
    } else {
        check_listed(config, &host, ["localhost", "*.localhost"])
    }
}

/// Guards against DNS rebinding, where a page points its own DNS name at the broker to become same-origin. TLS or a required
/// login also prevents that attack.
pub(crate) fn check_host(config: &HttpConfig, headers: &HeaderMap) -> Result<(), Rejection> {
    let host = host(headers);
    if !host.contains('.') || host.parse::<IpAddr>().is_ok() {
        Ok(())
    } else {
        check_listed(
            config,
            &host,
            config.host.as_deref().into_iter().chain(PRIVATE_HOSTS),
        )
    }
}

fn check_listed<'a>(
    config: &'a HttpConfig,
    host: &str,
    implied: impl IntoIterator<Item = &'a str>,
) -> Result<(), Rejection> {
    let matches = |pattern: &str| match pattern.strip_prefix('*') {
        Some(suffix) => host.ends_with(&suffix.to_ascii_lowercase()),
        None => host.eq_ignore_ascii_case(pattern),
    };
    if config
        .allowed_hosts
        .iter()
        .map(String::as_str)
        .chain(implied)
        .any(matches)
    {
        return Ok(());
    }
    let message = format!(
        "host {host:?} is not allowed: add it to {}.allowed_hosts",
        config.api.section()
    );
    Err(Rejection::new(StatusCode::FORBIDDEN, message))
}

/// The request's origin, if the configuration lists it.
pub(crate) fn allowed_origin(config: &HttpConfig, headers: &HeaderMap) -> Option<HeaderValue> {
    let origin = Origin::parse(header_text(headers, ORIGIN)?).ok()?;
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
    let is_host = |url: &str, header: &str| {
        let ours = header_text(headers, header).and_then(|hosts| hosts.split(',').next());
        url.split('/')
            .nth(2)
            .zip(ours)
            .is_some_and(|(theirs, ours)| theirs.eq_ignore_ascii_case(ours))
    };
    // A proxy in front of the console may rewrite `Host`, so also trust `X-Forwarded-Host` and `Sec-Fetch-Site`. A cross-origin
    // page cannot set either.
    let is_console = config.api == Api::Console;
    let is_own = |url: &str| is_host(url, "host") || (is_console && is_host(url, "x-forwarded-host"));
    let is_browser = || {
        headers.contains_key(ACCEPT_LANGUAGE)
            && header_text(headers, USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/"))
    };
    let is_same_origin = match (
        header_text(headers, "sec-fetch-site"),
        header_text(headers, ORIGIN),
    ) {
        (Some("same-origin"), _) if is_console => true,
        (Some("same-origin" | "none") | None, Some(origin)) => is_own(origin),
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        // Browsers send neither header with a plaintext GET to an address such as 0.0.0.0. In the gateway and the REST proxy, a
        // GET can consume messages.
        (None, None) => {
            !matches!(config.api, Api::Gateway | Api::RestProxy)
                || !is_browser()
                || header_text(headers, REFERER).is_some_and(is_own)
        }
    };
    if is_same_origin || allowed_origin(config, headers).is_some() {
        return Ok(());
    }
    refuse(format!(
        "browser requests must come from an origin in {}.allowed_origins",
        config.api.section()
    ))
}

/// Answers a CORS preflight request that has passed [`check_site`].
pub(crate) fn preflight_response(head: &request::Parts) -> Option<Response> {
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

/// Adds the CORS headers that let an allowed origin read the response and all its headers.
pub(crate) fn add_cors_headers(headers: &mut HeaderMap, origin: HeaderValue) {
    let names: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
    if let Ok(names) = HeaderValue::try_from(names.join(", ")) {
        headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, names);
    }
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    headers.append(VARY, HeaderValue::from_static("origin"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_host_header_does_not_admit_a_remote_peer() {
        let config = HttpConfig {
            host: Some("0.0.0.0".into()),
            allowed_hosts: vec!["*".into()],
            ..HttpConfig::new(Api::Console)
        };
        let headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static("localhost:9080"))]);
        assert!(check_loopback(&config, [127, 0, 0, 1].into(), &headers).is_ok());
        assert!(check_loopback(&config, [192, 0, 2, 1].into(), &headers).is_err());
    }
}
