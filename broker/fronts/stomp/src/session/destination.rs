//! Parses the destinations of SEND and SUBSCRIBE, and maps topics to subjects.

use std::fmt;

use front_common::address;
use mainstem_queues::QueueDeclaration;

use crate::error::Refusal;

/// Prefix of a `reply-to` header that requests a per-connection reply inbox.
pub(crate) const TEMP_QUEUE_PREFIX: &str = "/temp-queue/";
pub(crate) const TOPIC_PREFIX: &str = "/topic/";
const REPLY_QUEUE_PREFIX: &str = "/reply-queue/";
/// Maximum length of a queue name, the same as for AMQP.
pub(crate) const MAX_QUEUE_NAME_BYTES: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// A live subject. In a SUBSCRIBE, the name may contain wildcards.
    Topic(Box<str>),
    Queue(QueueDeclaration),
    Exchange(Route),
    /// A live subject that was received as a reply address.
    Reply(Box<str>),
}

/// An exchange, with a routing key or a binding key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) exchange: Box<str>,
    pub(crate) key: Box<str>,
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if &*self.exchange == mainstem_queues::topics::EXCHANGE {
            return write!(f, "{TOPIC_PREFIX}{}", self.key);
        }
        write!(f, "/exchange/{}", self.exchange.replace('/', "%2F"))?;
        if self.key.is_empty() {
            Ok(())
        } else {
            write!(f, "/{}", self.key.replace('/', "%2F"))
        }
    }
}

impl Destination {
    pub(crate) fn parse(text: &str) -> Result<Self, Refusal> {
        let unknown = || Refusal::UnknownDestination(text.into());
        let bad = |reason| Err(Refusal::Destination(text.into(), reason));
        let (kind, name) = [
            "/topic/",
            "/queue/",
            "/amq/queue/",
            "/exchange/",
            REPLY_QUEUE_PREFIX,
            TEMP_QUEUE_PREFIX,
        ]
        .iter()
        .find_map(|kind| Some((*kind, text.strip_prefix(kind)?)))
        .ok_or_else(unknown)?;
        if name.is_empty() {
            return bad("has no name");
        }
        match kind {
            "/queue/" | "/amq/queue/" => {
                // RabbitMQ's escape for a slash in a queue name.
                let name = name.replace("%2F", "/");
                if name.len() > MAX_QUEUE_NAME_BYTES {
                    return bad("has a name longer than 200 bytes");
                }
                Ok(Self::Queue(QueueDeclaration {
                    create_if_missing: kind == "/queue/" && !name.starts_with("amq."),
                    name: name.into(),
                    ..QueueDeclaration::default()
                }))
            }
            "/exchange/" => match name.split_once('/').unwrap_or((name, "")) {
                ("", _) => bad("has no name"),
                ("amq.topic", "") => bad("has no routing key"),
                ("amq.topic", key) => Ok(Self::Topic(key.into())),
                (_, key) if key.len() > wire_amqp::MAX_SHORT_STRING_BYTES => {
                    bad("has a routing key longer than 255 bytes")
                }
                (exchange, key) => Ok(Self::Exchange(Route {
                    exchange: exchange.replace("%2F", "/").into(),
                    key: key.replace("%2F", "/").into(),
                })),
            },
            REPLY_QUEUE_PREFIX => Ok(Self::Reply(name.into())),
            TEMP_QUEUE_PREFIX => bad("is only valid in reply-to"),
            _ => Ok(Self::Topic(name.into())),
        }
    }
}

/// Converts a SEND topic to a subject. Wildcard characters are escaped.
pub(crate) fn subject_of(name: &str) -> Vec<u8> {
    let mut subject = Vec::with_capacity(name.len());
    address::dotted_to_subject(name.as_bytes(), &mut subject);
    subject
}

/// Converts a live subject to a `/topic/` destination.
pub(crate) fn from_subject(subject: &[u8]) -> String {
    let mut name = TOPIC_PREFIX.as_bytes().to_vec();
    address::subject_to_dotted(subject, &mut name);
    match String::from_utf8(name) {
        Ok(name) => name,
        Err(error) => String::from_utf8_lossy(error.as_bytes()).into_owned(),
    }
}

