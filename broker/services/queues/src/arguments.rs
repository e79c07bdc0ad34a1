//! RabbitMQ-compatible queue arguments, from AMQP's `queue.declare` or from STOMP headers.

use std::collections::BTreeMap;
use std::fmt;

use mainstem_streams::config::Metadata;
use serde_json::Value as Json;

use crate::delayed_retry::{RETRY_ARGUMENTS, RETRY_MAX, RETRY_MIN, RETRY_TYPE};
use crate::priorities::MAX_PRIORITY;
use crate::stream_queues::interval_ns;

/// An argument's value. All integer types map to `i64`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Value {
    Text(Box<str>),
    Integer(i64),
    Boolean(bool),
}

impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => out.write_str(text),
            Self::Integer(integer) => integer.fmt(out),
            Self::Boolean(boolean) => boolean.fmt(out),
        }
    }
}

impl From<&Json> for Value {
    fn from(value: &Json) -> Self {
        match value {
            Json::Bool(boolean) => Self::Boolean(*boolean),
            Json::String(text) => Self::Text(text.as_str().into()),
            other => match other.as_i64() {
                Some(integer) => Self::Integer(integer),
                None => Self::Text(other.to_string().into()),
            },
        }
    }
}

impl From<&Value> for Json {
    fn from(value: &Value) -> Self {
        match value {
            Value::Text(text) => Self::from(&**text),
            Value::Integer(integer) => Self::from(*integer),
            Value::Boolean(boolean) => Self::from(*boolean),
        }
    }
}

/// An invalid queue argument.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArgumentError {
    #[error("unknown arg '{0}'")]
    Unknown(Box<str>),
    #[error("invalid arg '{name}': '{received}' is not {wanted}")]
    Invalid {
        name: &'static str,
        received: Value,
        wanted: &'static str,
    },
    #[error("invalid arg '{name}': requires '{needed}'")]
    MissingPrerequisite {
        name: &'static str,
        needed: &'static str,
    },
    #[error("invalid arg '{0}' for a queue of type stream")]
    InvalidForStream(&'static str),
}

impl ArgumentError {
    /// The name of the invalid argument.
    pub fn argument(&self) -> &str {
        match self {
            Self::Unknown(name) => name,
            Self::Invalid { name, .. }
            | Self::MissingPrerequisite { name, .. }
            | Self::InvalidForStream(name) => name,
        }
    }
}

/// A queue exists with different arguments.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("inequivalent arg '{name}' for queue '{queue}': received {} but current is {}", describe_value(.received), describe_value(.current))]
pub struct Inequivalent {
    pub queue: Box<str>,
    pub name: &'static str,
    pub received: Option<Value>,
    pub current: Option<Value>,
}

fn describe_value(value: &Option<Value>) -> String {
    match value {
        Some(value) => format!("the value '{value}'"),
        None => "none".to_owned(),
    }
}

