//! Timestamps in Go's JSON format: RFC 3339 with only as many fractional digits as needed.

use mainstem_text::time;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Nanoseconds since the Unix epoch. 0 means unset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Time(pub(crate) u64);

impl Time {
    /// Formats the time in UTC.
    pub(crate) fn to_rfc_3339(self) -> String {
        time::format_nanos(self.0)
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_rfc_3339())
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        time::parse(&text)
            .map(Time)
            .ok_or_else(|| serde::de::Error::custom(format_args!("{text:?} is not an RFC 3339 timestamp")))
    }
}
