//! Credentials in URLs: used to authenticate, and never printed.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// A server URL, split into its printable part and its credentials.
pub struct ServerUrl {
    pub address: String,
    pub user: Option<String>,
    /// The password, or an authentication token if there is no user.
    pub password: Option<String>,
}

impl ServerUrl {
    /// Parses `[scheme://][user:password@|token@]host[:port]`.
    pub fn parse(url: &str) -> Self {
        let (scheme, credentials, host) = split(url);
        let (user, password) = match credentials.split_once(':') {
            Some((user, password)) => (user, password),
            None => ("", credentials),
        };
        let decode = |text: &str| (!text.is_empty()).then(|| percent_decode(text));
        Self {
            address: format!("{scheme}{host}"),
            user: decode(user),
            password: decode(password),
        }
    }
}

/// Masks the credentials in a value that may be a URL or a list of URLs, even a malformed one.
pub fn redact(value: &str) -> String {
    match split(value) {
        (scheme, credentials, host) if !credentials.is_empty() && value.contains(':') => {
            format!("{scheme}***@{host}")
        }
        _ => value.to_owned(),
    }
}

/// Decodes `%40` and the like. A `%` without two hexadecimal digits is kept.
fn percent_decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Percent-decodes a stored name or reference. A `+` in place of the first hex digit counts as `0` (`%+A` is `%0A`), for
/// compatibility with data stored by earlier releases.
pub fn percent_decode_stored(text: &str) -> String {
    let mut bytes = Cow::from(text.as_bytes());
    for (at, _) in text.match_indices('%') {
        if matches!(bytes[at..], [_, b'+', digit, ..] if digit.is_ascii_hexdigit()) {
            bytes.to_mut()[at + 1] = b'0';
        }
    }
    percent_encoding::percent_decode(&bytes)
        .decode_utf8_lossy()
        .into_owned()
}

/// Splits a URL into the scheme with its `://`, the credentials, and the rest. Splits at the last `@`, so a password may contain
/// one.
fn split(url: &str) -> (&str, &str, &str) {
    let end = url.find("://").filter(|&end| !url[..end].contains([':', '@']));
    let (scheme, rest) = url.split_at(end.map_or(0, |end| end + 3));
    let (credentials, host) = rest.rsplit_once('@').unwrap_or(("", rest));
    (scheme, credentials, host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_separated_from_the_address() {
        for (text, expected) in [
            ("nats://h:1", ("nats://h:1", None, None)),
            (
                "tls://ann:tulip@[::1]:1",
                ("tls://[::1]:1", Some("ann"), Some("tulip")),
            ),
            ("tulip@h", ("h", None, Some("tulip"))),
            ("ann:@h", ("h", Some("ann"), None)),
            ("a%40b:%C3%BC%2c%@h", ("h", Some("a@b"), Some("ü,%"))),
            ("ann:p@://#%+1@h", ("h", Some("ann"), Some("p@://#%+1"))),
        ] {
            let url = ServerUrl::parse(text);
            assert_eq!(
                (url.address.as_str(), url.user.as_deref(), url.password.as_deref()),
                expected
            );
        }
    }

    #[test]
    fn malformed_escapes_in_stored_names_keep_their_meaning() {
        for (text, expected) in [
            ("%2e%C3%BC%252e", ".ü%2e"),
            ("%+a%%+1", "\n%\u{1}"),
            ("%+z%-1%ü%4%+", "%+z%-1%ü%4%+"),
            ("%ff", "\u{fffd}"),
        ] {
            assert_eq!(percent_decode_stored(text), expected);
        }
    }

    #[test]
    fn credentials_are_masked() {
        for (text, expected) in [
            ("nats://h:1", "nats://h:1"),
            ("ann@example.com", "ann@example.com"),
            ("nats://tulip@h", "nats://***@h"),
            ("ann:tu l@ip@h:x", "***@h:x"),
            ("nats://a:b@g,nats://c:d@h", "nats://***@h"),
        ] {
            assert_eq!(redact(text), expected);
        }
    }
}