/// The type and allowed values of an argument.
#[derive(Clone, Copy, Debug)]
enum ArgumentType {
    Text,
    OneOf(&'static [&'static str], &'static str),
    Integer(i64, i64, &'static str),
    Boolean,
    Interval,
}

const NON_NEGATIVE: ArgumentType = ArgumentType::Integer(0, i64::MAX, "a number of at least 0");
const POSITIVE: ArgumentType = ArgumentType::Integer(1, i64::MAX, "a number of at least 1");

/// All known arguments, sorted by name. Those that select RabbitMQ's storage options are accepted but have no effect.
const KNOWN_ARGUMENTS: [(&str, ArgumentType); 28] = [
    (CONSUMER_TIMEOUT, POSITIVE),
    (DEAD_LETTER_EXCHANGE, ArgumentType::Text),
    (DEAD_LETTER_ROUTING_KEY, ArgumentType::Text),
    (
        "x-dead-letter-strategy",
        ArgumentType::OneOf(
            &["at-most-once", "at-least-once"],
            "at-most-once or at-least-once",
        ),
    ),
    (RETRY_MAX, POSITIVE),
    (RETRY_MIN, POSITIVE),
    (
        RETRY_TYPE,
        ArgumentType::OneOf(
            &["disabled", "all", "failed", "returned"],
            "disabled, all, failed or returned",
        ),
    ),
    (
        DELIVERY_LIMIT,
        ArgumentType::Integer(-1, u32::MAX as i64, "a number of at least 0, or -1 for none"),
    ),
    (
        "x-expires",
        ArgumentType::Integer(1, i64::MAX, "a number of milliseconds, at least 1"),
    ),
    ("x-initial-cluster-size", POSITIVE),
    (MAX_AGE, ArgumentType::Interval),
    ("x-max-in-memory-bytes", NON_NEGATIVE),
    ("x-max-in-memory-length", NON_NEGATIVE),
    ("x-max-length", NON_NEGATIVE),
    ("x-max-length-bytes", NON_NEGATIVE),
    (
        MAX_PRIORITY,
        ArgumentType::Integer(0, 255, "a number from 0 to 255"),
    ),
    (
        "x-message-ttl",
        ArgumentType::Integer(0, i64::MAX, "a number of milliseconds, at least 0"),
    ),
    (
        "x-overflow",
        ArgumentType::OneOf(
            &["drop-head", "reject-publish", REJECT_PUBLISH_DLX],
            "drop-head, reject-publish or reject-publish-dlx",
        ),
    ),
    (
        "x-queue-leader-locator",
        ArgumentType::OneOf(&["client-local", "balanced"], "client-local or balanced"),
    ),
    ("x-queue-master-locator", ArgumentType::Text),
    (
        "x-queue-mode",
        ArgumentType::OneOf(&["default", "lazy"], "default or lazy"),
    ),
    (
        QUEUE_TYPE,
        ArgumentType::OneOf(&[CLASSIC, QUORUM, STREAM], "classic, quorum or stream"),
    ),
    ("x-queue-version", ArgumentType::Integer(1, 2, "1 or 2")),
    ("x-quorum-initial-group-size", POSITIVE),
    ("x-quorum-target-group-size", POSITIVE),
    ("x-single-active-consumer", ArgumentType::Boolean),
    (
        "x-stream-filter-size-bytes",
        ArgumentType::Integer(16, 255, "a number from 16 to 255"),
    ),
    ("x-stream-max-segment-size-bytes", NON_NEGATIVE),
];

pub(crate) const DEAD_LETTER_EXCHANGE: &str = "x-dead-letter-exchange";
pub(crate) const DEAD_LETTER_ROUTING_KEY: &str = "x-dead-letter-routing-key";
/// The overflow mode that rejects new messages and dead-letters them.
pub(crate) const REJECT_PUBLISH_DLX: &str = "reject-publish-dlx";
pub(crate) const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";
pub(crate) const DELIVERY_LIMIT: &str = "x-delivery-limit";
pub(crate) const MAX_AGE: &str = "x-max-age";
pub(crate) const QUEUE_TYPE: &str = "x-queue-type";
pub(crate) const QUORUM: &str = "quorum";
pub(crate) const CLASSIC: &str = "classic";
pub(crate) const STREAM: &str = "stream";
/// Arguments that are invalid for stream queues, where consuming removes nothing.
const INVALID_FOR_STREAMS: [&str; 9] = [
    DEAD_LETTER_EXCHANGE,
    DELIVERY_LIMIT,
    "x-expires",
    "x-max-length",
    MAX_PRIORITY,
    "x-message-ttl",
    "x-overflow",
    "x-single-active-consumer",
    "x-dead-letter-strategy",
];

fn find_known_argument(name: &str) -> Option<&'static (&'static str, ArgumentType)> {
    let at = KNOWN_ARGUMENTS
        .binary_search_by_key(&name, |(name, ..)| name)
        .ok()?;
    KNOWN_ARGUMENTS.get(at)
}

impl ArgumentType {
    fn accepts(self, value: &Value) -> bool {
        match (self, value) {
            (Self::Text, Value::Text(_)) | (Self::Boolean, Value::Boolean(_)) => true,
            (Self::OneOf(texts, _), Value::Text(text)) => texts.contains(&&**text),
            (Self::Integer(min, max, _), Value::Integer(integer)) => (min..=max).contains(integer),
            (Self::Interval, Value::Text(text)) => interval_ns(text).is_some(),
            _ => false,
        }
    }

