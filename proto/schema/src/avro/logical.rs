//! Converts Avro's logical types between the JSON encoding of their underlying type and a human-readable form.
//!
//! A readable form is never valid for the underlying type, so neither can be mistaken for the other: a decimal is a number instead
//! of a string, and a date a string instead of a number.

use std::fmt::Display;

use jiff::civil::{Date, DateTime};
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Map, Value};

use super::encode::latin1_bytes;
use super::{Type, decimal};
use crate::budget::{Budget, Outcome, ensure, mismatch};

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const DAY_NS: i128 = 86_400_000_000_000;
const DURATION_PARTS: [&str; 3] = ["months", "days", "milliseconds"];

#[derive(Clone, Copy, Debug)]
pub enum Logical {
    Decimal {
        precision: u32,
        scale: u32,
        /// The size in bytes, if the underlying type is `fixed`.
        size: Option<usize>,
    },
    BigDecimal,
    Date,
    /// A time of day. This variant and the timestamp variants hold the number of fractional-second digits.
    Time(u32),
    Timestamp(u32),
    LocalTimestamp(u32),
    Duration,
    Uuid,
}

impl Logical {
    /// Reads a type's attributes. As the specification requires, an unknown or invalid logical type is ignored.
    pub fn of(attributes: &Map<String, Value>, underlying: &Type) -> Option<Self> {
        let number = |key| u32::try_from(attributes.get(key)?.as_u64()?).ok();
        Some(match (attributes.get("logicalType")?.as_str()?, underlying) {
            ("decimal", Type::Bytes | Type::Fixed(..)) => {
                let size = match underlying {
                    Type::Fixed(_, size) => Some(*size),
                    _ => None,
                };
                let precision = number("precision").filter(|digits| decimal::fits(*digits, size))?;
                let scale = attributes.get("scale").map_or(Some(0), |_| number("scale"));
                Self::Decimal {
                    precision,
                    scale: scale.filter(|scale| *scale <= precision)?,
                    size,
                }
            }
            ("big-decimal", Type::Bytes) => Self::BigDecimal,
            ("date", Type::Int) => Self::Date,
            ("time-millis", Type::Int) => Self::Time(3),
            ("time-micros", Type::Long) => Self::Time(6),
            ("timestamp-millis", Type::Long) => Self::Timestamp(3),
            ("timestamp-micros", Type::Long) => Self::Timestamp(6),
            ("timestamp-nanos", Type::Long) => Self::Timestamp(9),
            ("local-timestamp-millis", Type::Long) => Self::LocalTimestamp(3),
            ("local-timestamp-micros", Type::Long) => Self::LocalTimestamp(6),
            ("local-timestamp-nanos", Type::Long) => Self::LocalTimestamp(9),
            ("duration", Type::Fixed(_, 12)) => Self::Duration,
            ("uuid", Type::Fixed(_, 16)) => Self::Uuid,
            _ => return None,
        })
    }

    /// Returns the readable form as JSON, or `None` if the value has none, such as a date after the year 9999.
    pub fn show(self, value: &Value, budget: &Budget) -> Option<String> {
        let bytes = || latin1_bytes(value.as_str()?).ok();
        let nanoseconds = || Some(i128::from(value.as_i64()?) * self.unit_ns());
        let utc = |ns: i128| {
            let seconds = (ns / 1_000_000_000).try_into().ok()?;
            EPOCH
                .checked_add(SignedDuration::new(seconds, (ns % 1_000_000_000) as i32))
                .ok()
        };
        Some(match self {
            Self::Decimal { scale, .. } => decimal::show(&bytes()?, scale.into(), budget)?,
            Self::BigDecimal => decimal::show_with_own_scale(&bytes()?, budget)?,
            Self::Date => format!("\"{}\"", utc(nanoseconds()?)?.date()),
            Self::Time(digits) => {
                let time = utc(nanoseconds().filter(|ns| (0..DAY_NS).contains(ns))?)?.time();
                format!("\"{time:.*}\"", digits as usize)
            }
            Self::Timestamp(digits) => format!("\"{:.*}Z\"", digits as usize, utc(nanoseconds()?)?),
            Self::LocalTimestamp(digits) => format!("\"{:.*}\"", digits as usize, utc(nanoseconds()?)?),
            Self::Duration => {
                let bytes = bytes()?;
                let parts = DURATION_PARTS.iter().zip(bytes.as_chunks().0);
                let parts = parts.map(|(name, part)| format!("\"{name}\":{}", u32::from_le_bytes(*part)));
                format!("{{{}}}", Vec::from_iter(parts).join(","))
            }
            Self::Uuid => format!("\"{}\"", uuid(u128::from_be_bytes(bytes()?.try_into().ok()?))),
        })
    }

