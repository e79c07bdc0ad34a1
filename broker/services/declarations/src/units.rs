//! Sizes and durations, which files and the admin API write with a unit.

use mainstem_text::{duration, units};
use serde::{Deserialize, Serialize};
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
        let ns = match units::parse_duration_ms(&text) {
            Ok(ms) => i64::try_from(ms).ok().and_then(|ms| ms.checked_mul(NS_PER_MS)),
            Err(_) => duration::parse(&text).ok().filter(|ns| *ns >= 0),
        };
        ns.map(Self)
            .ok_or("expected a duration such as 250ms, 5s, 2m, 1h or 7d")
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