    /// Parses `text` as this type. Unparsable input is returned as `Value::Text`.
    fn parse(self, text: &str) -> Value {
        let text = text.trim();
        let parse = match self {
            Self::Text | Self::OneOf(..) | Self::Interval => None,
            Self::Integer(..) => text.parse().ok().map(Value::Integer),
            Self::Boolean => text.to_ascii_lowercase().parse().ok().map(Value::Boolean),
        };
        parse.unwrap_or_else(|| Value::Text(text.into()))
    }

    fn expectation(self) -> &'static str {
        match self {
            Self::Text => "a string",
            Self::OneOf(_, wanted) | Self::Integer(_, _, wanted) => wanted,
            Self::Boolean => "true or false",
            Self::Interval => "an interval such as 7D, 12h or 30s",
        }
    }
}

/// A queue's arguments. They are stored under the same names in the metadata of its stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Arguments(BTreeMap<&'static str, Value>);

impl Arguments {
    /// Whether the broker recognizes this argument name. Clients may send other arguments too, which have no effect.
    pub fn is_known(name: &str) -> bool {
        find_known_argument(name).is_some()
    }

    /// Validates typed arguments and their combination.
    ///
    /// # Errors
    /// An argument is unknown or invalid.
    pub fn new<N: AsRef<str>>(given: impl IntoIterator<Item = (N, Value)>) -> Result<Self, ArgumentError> {
        let arguments = Self::new_partial(given)?;
        let has = |name| arguments.0.contains_key(name);
        if has(DEAD_LETTER_ROUTING_KEY) && !has(DEAD_LETTER_EXCHANGE) {
            let name = DEAD_LETTER_ROUTING_KEY;
            let needed = DEAD_LETTER_EXCHANGE;
            return Err(ArgumentError::MissingPrerequisite { name, needed });
        }
        let is_stream = arguments.is_stream();
        if has(MAX_AGE) && !is_stream {
            let name = MAX_AGE;
            let needed = "x-queue-type: stream";
            return Err(ArgumentError::MissingPrerequisite { name, needed });
        }
        if let Some(name) = INVALID_FOR_STREAMS
            .into_iter()
            .find(|name| is_stream && has(name))
        {
            return Err(ArgumentError::InvalidForStream(name));
        }
        // The stream would treat 0 as unlimited.
        let zero_limit = ["x-max-length", "x-max-length-bytes"]
            .into_iter()
            .find(|name| arguments.refuses_new() && arguments.get(name) == Some(Value::Integer(0)));
        match zero_limit {
            None => Ok(arguments),
            Some(name) => Err(ArgumentError::Invalid {
                name,
                received: Value::Integer(0),
                wanted: "a number of at least 1 (required when x-overflow rejects publishes)",
            }),
        }
    }

    /// Checks each argument, but not their combination.
    pub(crate) fn new_partial<N: AsRef<str>>(
        given: impl IntoIterator<Item = (N, Value)>,
    ) -> Result<Self, ArgumentError> {
        let mut arguments = Self::default();
        for (name, value) in given {
            let unknown = || ArgumentError::Unknown(name.as_ref().into());
            let &(name, kind) = find_known_argument(name.as_ref()).ok_or_else(unknown)?;
            if !kind.accepts(&value) {
                let received = value;
                let wanted = kind.expectation();
                return Err(ArgumentError::Invalid {
                    name,
                    received,
                    wanted,
                });
            }
            arguments.0.entry(name).or_insert(value);
        }
        if let Some(key) = arguments
            .text(DEAD_LETTER_ROUTING_KEY)
            .filter(|key| key.len() > wire_amqp::MAX_SHORT_STRING_BYTES)
        {
            return Err(ArgumentError::Invalid {
                name: DEAD_LETTER_ROUTING_KEY,
                received: Value::Text(key),
                wanted: "a routing key of at most 255 bytes",
            });
        }
        Ok(arguments)
    }

