//! Web origins (RFC 6454): scheme, host and port.

use thiserror::Error;

/// A normalized origin: scheme and host are in lower case, and the port is explicit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    scheme: String,
    host: String,
    port: String,
}

/// A URL that is not a valid origin.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("parse \"{url}\": {reason}")]
pub struct InvalidOrigin {
    pub url: String,
    pub reason: &'static str,
}

impl Origin {
    /// Parses a URL, ignoring its path and user information.
    ///
    /// # Errors
    /// `url` is not absolute, or its host and port are malformed.
    pub fn parse(url: &str) -> Result<Self, InvalidOrigin> {
        let invalid = |reason| InvalidOrigin {
            url: url.to_owned(),
            reason,
        };
        let (scheme, rest) = url
            .split_once("://")
            .ok_or_else(|| invalid("invalid URI for request"))?;
        let is_scheme_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
        if scheme.is_empty() || !scheme.bytes().all(is_scheme_byte) {
            return Err(invalid("invalid URI for request"));
        }
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let host_port = authority.rsplit('@').next().unwrap_or_default();
        Self::new(scheme, host_port)
    }

    /// Like [`Origin::parse`], for a configured origin, which must be http or https and have a host.
    ///
    /// # Errors
    /// `url` could never match.
    pub fn parse_allowed(url: &str) -> Result<Self, InvalidOrigin> {
        let origin = Self::parse(url)?;
        let invalid = |reason| {
            Err(InvalidOrigin {
                url: url.to_owned(),
                reason,
            })
        };
        if !matches!(origin.scheme.as_str(), "http" | "https") {
            return invalid("allowed origins must be absolute URLs with http or https scheme");
        }
        if origin.host.is_empty() {
            return invalid("host is required");
        }
        Ok(origin)
    }

    /// Builds an origin from a scheme and `host[:port]`. The port defaults to the scheme's.
    ///
    /// # Errors
    /// `host_port` is malformed.
    pub fn new(scheme: &str, host_port: &str) -> Result<Self, InvalidOrigin> {
        let invalid = |reason| {
            Err(InvalidOrigin {
                url: host_port.to_owned(),
                reason,
            })
        };
        let scheme = scheme.to_ascii_lowercase();
        let (host, port) = match host_port.strip_prefix('[').map(|rest| rest.split_once(']')) {
            Some(None) => return invalid("missing ']' in address"),
            Some(Some((host, ""))) => (host, None),
            Some(Some((host, after))) => match after.strip_prefix(':') {
                Some(port) => (host, Some(port)),
                None => return invalid("invalid port in address"),
            },
            None => match host_port.split_once(':') {
                Some((_, port)) if port.contains(':') => return invalid("too many colons in address"),
                Some((host, port)) => (host, Some(port)),
                None => (host_port, None),
            },
        };
        let port = port.unwrap_or(if scheme == "https" { "443" } else { "80" });
        Ok(Self {
            host: host.to_ascii_lowercase(),
            port: port.to_owned(),
            scheme,
        })
    }
}
