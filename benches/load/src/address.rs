//! Broker URLs: host, port and credentials.

use std::ffi::OsStr;
use std::str::FromStr;

use anyhow::{Result, bail};
use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use percent_encoding::percent_decode_str;

/// A broker's address, parsed from `nats://[user:password@|token@]host[:port]`, or the same with `mqtt://`, `amqp://` or
/// `kafka://`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// An IPv6 address is stored without brackets.
    pub host: String,
    pub port: u16,
    pub login: Login,
}

/// Credentials from the URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Login {
    None,
    Token(String),
    User { name: String, password: String },
}

/// Parses `--url`. Unlike clap's own parsers it does not echo an invalid value, which may contain a password.
#[derive(Clone)]
pub(crate) struct UrlParser(pub fn(&str) -> Result<Address>);

impl TypedValueParser for UrlParser {
    type Value = Address;

    fn parse_ref(
        &self,
        _: &clap::Command,
        _: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<Address, clap::Error> {
        (self.0)(value.to_string_lossy().trim()).map_err(|error| {
            let text = format!("invalid URL in --url or its environment variable: {error}\n");
            clap::Error::raw(ErrorKind::ValueValidation, text)
        })
    }
}

impl FromStr for Address {
    type Err = anyhow::Error;

    /// Parses a NATS URL.
    fn from_str(url: &str) -> Result<Self> {
        Self::parse(url, "nats", 4222)
    }
}

impl Address {
    /// Parses an MQTT URL. A login without a colon is a user name without a password.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn parse_mqtt(url: &str) -> Result<Self> {
        Self::parse(url, "mqtt", 1883)
    }

    /// Parses an AMQP URL. The virtual host is always `/`.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn parse_amqp(url: &str) -> Result<Self> {
        Self::parse(url, "amqp", 5672)
    }

    /// Parses a Kafka URL.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn parse_kafka(url: &str) -> Result<Self> {
        Self::parse(url, "kafka", 9092)
    }

    fn parse(url: &str, protocol: &str, default_port: u16) -> Result<Self> {
        let rest = match url.split_once("://") {
            None => url,
            Some((scheme, rest)) if scheme == protocol => rest,
            Some(_) => bail!("the scheme must be {protocol}://"),
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (login, host_and_port) = match rest.rsplit_once('@') {
            None => (Login::None, rest),
            Some((login, host_and_port)) => (parse_login(login)?, host_and_port),
        };
        let (host, port) = split_port(host_and_port);
        let Ok(port) = port.map_or(Ok(default_port), str::parse) else {
            bail!("the port must be a number up to 65535");
        };
        if host.is_empty() {
            bail!("the host is missing");
        }
        Ok(Self {
            host: host.to_owned(),
            port,
            login,
        })
    }
}

fn split_port(host_and_port: &str) -> (&str, Option<&str>) {
    if let Some((host, rest)) = host_and_port
        .strip_prefix('[')
        .and_then(|host_and_port| host_and_port.split_once(']'))
    {
        return (host, rest.strip_prefix(':'));
    }
    host_and_port
        .rsplit_once(':')
        .map_or((host_and_port, None), |(host, port)| (host, Some(port)))
}

fn parse_login(login: &str) -> Result<Login> {
    let decode = |text: &str| -> Result<String> { Ok(percent_decode_str(text).decode_utf8()?.into_owned()) };
    Ok(match login.split_once(':') {
        None => Login::Token(decode(login)?),
        Some((name, password)) => Login::User {
            name: decode(name)?,
            password: decode(password)?,
        },
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn check(url: &str, host: &str, port: u16, login: Login) {
        let host = host.to_owned();
        assert_eq!(
            url.parse::<Address>().unwrap(),
            Address { host, port, login },
            "{url}"
        );
    }

    #[test]
    fn urls_are_read() {
        check("nats://127.0.0.1:4333", "127.0.0.1", 4333, Login::None);
        check("broker", "broker", 4222, Login::None);
        check("nats://broker/", "broker", 4222, Login::None);
        check("nats://[::1]:4333", "::1", 4333, Login::None);
        check("nats://s3cret@h:1", "h", 1, Login::Token("s3cret".into()));
        let login = Login::User {
            name: "a@b".into(),
            password: "p:w/".into(),
        };
        check("nats://a%40b:p%3Aw%2F@h:1", "h", 1, login);
    }

    #[test]
    fn mqtt_urls_have_their_own_scheme_and_default_port() {
        let address = Address::parse_mqtt("mqtt://u:p@h").unwrap();
        assert_eq!((address.host.as_str(), address.port), ("h", 1883));
        let error = Address::parse_mqtt("nats://h").unwrap_err().to_string();
        assert_eq!(error, "the scheme must be mqtt://");
    }

    #[test]
    fn wrong_urls_are_refused() {
        for url in [
            "",
            "nats://",
            "tls://h",
            "ws://h:1",
            "h:65536",
            "h:",
            "nats://u:p@",
        ] {
            assert!(url.parse::<Address>().is_err(), "{url}");
        }
    }
}
