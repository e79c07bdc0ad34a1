//! Formats times, durations and numbers as Go does.

use std::time::{Duration, SystemTime};

use mainstem_text::duration;
use serde::{Serialize, Serializer};

const SECONDS_PER_DAY: u64 = 86_400;

/// Formats a round-trip time, truncated to microseconds if it is below a millisecond.
pub(crate) fn format_rtt(rtt: Option<Duration>) -> String {
    let rtt = rtt.unwrap_or_default();
    let truncated = match rtt.as_nanos() {
        1_001..1_000_000 => Duration::from_micros(rtt.subsec_micros().into()),
        _ => rtt,
    };
    duration::format(truncated)
}

/// Formats elapsed time in whole seconds, starting at the largest non-zero unit: `1y2d3h4m5s`, `3h0m1s`, `0s`.
pub(crate) fn format_uptime(from: SystemTime, to: SystemTime) -> String {
    let seconds = to.duration_since(from).unwrap_or_default().as_secs();
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let days = seconds / SECONDS_PER_DAY;
    let years = days / 365;
    let parts = [
        (years, 'y'),
        (days % 365, 'd'),
        (hours % 24, 'h'),
        (minutes % 60, 'm'),
        (seconds % 60, 's'),
    ];
    let first = parts
        .iter()
        .position(|(count, _)| *count > 0)
        .unwrap_or(parts.len() - 1);
    parts[first..]
        .iter()
        .map(|(count, unit)| format!("{count}{unit}"))
        .collect()
}

/// Converts to nanoseconds, Go's JSON representation of a duration.
pub(crate) fn millis_to_nanos(milliseconds: u64) -> u64 {
    milliseconds.saturating_mul(1_000_000)
}

/// A float that serializes without a decimal point if it is an integer.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct GoNumber(pub(crate) f64);

impl GoNumber {
    pub(crate) fn seconds(milliseconds: u64) -> Self {
        Self(milliseconds as f64 / 1000.0)
    }

    /// Returns `part / total`, or 0 if `total` is not positive.
    pub(crate) fn ratio(part: f64, total: f64) -> Self {
        Self(if total > 0.0 { part / total } else { 0.0 })
    }
}

impl Serialize for GoNumber {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Floats represent integers exactly only up to 2^53.
        if self.0.fract() == 0.0 && self.0.abs() < 9_007_199_254_740_992.0 {
            serializer.serialize_i64(self.0 as i64)
        } else {
            serializer.serialize_f64(self.0)
        }
    }
}

/// For `skip_serializing_if`.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    fn at(seconds: u64, nanos: u32) -> SystemTime {
        UNIX_EPOCH + Duration::new(seconds, nanos)
    }

    #[test]
    fn sub_millisecond_rtt_is_truncated_to_microseconds() {
        assert_eq!(format_rtt(None), "0s");
        assert_eq!(format_rtt(Some(Duration::from_nanos(741_999))), "741µs");
        assert_eq!(format_rtt(Some(Duration::from_nanos(999))), "999ns");
        assert_eq!(format_rtt(Some(Duration::from_nanos(2_931_548))), "2.931548ms");
    }

    #[test]
    fn uptimes() {
        let formatted = |seconds| format_uptime(at(0, 0), at(seconds, 999_999_999));
        assert_eq!(formatted(0), "0s");
        assert_eq!(formatted(60), "1m0s");
        assert_eq!(formatted(3 * 3600 + 1), "3h0m1s");
        assert_eq!(formatted(2 * 86_400), "2d0h0m0s");
        assert_eq!(formatted(367 * 86_400 + 61), "1y2d0h1m1s");
        assert_eq!(format_uptime(at(9, 0), at(8, 0)), "0s");
    }

    #[test]
    fn integers_have_no_decimal_point() {
        let json = |number| serde_json::to_string(&GoNumber(number)).unwrap_or_default();
        assert_eq!(json(2.0), "2");
        assert_eq!(json(0.25), "0.25");
        assert_eq!(json(0.666_666_666_666_666_6), "0.6666666666666666");
    }
}
