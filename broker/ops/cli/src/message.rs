//! Messages read by CLI commands, and their `--json` output. Binary data gets a `_base64` field.

use std::borrow::Cow;

use anyhow::{Result, anyhow};
use async_nats::HeaderMap;
use async_nats::jetstream::Message;
use async_nats::jetstream::stream::RawMessage;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::Server;
use crate::response::none_if;

const NO_MESSAGE_FOUND: u64 = 10037;

/// A header's name and value. Only Kafka has null values.
pub type Header = (Vec<u8>, Option<Vec<u8>>);

/// A message of a stream or a queue.
#[derive(Deserialize)]
#[serde(try_from = "RawMessage")]
pub struct StoredMessage {
    pub seq: u64,
    pub time_rfc3339: Option<String>,
    pub subject: String,
    pub headers: Vec<Header>,
    pub payload: Vec<u8>,
}

impl TryFrom<RawMessage> for StoredMessage {
    type Error = base64::DecodeError;

    fn try_from(raw: RawMessage) -> Result<Self, Self::Error> {
        Ok(Self {
            seq: raw.sequence,
            time_rfc3339: rfc3339(raw.time.unix_timestamp_nanos()),
            subject: raw.subject,
            headers: parse_headers(&BASE64_STANDARD.decode(raw.headers.unwrap_or_default())?),
            payload: BASE64_STANDARD.decode(raw.payload)?,
        })
    }
}

/// A message from a consumer.
pub struct Delivery {
    pub message: StoredMessage,
    pub redelivered: bool,
    /// The consumer has no further message.
    pub is_last: bool,
}

impl Delivery {
    pub fn from_message(message: &Message) -> Result<Self> {
        // anyhow does not accept the library's error type.
        let info = message.info().map_err(|error| anyhow!("{error}"))?;
        Ok(Self {
            message: StoredMessage {
                seq: info.stream_sequence,
                time_rfc3339: rfc3339(info.published.unix_timestamp_nanos()),
                subject: message.subject.to_string(),
                headers: headers_of(message.headers.as_ref()),
                payload: message.payload.to_vec(),
            },
            redelivered: info.delivered > 1,
            is_last: info.pending == 0,
        })
    }
}

impl Server {
    /// The first message from `seq` on that matches `filter`, read without a consumer.
    pub(crate) async fn next_stored(
        &self,
        stream: &str,
        filter: &str,
        seq: u64,
    ) -> Result<Option<StoredMessage>> {
        #[derive(Deserialize)]
        struct Found {
            message: Option<StoredMessage>,
        }
        let subject = format!("STREAM.MSG.GET.{stream}");
        let request = json!({"seq": seq, "next_by_subj": filter});
        let found: Option<Found> = none_if(NO_MESSAGE_FOUND, self.api_request(&subject, &request).await)?;
        Ok(found.and_then(|found| found.message))
    }
}

/// Formats a time as RFC 3339 in UTC. The NATS client's own format, which scripts may rely on, is not a standard.
pub fn rfc3339(unix_ns: i128) -> Option<String> {
    Some(format!("{:.9}", jiff::Timestamp::from_nanosecond(unix_ns).ok()?))
}

/// Splits the value of `--header` at `separator`. Only without one, it splits at the other of `:` and `=`.
pub fn split_header(text: &str, separator: char) -> Result<(String, String), String> {
    let at = text
        .find(separator)
        .or_else(|| text.find([':', '=']))
        .filter(|at| *at > 0);
    let (name, rest) = text.split_at(at.ok_or("expected name:value or name=value")?);
    let value = rest.strip_prefix(':').map_or(&rest[1..], str::trim_start);
    Ok((name.to_owned(), value.to_owned()))
}

pub fn headers_of(map: Option<&HeaderMap>) -> Vec<Header> {
    let mut headers = Vec::new();
    for (name, values) in map.into_iter().flat_map(HeaderMap::iter) {
        let pair = |value: &async_nats::HeaderValue| (name.to_string().into(), Some(value.as_str().into()));
        headers.extend(values.iter().map(pair));
    }
    headers
}

/// Reads a NATS header block. The client library's parser rejects a block that is not UTF-8.
fn parse_headers(block: &[u8]) -> Vec<Header> {
    let lines = block.split(|&byte| byte == b'\n').skip(1);
    let header = |line: &[u8]| {
        let colon = line.iter().position(|&byte| byte == b':')?;
        Some((line[..colon].into(), Some(line[colon + 1..].trim_ascii().into())))
    };
    lines.filter_map(header).collect()
}

/// Sets `fields["headers"]` to a map from each name to its values as text. If any header is not UTF-8, also sets
/// `headers_base64` to the same map with base64 values.
pub fn put_headers(fields: &mut Value, headers: &[Header]) {
    fields["headers"] = group_by_name(headers, String::from_utf8_lossy, String::from_utf8_lossy);
    if has_binary(headers) {
        fields["headers_base64"] = group_by_name(
            headers,
            |name| str::from_utf8(name).map_or_else(|_| name.escape_ascii().to_string().into(), Cow::from),
            |value| BASE64_STANDARD.encode(value).into(),
        );
    }
}

pub fn has_binary(headers: &[Header]) -> bool {
    let is_binary = |bytes: &[u8]| str::from_utf8(bytes).is_err();
    headers
        .iter()
        .any(|(name, value)| is_binary(name) || value.as_deref().is_some_and(is_binary))
}

type Encode = fn(&[u8]) -> Cow<'_, str>;

fn group_by_name(headers: &[Header], encode_name: Encode, encode_value: Encode) -> Value {
    let mut groups = std::collections::BTreeMap::<_, Vec<_>>::new();
    for (name, value) in headers {
        let values = groups.entry(encode_name(name)).or_default();
        values.push(value.as_deref().map(encode_value));
    }
    json!(groups)
}

/// Sets the field `name` to text, or `name_base64` to binary data.
pub fn put_bytes(fields: &mut Value, name: &str, bytes: Option<&[u8]>) {
    match bytes.map(str::from_utf8).transpose() {
        Ok(text) => fields[name] = text.into(),
        Err(_) => fields[format!("{name}_base64")] = bytes.map(|bytes| BASE64_STANDARD.encode(bytes)).into(),
    }
}

/// Like [`put_bytes`], but always sets the text field, because scripts rely on it. For binary data it holds a lossy conversion.
pub fn put_text_and_bytes(fields: &mut Value, name: &str, bytes: &[u8]) {
    fields[name] = String::from_utf8_lossy(bytes).into();
    put_bytes(fields, name, Some(bytes));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(block: &[u8]) -> Value {
        let mut fields = json!({});
        put_headers(&mut fields, &parse_headers(block));
        fields
    }

    #[test]
    fn text_headers_have_no_base64_field() {
        assert_eq!(
            printed(b"NATS/1.0\r\na: 1\r\nb: x:y\r\na: 2\r\n\r\n"),
            json!({"headers": {"a": ["1", "2"], "b": ["x:y"]}})
        );
    }

    #[test]
    fn binary_names_and_values_are_kept() {
        assert_eq!(
            printed(b"NATS/1.0\r\na: \xff\x01\r\n\xfe: b\r\n\r\n"),
            json!({
                "headers": {"a": ["\u{fffd}\u{1}"], "\u{fffd}": ["b"]},
                "headers_base64": {"a": ["/wE="], "\\xfe": ["Yg=="]},
            })
        );
    }
}
