//! Extractors and parsing helpers for request handlers.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use axum::extract::{FromRequestParts, Path};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use front_http_common::Caller;
use mainstem_topics::{Scope, Topic};
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use wire_kafka::ErrorCode;

use crate::rest::Proxy;
use crate::rest::error::{Code, Error, Result};

#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) caller: Caller,
    pub(crate) headers: HeaderMap,
    pub(crate) path: Params,
}

/// The path parameters of all routes.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    cluster: Option<String>,
    pub(crate) broker: Option<i32>,
    pub(crate) topic: String,
    pub(crate) partition: Option<i32>,
    pub(crate) config: Option<String>,
    pub(crate) group: String,
    pub(crate) consumer: String,
}

impl FromRequestParts<Arc<Proxy>> for Context {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, proxy: &Arc<Proxy>) -> Result<Self> {
        let caller = Caller::from_request_parts(parts, proxy)
            .await
            .map_err(|status| Code::UNAUTHENTICATED.with_message(status))?;
        let Path(path) = Path::<Params>::from_request_parts(parts, proxy)
            .await
            .map_err(|error| Code::NOT_FOUND.with_message(error))?;
        if let Some(cluster) = path
            .cluster
            .as_ref()
            .filter(|cluster| **cluster != proxy.topics.cluster_id())
        {
            return Err(Code::NOT_FOUND.with_message(format!("cluster {cluster} not found")));
        }
        Ok(Self {
            proxy: Arc::clone(proxy),
            caller,
            headers: parts.headers.clone(),
            path,
        })
    }
}

impl Context {
    pub(crate) fn scope(&self) -> Scope<'_> {
        self.proxy
            .topics
            .scope(&self.caller.principal)
            .serving("http", "")
    }

    pub(crate) fn registry(&self) -> mainstem_schema_registry::Scope {
        self.proxy.topics.schema_registry().scope(&self.caller.principal)
    }

    pub(crate) fn base_url(&self) -> String {
        self.caller.base_url(&self.headers)
    }

    /// Returns the topic named in the path, after checking that the path's partition exists.
    pub(crate) async fn topic(&self, missing: Code) -> Result<Topic> {
        self.open_topic(false, missing).await
    }

    pub(crate) async fn writable_topic(&self, missing: Code) -> Result<Topic> {
        let topic = self.open_topic((self.proxy.kafka)().auto_create, missing).await?;
        if self.scope().is_permitted(&topic, Topic::may_write) {
            Ok(topic)
        } else {
            Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED.into())
        }
    }

    async fn open_topic(&self, create: bool, missing: Code) -> Result<Topic> {
        let name = &self.path.topic;
        match (self.scope().open_topic(name, create).await, self.path.partition) {
            (Err((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, _)), _) => {
                Err(missing.with_message(format!("Topic {name} not found")))
            }
            (Ok(topic), Some(partition)) if partition as u32 >= topic.partitions => {
                Err(Code::PARTITION_NOT_FOUND.with_message(format!("Partition {partition} not found")))
            }
            (topic, _) => Ok(topic?),
        }
    }
}

/// Runs `change` to completion, even if the client disconnects.
pub(crate) async fn run_detached<T: Send + 'static>(
    change: impl Future<Output = T> + Send + 'static,
) -> Result<T> {
    tokio::spawn(change)
        .await
        .map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR.into())
}

/// Parses a JSON request body; an empty body counts as an empty object. As with Confluent, a value of the wrong JSON type yields
/// status 400, and a violated constraint 422.
pub(crate) fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T> {
    let body = if body.trim_ascii().is_empty() { b"{}" } else { body };
    front_http_common::parse_json(body).map_err(|rejection| {
        if rejection.message.contains("invalid type:") {
            Code::BAD_REQUEST.with_message(rejection)
        } else {
            rejection.into()
        }
    })
}

/// Percent-encodes a path segment.
pub(crate) fn encode_path_segment(name: &str) -> impl fmt::Display {
    const RESERVED: &percent_encoding::AsciiSet = &percent_encoding::NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.');
    percent_encoding::utf8_percent_encode(name, RESERVED)
}

/// A scalar with or without quotes: Confluent's parser converts between strings, numbers and booleans.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lenient<T>(pub(crate) T);

impl<'de, T: FromStr<Err: fmt::Display>> Deserialize<'de> for Lenient<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = <&RawValue>::deserialize(deserializer)?.get();
        let parsed = if raw.starts_with(['"', '[', '{', 'n']) {
            serde_json::from_str::<String>(raw)
                .map_err(D::Error::custom)?
                .parse()
        } else {
            raw.parse()
        };
        parsed.map(Self).map_err(D::Error::custom)
    }
}

/// An array of bounded length, because its elements may take far more memory than their JSON.
pub(crate) struct BoundedList<T, const MAX: usize = 10_000>(pub(crate) Vec<T>);

impl<T, const MAX: usize> Default for BoundedList<T, MAX> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for BoundedList<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for BoundedList<T, MAX> {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an array")
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<Self, A::Error> {
        while let Some(element) = elements.next_element()? {
            if self.0.len() == MAX {
                return Err(A::Error::custom(format!("an array has more than {MAX} elements")));
            }
            self.0.push(element);
        }
        Ok(self)
    }
}

/// An RFC 3339 time or a number, as milliseconds since the Unix epoch.
#[derive(Clone, Copy)]
pub(crate) struct Millis(pub(crate) i64);

impl FromStr for Millis {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let time = text
            .parse()
            .map_or_else(|_| text.parse(), jiff::Timestamp::from_millisecond);
        let millis = time
            .ok()
            .map(jiff::Timestamp::as_millisecond)
            .filter(|millis| *millis >= 0);
        millis.map(Self).ok_or("expected an RFC 3339 time from 1970 on")
    }
}
