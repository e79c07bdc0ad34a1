//! Where `reset` moves a Kafka group or a JetStream consumer.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    Earliest,
    Latest,
    /// An offset or a stream sequence.
    Number(u64),
    Time(Timestamp),
}

impl FromStr for Position {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "earliest" => Ok(Self::Earliest),
            "latest" => Ok(Self::Latest),
            _ => (text.parse().map(Self::Number))
                .or_else(|_| text.parse().map(Self::Time))
                .map_err(|_| "allowed: earliest, latest, a number, or a time such as 2026-01-31T12:00:00Z"),
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Earliest => f.write_str("earliest"),
            Self::Latest => f.write_str("latest"),
            Self::Number(number) => number.fmt(f),
            Self::Time(time) => time.fmt(f),
        }
    }
}
