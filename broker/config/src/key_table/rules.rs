//! Validation rules for string values.

use crate::kind::Rule;
use crate::nkey::{self, Role};

pub const HOST: Rule = Rule {
    allowed: "a host name or address, such as 0.0.0.0 or ::",
    accepts: |text| {
        !text.is_empty()
            && text
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-._:%[]".contains(c))
    },
};

pub const HOST_AND_PORT: Rule = Rule {
    allowed: "HOST or HOST:PORT",
    accepts: |text| {
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
            _ => (text, None),
        };
        (HOST.accepts)(host) && port.is_none_or(|port| port.parse::<u16>().is_ok_and(|port| port != 0))
    },
};

pub const ADDRESS: Rule = Rule {
    allowed: "HOST:PORT",
    accepts: |text| {
        text.rsplit_once(':')
            .is_some_and(|(host, port)| (HOST.accepts)(host) && port.parse::<u16>().is_ok())
    },
};

pub const FILE: Rule = Rule {
    allowed: "a file path",
    accepts: is_path,
};
pub const DIRECTORY: Rule = Rule {
    allowed: "a directory path",
    accepts: is_path,
};

pub const PATH_PREFIX: Rule = Rule {
    allowed: "a path such as /nats, without a trailing slash",
    accepts: |text| {
        text.len() > 1
            && text.starts_with('/')
            && !text.ends_with('/')
            && text
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "/-._~".contains(c))
    },
};

pub const WORD: Rule = Rule {
    allowed: "a name without whitespace",
    accepts: is_word,
};

pub const TEXT: Rule = Rule {
    allowed: "a text without control characters",
    accepts: is_text,
};

pub const NAME_OR_PREFIX: Rule = Rule {
    allowed: "a name, or a prefix followed by *",
    accepts: |text| is_text(text) && !text.strip_suffix('*').unwrap_or(text).contains('*'),
};

pub const URL: Rule = Rule {
    allowed: "an https or http URL, without credentials or a fragment",
    accepts: |text| host_of_url(text).is_some(),
};

pub const DOMAIN: Rule = Rule {
    allowed: "a name without whitespace, dots or wildcards",
    accepts: |text| is_word(text) && !text.contains(['.', '*', '>']),
};

pub const NKEY: Rule = Rule {
    allowed: "the public nkey of a user (U and 55 more characters)",
    accepts: |text| nkey::is_public(text, Role::User),
};

pub const ORIGIN: Rule = Rule {
    allowed: "an origin such as https://example.com",
    accepts: |text| {
        let host = text
            .strip_prefix("https://")
            .or_else(|| text.strip_prefix("http://"));
        host.is_some_and(|host| (HOST.accepts)(host))
    },
};

pub const FINGERPRINT: Rule = Rule {
    allowed: "a SHA-256 of 64 hexadecimal digits",
    accepts: |text| text.len() == 64 && text.bytes().all(|b| b.is_ascii_hexdigit()),
};

pub const SUBJECT: Rule = Rule {
    allowed: "a subject such as orders.*.new or orders.>",
    accepts: |text| is_subject(text),
};

pub const SUBJECT_AND_QUEUE: Rule = Rule {
    allowed: "a subject such as orders.>, optionally followed by a space and a queue group",
    accepts: |text| match text.split_once(' ') {
        Some((subject, queue)) => is_subject(subject) && is_subject(queue),
        None => is_subject(text),
    },
};

pub const RABBITMQ_TAG: Rule = Rule {
    allowed: "one of management, policymaker, monitoring",
    accepts: |text| mainstem_core::auth::Right::TAGS.contains(&text),
};

pub const CONNECTION_TYPE: Rule = Rule {
    allowed: "one of STANDARD, WEBSOCKET, LEAFNODE, LEAFNODE_WS, MQTT, MQTT_WS, STOMP, STOMP_WS, AMQP, KAFKA, HTTP, REST, REGISTRY, CONSOLE, MANAGEMENT, IN_PROCESS",
    accepts: |text| mainstem_core::config::CONNECTION_TYPES.contains(&text),
};

/// Returns the host of a valid [`URL`].
pub fn host_of_url(url: &str) -> Option<&str> {
    let rest = url
        .strip_prefix("https://")
        .or_else(|| url.strip_prefix("http://"))?;
    let authority = rest.split(['/', '?']).next()?;
    let is_valid =
        (HOST_AND_PORT.accepts)(authority) && url.chars().all(|c| c.is_ascii_graphic() && c != '#');
    let with_port = authority.rsplit_once(':').filter(|_| !authority.ends_with(']'));
    is_valid.then_some(with_port.map_or(authority, |(host, _)| host))
}

fn is_text(text: &str) -> bool {
    !text.is_empty() && !text.contains(char::is_control)
}

fn is_path(text: &str) -> bool {
    !text.is_empty() && !text.contains('\0')
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

/// Whether `text` consists of dot-separated tokens without whitespace, with `>` only as the last token.
fn is_subject(text: &str) -> bool {
    let mut tokens = text.split('.').peekable();
    while let Some(token) = tokens.next() {
        let is_last = tokens.peek().is_none();
        if !is_word(token) || (token == ">" && !is_last) {
            return false;
        }
    }
    true
}
