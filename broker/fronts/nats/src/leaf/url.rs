//! The URL of a hub.

use std::fmt;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

use super::config::{DEFAULT_PORT, Secret};

/// `SCHEME://[USER:PASSWORD@ | TOKEN@]HOST[:PORT][/PATH]`. `Display` leaves out the credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteUrl {
    pub is_websocket: bool,
    pub is_tls: bool,
    /// The user name, or a token if there is no password.
    pub user: Option<Secret>,
    pub password: Option<Secret>,
    /// The host name or IP address, without the brackets of an IPv6 address.
    pub host: String,
    pub port: u16,
    /// What precedes `/leafnode` in a WebSocket request, for a reverse proxy.
    pub path: String,
}

/// Why a hub's URL is invalid. The message does not quote the URL, which may hold a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("the scheme must be nats-leaf, nats, tls, ws or wss")]
    Scheme,
    #[error("the host is missing or invalid")]
    Host,
    #[error("the port must be a number from 1 to 65535")]
    Port,
    #[error("the path must consist of printable ASCII characters")]
    Path,
}

impl RemoteUrl {
    /// Returns the URL's `host:port`.
    pub fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// This URL with the `host:port` that a hub advertised.
    pub(super) fn at(&self, authority: &str) -> Option<Self> {
        let (host, port) = split_authority(authority, self.port).ok()?;
        Some(Self {
            host,
            port,
            ..self.clone()
        })
    }
}

impl FromStr for RemoteUrl {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Self, UrlError> {
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").unwrap_or(("nats", text));
        let (is_websocket, is_tls, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "nats-leaf" | "nats" | "leaf" | "leafnode" | "nats-route" => (false, false, DEFAULT_PORT),
            "tls" => (false, true, DEFAULT_PORT),
            "ws" => (true, false, 80),
            "wss" => (true, true, 443),
            _ => return Err(UrlError::Scheme),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (host, port) = split_authority(authority, default_port)?;
        if !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(UrlError::Path);
        }
        let decode = |text: &str| Secret(percent_decode_str(text).decode_utf8_lossy().into_owned());
        let (user, password) = match login.split_once(':') {
            Some((user, password)) => (user, Some(decode(password))),
            None => (login, None),
        };
        Ok(Self {
            is_websocket,
            is_tls,
            user: (!login.is_empty()).then(|| decode(user)),
            password,
            host,
            port,
            path: path.trim_end_matches('/').to_owned(),
        })
    }
}

impl fmt::Display for RemoteUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match (self.is_websocket, self.is_tls) {
            (false, false) => "nats-leaf",
            (false, true) => "tls",
            (true, false) => "ws",
            (true, true) => "wss",
        };
        write!(f, "{scheme}://{}{}", self.authority(), self.path)
    }
}

pub(super) fn split_authority(authority: &str, default_port: u16) -> Result<(String, u16), UrlError> {
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().map_err(|_| UrlError::Port)?),
        _ => (authority, default_port),
    };
    let host = host.trim_matches(['[', ']']);
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:%".contains(&byte);
    if host.is_empty() || host.len() > 253 || !host.bytes().all(is_valid) {
        Err(UrlError::Host)
    } else if port == 0 {
        Err(UrlError::Port)
    } else {
        Ok((host.to_owned(), port))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_shown_without_its_credentials() {
        for (text, shown) in [
            ("hub", "nats-leaf://hub:7422"),
            ("nats://u:hunter2@hub:1", "nats-leaf://hub:1"),
            ("tls://hunter2@[fd00::1]", "tls://[fd00::1]:7422"),
            ("wss://u:hunter2/@@hub/edge/", "wss://hub:443/edge"),
        ] {
            let url: RemoteUrl = text.parse().unwrap();
            assert_eq!(url.to_string(), shown);
            assert!(!format!("{url:?}").contains("hunter2"));
        }
    }

    #[test]
    fn credentials_are_percent_decoded() {
        let url: RemoteUrl = "nats://a%40b:c%3Ad@hub".parse().unwrap();
        assert_eq!(url.user.unwrap().0, "a@b");
        assert_eq!(url.password.unwrap().0, "c:d");
    }

    #[test]
    fn invalid_urls_are_refused() {
        for (text, error) in [
            ("http://hub", UrlError::Scheme),
            ("nats://:7422", UrlError::Host),
            ("nats://a b", UrlError::Host),
            ("nats://hub:0", UrlError::Port),
            ("nats://user:password", UrlError::Port),
            ("ws://hub/a\r\nb", UrlError::Path),
        ] {
            assert_eq!(text.parse::<RemoteUrl>(), Err(error), "{text}");
        }
    }
}