    /// Converts a readable form to the underlying type, without rounding. Returns `None` for any other value. `literal` is the
    /// same value with its numbers as written.
    pub fn read(self, value: &Value, literal: &Value, budget: &Budget) -> Outcome<Option<Value>> {
        let bytes = match (self, value, literal.as_str()) {
            (
                Self::Decimal {
                    precision,
                    scale,
                    size,
                },
                Value::Number(_),
                Some(text),
            ) => decimal::read(text, precision, scale.into(), size, budget)?,
            (Self::BigDecimal, Value::Number(_), Some(text)) => decimal::read_with_own_scale(text, budget)?,
            (
                Self::Date | Self::Time(_) | Self::Timestamp(_) | Self::LocalTimestamp(_),
                Value::String(text),
                Some(_),
            ) => {
                return self.read_time(text).map(|units| Some(units.into()));
            }
            (Self::Duration, Value::Object(object), _) if literal.is_object() => {
                let part = |name: &str| Some(u32::try_from(object.get(name)?.as_u64()?).ok()?.to_le_bytes());
                let parts: Option<Vec<_>> = DURATION_PARTS.into_iter().map(part).collect();
                let parts = parts.filter(|parts| parts.len() == object.len());
                parts
                    .ok_or_else(|| mismatch("expected a duration: months, days and milliseconds"))?
                    .concat()
            }
            (Self::Uuid, Value::String(text), Some(_)) if text.len() == 36 => {
                let bits = u128::from_str_radix(&text.replace('-', ""), 16).ok();
                let bits = bits.filter(|bits| uuid(*bits).eq_ignore_ascii_case(text));
                bits.ok_or_else(|| mismatch("expected a UUID"))?
                    .to_be_bytes()
                    .into()
            }
            _ => return Ok(None),
        };
        Ok(Some(String::from_iter(bytes.into_iter().map(char::from)).into()))
    }

    fn read_time(self, text: &str) -> Outcome<i64> {
        let (time, example) = match self {
            Self::Date => (parse_exactly::<Date>(text).map(DateTime::from), "2026-01-31"),
            Self::Time(_) => (
                parse_exactly(text).map(|time| EPOCH.date().to_datetime(time)),
                "12:00:00",
            ),
            Self::LocalTimestamp(_) => (parse_exactly(text), "2026-01-31T12:00:00"),
            _ => (parse_utc(text), "2026-01-31T12:00:00Z"),
        };
        let time =
            time.ok_or_else(|| mismatch(format_args!("expected a number, or a value like {example}")))?;
        let ns = time.duration_since(EPOCH).as_nanos();
        ensure(
            ns % self.unit_ns() == 0,
            "the time is more precise than its type allows",
        )?;
        i64::try_from(ns / self.unit_ns()).map_err(|_| mismatch("the time is out of its type's range"))
    }

    fn unit_ns(self) -> i128 {
        match self {
            Self::Time(digits) | Self::Timestamp(digits) | Self::LocalTimestamp(digits) => {
                10_i128.pow(9 - digits)
            }
            _ => DAY_NS,
        }
    }
}

/// Parses a date or time, and rejects what the parser would drop, such as an offset from UTC.
fn parse_exactly<T: std::str::FromStr + Display>(text: &str) -> Option<T> {
    let shortest = if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.')
    } else {
        text
    };
    text.parse()
        .ok()
        .filter(|parsed: &T| parsed.to_string() == shortest)
}

fn parse_utc(text: &str) -> Option<DateTime> {
    // Parse UTC times without `Timestamp`: its range ends before 9999-12-31, which often stands for "never", and it reads a leap
    // second as the preceding second.
    text.strip_suffix('Z').and_then(parse_exactly).or_else(|| {
        let time = text.parse::<Timestamp>().ok().filter(|_| !text.contains(":60"))?;
        Some(Offset::UTC.to_datetime(time))
    })
}

fn uuid(bits: u128) -> String {
    uuid::Uuid::from_u128(bits).to_string()
}
