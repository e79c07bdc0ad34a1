//! Times as Go writes and reads them in JSON: RFC 3339 with as many digits of the second as needed.

use mainstem_text::time;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A moment in nanoseconds since the Unix epoch. 0: never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Time(pub(crate) u64);

impl Time {
    /// As text, in UTC.
    pub(crate) fn text(self) -> String {
        time::format_nanos(self.0)
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text())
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
