//! Sizes and durations, which files and the admin API write with a unit.

use std::collections::BTreeMap;

use mainstem_text::units;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

const NS_PER_MS: i64 = 1_000_000;
const NS_PER_DAY: i64 = 86_400_000 * NS_PER_MS;

/// A size such as `64KiB` or `1GB`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(try_from = "String", into = "String")]
#[schema(value_type = String)]
pub struct ByteSize(pub i64);

impl TryFrom<String> for ByteSize {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = units::parse_size(&text)
            .ok()
            .and_then(|bytes| bytes.try_into().ok());
        bytes
            .map(Self)
            .ok_or("expected a size such as 500B, 64KiB or 1GB")
    }
}

impl From<ByteSize> for String {
    fn from(ByteSize(bytes): ByteSize) -> Self {
        units::print_size(bytes.max(0) as u64)
    }
}

/// A duration such as `250ms`, `1h30m` or `7d`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(try_from = "String", into = "String")]
#[schema(value_type = String)]
pub struct Nanoseconds(pub i64);

impl TryFrom<String> for Nanoseconds {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let ns = units::parse_duration(&text)
            .ok()
            .and_then(|duration| duration.as_nanos().try_into().ok());
        ns.map(Self)
            .ok_or("expected a duration such as 250ms, 5s, 1h30m or 7d")
    }
}

impl From<Nanoseconds> for String {
    fn from(Nanoseconds(ns): Nanoseconds) -> Self {
        if ns > 0 && ns % NS_PER_DAY == 0 {
            format!("{}d", ns / NS_PER_DAY)
        } else if ns > 0 && ns % NS_PER_MS != 0 {
            format!("{ns}ns")
        } else {
            units::print_duration((ns.max(0) / NS_PER_MS) as u64)
        }
    }
}

/// Converts a queue argument's duration or size, such as `1h`, to the number that AMQP uses. `None` for any other value.
pub fn queue_argument_number(name: &str, value: &str) -> Option<u64> {
    match name.trim_start_matches("x-") {
        "message-ttl" | "expires" => units::parse_duration_ms(value).ok(),
        "max-length-bytes" | "stream-max-segment-size-bytes" => units::parse_size(value).ok(),
        _ => None,
    }
}

/// Reads a queue's arguments or a policy's definition. Converts durations and sizes, and omits `null` values.
pub(crate) fn queue_arguments<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, Value>, D::Error> {
    let mut arguments = BTreeMap::<String, Value>::deserialize(deserializer)?;
    arguments.retain(|_, value| !value.is_null());
    for (name, value) in &mut arguments {
        if let Some(number) = value.as_str().and_then(|text| queue_argument_number(name, text)) {
            *value = number.into();
        }
    }
    Ok(arguments)
}