    /// Extracts arguments from text headers, ignoring other headers. Returns `None` if there are no arguments.
    ///
    /// # Errors
    /// An argument is invalid.
    pub fn from_headers<N: AsRef<str>, V: AsRef<str>>(
        headers: impl IntoIterator<Item = (N, V)>,
    ) -> Result<Option<Self>, ArgumentError> {
        let arguments = headers.into_iter().filter_map(|(name, text)| {
            let (name, kind) = find_known_argument(name.as_ref())?;
            Some((*name, kind.parse(text.as_ref())))
        });
        let arguments = Self::new(arguments)?;
        Ok((!arguments.0.is_empty()).then_some(arguments))
    }

    /// Iterates over the arguments in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &Value)> {
        self.0.iter().map(|(name, value)| (*name, value))
    }

    /// Merges a policy's arguments. For numeric limits the smaller value wins; otherwise the queue's own argument does,
    /// except for the type of delayed retry.
    pub(crate) fn merge_policy(mut self, policy: Self) -> Self {
        for (name, policy_value) in policy.0 {
            let own = self.0.entry(name).or_insert_with(|| policy_value.clone());
            if name == RETRY_TYPE {
                *own = policy_value;
            } else if let (Value::Integer(own), Value::Integer(policy_value)) = (own, policy_value) {
                // A negative limit means unlimited.
                *own = std::cmp::min_by_key(*own, policy_value, |limit| *limit as u64);
            }
        }
        self
    }

    /// Whether RabbitMQ applies a policy with this key to a queue of this type.
    pub(crate) fn supports_policy_key(&self, key: &str) -> bool {
        let kind = self.text(QUEUE_TYPE).unwrap_or_default();
        match key {
            "max-age" | "stream-max-segment-size-bytes" | "initial-cluster-size" => &*kind == STREAM,
            "delivery-limit"
            | "dead-letter-strategy"
            | "max-in-memory-length"
            | "max-in-memory-bytes"
            | "target-group-size" => &*kind == QUORUM,
            "queue-mode" | "queue-master-locator" => &*kind == CLASSIC,
            "expires"
            | "message-ttl"
            | "dead-letter-exchange"
            | "dead-letter-routing-key"
            | "max-length"
            | "overflow" => &*kind != STREAM,
            _ => &*kind == CLASSIC || !key.starts_with("ha-"),
        }
    }

    /// Whether this is a stream queue, which keeps consumed messages.
    pub fn is_stream(&self) -> bool {
        self.get(QUEUE_TYPE) == Some(Value::Text(STREAM.into()))
    }

    pub fn to_metadata(&self) -> Metadata {
        let texts = self
            .0
            .iter()
            .map(|(name, value)| (Box::from(*name), value.to_string().into()));
        // The type is always stored, to distinguish these queues from those created before arguments were supported.
        [(QUEUE_TYPE.into(), CLASSIC.into())]
            .into_iter()
            .chain(texts)
            .collect()
    }

    /// Reads the arguments from a stream's metadata. Returns `None` for a queue created before arguments were supported.
    pub fn from_metadata(metadata: &Metadata) -> Option<Self> {
        metadata.get(QUEUE_TYPE)?;
        Some(Self::from_strings(
            metadata.iter().map(|(name, text)| (&**name, &**text)),
        ))
    }

    pub(crate) fn from_strings<'a>(texts: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let texts = texts.into_iter().filter_map(|(name, text)| {
            let (name, kind) = find_known_argument(name)?;
            // Users can edit stream metadata, so ignore invalid values.
            Some((*name, kind.parse(text))).filter(|(_, value)| kind.accepts(value))
        });
        Self(texts.collect())
    }

    /// Checks that a redeclaration with these arguments is equivalent to the queue's `current` ones.
    pub(crate) fn check_equivalent(&self, queue: &str, current: &Self) -> Result<(), Inequivalent> {
        // A declaration without a type matches classic and quorum queues alike: in RabbitMQ, quorum may be the virtual host's
        // default type.
        let is_default_type = !self.0.contains_key(QUEUE_TYPE) && !current.is_stream();
        // Queues from before delayed retry was supported lack its arguments, although their clients declare them.
        let is_exempt = |name| {
            name == CONSUMER_TIMEOUT
                || RETRY_ARGUMENTS.contains(&name)
                || (name == QUEUE_TYPE && is_default_type)
        };
        let names = || {
            KNOWN_ARGUMENTS
                .iter()
                .map(|(name, ..)| *name)
                .filter(|name| !is_exempt(*name))
        };
        match names().find(|name| self.get(name) != current.get(name)) {
            None => Ok(()),
            Some(name) => Err(Inequivalent {
                queue: queue.into(),
                name,
                received: self.get(name),
                current: current.get(name),
            }),
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Value> {
        let default = || (name == QUEUE_TYPE).then(|| Value::Text(CLASSIC.into()));
        self.0.get(name).cloned().or_else(default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Value {
        Value::Text(text.into())
    }

    #[test]
    fn known_arguments_are_sorted() {
        assert!(KNOWN_ARGUMENTS.is_sorted_by_key(|(name, ..)| name));
    }

    #[test]
    fn errors_name_the_invalid_argument() {
        let refused = |name: &str, value| Arguments::new([(name, value)]).unwrap_err().to_string();
        assert_eq!(refused("x-new", text("a")), "unknown arg 'x-new'");
        assert_eq!(
            refused("x-message-ttl", text("1000")),
            "invalid arg 'x-message-ttl': '1000' is not a number of milliseconds, at least 0"
        );
        assert_eq!(
            refused(QUEUE_TYPE, text("new")),
            "invalid arg 'x-queue-type': 'new' is not classic, quorum or stream"
        );
        assert_eq!(
            refused(MAX_AGE, text("1D")),
            "invalid arg 'x-max-age': requires 'x-queue-type: stream'"
        );
        assert_eq!(
            refused(MAX_AGE, text("long")),
            "invalid arg 'x-max-age': 'long' is not an interval such as 7D, 12h or 30s"
        );
        assert_eq!(
            refused("x-single-active-consumer", Value::Integer(1)),
            "invalid arg 'x-single-active-consumer': '1' is not true or false"
        );
    }

    #[test]
    fn arguments_are_extracted_from_headers() {
        let headers = [
            ("kind", "book"),
            (QUEUE_TYPE, "quorum"),
            ("x-queue-version", " 2 "),
        ];
        let given = [
            (QUEUE_TYPE, text("quorum")),
            ("x-queue-version", Value::Integer(2)),
        ];
        assert_eq!(Arguments::from_headers(headers), Arguments::new(given).map(Some));
        assert_eq!(Arguments::from_headers([("kind", "book")]), Ok(None));
        assert!(Arguments::from_headers([("x-queue-version", "new")]).is_err());
    }

    #[test]
    fn arguments_round_trip_through_metadata() {
        let arguments = Arguments::new([("x-queue-version", Value::Integer(2))]).unwrap();
        let mut metadata = arguments.to_metadata();
        assert_eq!(metadata.get("x-queue-version").map(|value| &**value), Some("2"));
        metadata.insert("mine".into(), "x".into());
        metadata.insert("x-queue-mode".into(), "edited".into());
        let found = Arguments::from_metadata(&metadata).unwrap();
        assert_eq!(arguments.check_equivalent("q", &found), Ok(()));
        assert_eq!(Arguments::from_metadata(&Metadata::default()), None);
    }

    #[test]
    fn inequivalence_error_names_the_argument() {
        let version = |version| Arguments::new([("x-queue-version", Value::Integer(version))]).unwrap();
        let check = |declared: &Arguments, current: &Arguments| {
            declared.check_equivalent("q", current).unwrap_err().to_string()
        };
        assert_eq!(
            check(&version(1), &version(2)),
            "inequivalent arg 'x-queue-version' for queue 'q': received the value '1' but current is the value '2'"
        );
        assert_eq!(
            check(&Arguments::default(), &version(2)),
            "inequivalent arg 'x-queue-version' for queue 'q': received none but current is the value '2'"
        );
        let classic = Arguments::new([(QUEUE_TYPE, text(CLASSIC))]).unwrap();
        assert_eq!(classic.check_equivalent("q", &Arguments::default()), Ok(()));
    }
}
