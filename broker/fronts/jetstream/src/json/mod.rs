//! The JSON of the JetStream API, with nats-server's field names, field order and omissions.

pub(crate) mod consumer;
pub(crate) mod info;
pub(crate) mod request;
pub(crate) mod stream;
pub(crate) mod time;
pub mod version;

use std::collections::HashMap;

use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use super::error::ApiError;

/// For `skip_serializing_if`.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The envelope of an API response: its type, an optional error, and the body.
#[derive(Debug, Serialize)]
struct ResponseEnvelope<'a, Body> {
    #[serde(rename = "type")]
    kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a ApiError>,
    #[serde(flatten)]
    body: Body,
}

/// Encodes a response. `kind` is the variable part of its type: `stream_info` for
/// `io.nats.jetstream.api.v1.stream_info_response`. An error response has the default body.
pub(crate) fn encode_response<Body: Serialize + Default>(
    kind: &str,
    result: &Result<Body, ApiError>,
) -> Vec<u8> {
    let kind = format!("io.nats.jetstream.api.v1.{kind}_response");
    let json = match result {
        Ok(body) => serde_json::to_vec(&ResponseEnvelope {
            kind,
            error: None,
            body,
        }),
        Err(error) => serde_json::to_vec(&ResponseEnvelope {
            kind,
            error: Some(error),
            body: Body::default(),
        }),
    };
    // Strings, numbers and maps with text keys always serialize.
    json.unwrap_or_default()
}

/// Parses a request body. An empty body counts as `{}`, and `null` as an absent field.
///
/// # Errors
/// 10025 for invalid JSON, or for an unknown field if `strict`.
pub(crate) fn parse_body<Body: DeserializeOwned + Default>(
    body: &[u8],
    strict: bool,
) -> Result<Body, ApiError> {
    if body.trim_ascii().is_empty() {
        return Ok(Body::default());
    }
    let mut value: Value = mainstem_text::json::from_slice(body).map_err(ApiError::invalid_json)?;
    if !value.is_object() {
        return Err(ApiError::invalid_json("json: not an object"));
    }
    drop_nulls(&mut value);
    let mut unknown = None;
    let read = serde_ignored::deserialize(value, |path| {
        if unknown.is_none() {
            unknown = path.to_string().rsplit('.').next().map(str::to_owned);
        }
    });
    let read = read.map_err(ApiError::invalid_json)?;
    match unknown {
        Some(field) if strict => Err(ApiError::invalid_json(format_args!(
            "json: unknown field {field:?}"
        ))),
        _ => Ok(read),
    }
}

/// Like [`parse_body`], but a body that does not start with `{` or `[` counts as empty.
///
/// # Errors
///
/// 10025 for invalid JSON.
pub(crate) fn parse_optional_body<Body: DeserializeOwned + Default>(
    body: &[u8],
    strict: bool,
) -> Result<Body, ApiError> {
    match body.trim_ascii_start().first() {
        Some(b'{' | b'[') => parse_body(body, strict),
        _ => Ok(Body::default()),
    }
}

/// Whether the body is empty or an object without fields.
pub(crate) fn is_empty(body: &[u8]) -> bool {
    let body = body.trim_ascii();
    body.is_empty()
        || body == b"{}"
        || serde_json::from_slice::<HashMap<String, IgnoredAny>>(body).is_ok_and(|map| map.is_empty())
}

fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.retain(|_, value| !value.is_null());
            map.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests;
