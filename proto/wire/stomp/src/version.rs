//! Negotiation of the protocol version and heart-beat intervals in CONNECT.

use std::fmt;

use crate::ProtocolError;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Version {
    V1_0,
    V1_1,
    V1_2,
}

impl Version {
    pub const ALL: [Self; 3] = [Self::V1_0, Self::V1_1, Self::V1_2];

    /// The version as written in the `accept-version` and `version` headers.
    pub const fn name(self) -> &'static str {
        match self {
            Self::V1_0 => "1.0",
            Self::V1_1 => "1.1",
            Self::V1_2 => "1.2",
        }
    }

    /// Returns the highest supported version in an `accept-version` header, if any.
    pub fn highest_of(accepted: &str) -> Option<Self> {
        let is_accepted = |version: &Self| accepted.split(',').any(|name| name.trim() == version.name());
        Self::ALL.into_iter().rfind(is_accepted)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The intervals of a `heart-beat` header; 0 disables that direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartBeat {
    /// The shortest interval at which the sender can send heart-beats.
    pub send_interval_ms: u32,
    /// The interval at which the sender wants to receive heart-beats.
    pub receive_interval_ms: u32,
}

impl HeartBeat {
    /// # Errors
    /// `value` is not two comma-separated numbers.
    pub fn parse(value: &str) -> Result<Self, ProtocolError> {
        let parsed = value.split_once(',').and_then(|(sends, wants)| {
            let sends_ms = sends.trim().parse().ok()?;
            let wants_ms = wants.trim().parse().ok()?;
            Some(Self {
                send_interval_ms: sends_ms,
                receive_interval_ms: wants_ms,
            })
        });
        parsed.ok_or_else(|| ProtocolError::Value {
            header: "heart-beat",
            value: value.to_owned(),
            expected: "two intervals in milliseconds, such as 10000,10000",
        })
    }

    /// The negotiated heart-beat interval from this side to `receiver`; `None` if that direction is disabled.
    pub fn interval_ms(self, receiver: Self) -> Option<u32> {
        (self.send_interval_ms > 0 && receiver.receive_interval_ms > 0)
            .then(|| self.send_interval_ms.max(receiver.receive_interval_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_common_version() {
        for (accepted, expected) in [
            ("1.2", Some(Version::V1_2)),
            ("1.0,1.1,2.0", Some(Version::V1_1)),
            ("1.2, 1.1", Some(Version::V1_2)),
            ("1.0", Some(Version::V1_0)),
            ("1.3,2.0", None),
            ("", None),
            ("11.2", None),
        ] {
            assert_eq!(Version::highest_of(accepted), expected, "{accepted:?}");
        }
    }

    #[test]
    fn longer_heart_beat_interval_wins() {
        let client = HeartBeat::parse("1000,0").unwrap();
        let server = HeartBeat::parse("500,3000").unwrap();
        assert_eq!(client.interval_ms(server), Some(3000));
        assert_eq!(server.interval_ms(client), None, "the client wants none");
        assert_eq!(
            HeartBeat::default().interval_ms(server),
            None,
            "the client sends none"
        );
    }

    #[test]
    fn malformed_heart_beat_headers_are_refused() {
        for value in ["", "1000", "a,b", "-1,0", "1,2,3", "1,99999999999"] {
            assert!(HeartBeat::parse(value).is_err(), "{value:?}");
        }
    }
}