/// Converts a SUBSCRIBE topic to subject filters. `*` matches one level; a trailing `#` matches zero or more, and a trailing `>`
/// one or more.
pub(crate) fn filters_of(name: &str) -> Result<Vec<Vec<u8>>, Refusal> {
    let levels: Vec<&str> = name.split('.').collect();
    let last = levels.len() - 1;
    let mut filter = Vec::new();
    for (at, level) in levels.iter().enumerate() {
        let before = filter.clone();
        if at > 0 {
            filter.push(b'.');
        }
        match *level {
            "*" => filter.push(b'*'),
            ">" | "#" if at == last => {
                filter.push(b'>');
                let has_parent = *level == "#" && at > 0;
                return Ok(has_parent.then_some(before).into_iter().chain([filter]).collect());
            }
            ">" | "#" => {
                let reason = "may have # or > only as its last segment";
                return Err(Refusal::Destination(name.into(), reason));
            }
            level => address::dotted_to_subject(level.as_bytes(), &mut filter),
        }
    }
    Ok(vec![filter])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations() {
        let topic = |name: &str| Ok(Destination::Topic(name.into()));
        let queue = |name: &str, creates| {
            Ok(Destination::Queue(QueueDeclaration {
                name: name.into(),
                create_if_missing: creates,
                ..QueueDeclaration::default()
            }))
        };
        assert_eq!(Destination::parse("/topic/a.b"), topic("a.b"));
        assert_eq!(Destination::parse("/exchange/amq.topic/a.b"), topic("a.b"));
        assert_eq!(Destination::parse("/queue/a/b"), queue("a/b", true));
        assert_eq!(Destination::parse("/amq/queue/a%2Fb"), queue("a/b", false));
        for text in [
            "",
            "a",
            "/topic",
            "/topic/",
            "/queue/",
            "/exchange//y",
            "/exchange/amq.topic",
            "/temp-queue/a",
        ] {
            assert!(Destination::parse(text).is_err(), "{text:?}");
        }
        assert!(Destination::parse(&format!("/queue/{}", "q".repeat(201))).is_err());
    }

    #[test]
    fn exchange_routes_round_trip() {
        for (text, exchange, key) in [
            ("/exchange/x", "x", ""),
            ("/exchange/x%2Fy/a.b%2Fc", "x/y", "a.b/c"),
        ] {
            let exchange = exchange.into();
            let key = key.into();
            let route = Route { exchange, key };
            assert_eq!(route.to_string(), text);
            assert_eq!(Destination::parse(text), Ok(Destination::Exchange(route)));
        }
        assert!(Destination::parse(&format!("/exchange/x/{}", "k".repeat(256))).is_err());
    }

    #[test]
    fn wildcards() {
        let filters = |name: &str| {
            let filters = filters_of(name).ok()?;
            Some(
                filters
                    .iter()
                    .map(|filter| String::from_utf8_lossy(filter).into_owned())
                    .collect::<Vec<_>>()
                    .join(" "),
            )
        };
        for (name, expected) in [
            ("a.b", Some("a.b")),
            ("a.*.c", Some("a.*.c")),
            ("a.#", Some("a a.>")),
            ("a.>", Some("a.>")),
            ("#", Some(">")),
            ("a b.*x", Some("a%20b.*x")),
            ("#.b", None),
        ] {
            assert_eq!(filters(name).as_deref(), expected, "{name}");
        }
        assert_eq!(subject_of("a.*.#"), b"a.%2A.#");
    }

    #[test]
    fn subjects_as_destinations() {
        assert_eq!(from_subject(b"a%20b.c"), "/topic/a b.c");
        assert_eq!(
            Destination::parse(&mainstem_message::reply::to_destination(b"_INBOX.x")),
            Ok(Destination::Reply("_INBOX.x".into()))
        );
    }
}
