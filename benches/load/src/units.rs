//! Parsing and formatting of sizes, durations and rates.

use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mainstem_text::units;

/// Parses a size such as `4KiB`, or a plain number of bytes.
///
/// # Errors
/// `text` is not a valid size.
pub fn parse_bytes(text: &str) -> Result<usize> {
    let bytes = text.parse().or_else(|_| units::parse_size(text)).ok();
    bytes
        .and_then(|bytes| bytes.try_into().ok())
        .context("allowed: a size such as 128, 4KiB, 1MB")
}

/// Parses a duration such as `1m30s`, or a plain number of seconds.
///
/// # Errors
/// `text` is not a valid duration.
pub fn parse_duration(text: &str) -> Result<Duration> {
    let duration = match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => units::parse_duration(text).ok(),
    };
    duration.context("allowed: a duration such as 500ms, 3s, 1m30s")
}

/// An `N:M` argument: the number of publishers or requesters, and of subscribers or responders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientCounts {
    pub senders: usize,
    pub receivers: usize,
}

impl FromStr for ClientCounts {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let sides = text.split_once(':').and_then(|(senders, receivers)| {
            let sides = Self {
                senders: senders.parse().ok()?,
                receivers: receivers.parse().ok()?,
            };
            (sides.senders > 0 && sides.receivers > 0).then_some(sides)
        });
        sides.with_context(|| format!("{text:?} is not N:M with both at least 1"))
    }
}

/// Formats `1234567` as `1,234,567`.
#[must_use]
pub fn format_thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Formats a rate compactly: `3.21M`, `7.90k`, `812`.
#[must_use]
pub fn format_rate(per_second: f64) -> String {
    match per_second {
        r if r >= 1e6 => format!("{:.2}M", r / 1e6),
        r if r >= 1e3 => format!("{:.2}k", r / 1e3),
        r => format!("{r:.0}"),
    }
}

/// Formats a time in a suitable unit: `480 ns`, `126 us`, `3.20 ms`, `1.50 s`.
#[must_use]
pub fn format_nanos(ns: f64) -> String {
    match ns {
        ns if ns >= 1e9 => format!("{:.2} s", ns / 1e9),
        ns if ns >= 1e6 => format!("{:.2} ms", ns / 1e6),
        ns if ns >= 1e4 => format!("{:.0} us", ns / 1e3),
        ns if ns >= 1e3 => format!("{:.1} us", ns / 1e3),
        ns => format!("{ns:.0} ns"),
    }
}

/// Converts to nanoseconds, saturating at `u64::MAX` (584 years).
#[must_use]
pub fn saturating_nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn sizes_default_to_bytes() {
        for (text, expected) in [
            ("0", 0),
            ("16", 16),
            ("128B", 128),
            ("64 KiB", 65536),
            ("2MiB", 2 << 20),
        ] {
            assert_eq!(parse_bytes(text).unwrap(), expected, "{text}");
        }
        for text in ["", "KiB", "1K", "-1", "99999999999GiB"] {
            assert!(parse_bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_default_to_seconds() {
        for (text, millis) in [
            ("3", 3000),
            ("1.5s", 1500),
            ("250ms", 250),
            ("1m30s", 90_000),
            ("1h", 3_600_000),
        ] {
            assert_eq!(
                parse_duration(text).unwrap(),
                Duration::from_millis(millis),
                "{text}"
            );
        }
        for text in ["", "s", "-1s", "3 weeks", "1e99h"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn client_counts_are_two_positive_numbers() {
        assert_eq!(
            "8:16".parse::<ClientCounts>().unwrap(),
            ClientCounts {
                senders: 8,
                receivers: 16
            }
        );
        for text in ["", "8", "8:", ":8", "0:1", "1:0", "a:b", "1:2:3"] {
            assert!(text.parse::<ClientCounts>().is_err(), "{text}");
        }
    }

    #[test]
    fn formats_counts_rates_and_times() {
        assert_eq!(format_thousands(0), "0");
        assert_eq!(format_thousands(999), "999");
        assert_eq!(format_thousands(1000), "1,000");
        assert_eq!(format_thousands(12_345_678), "12,345,678");
        assert_eq!(format_rate(812.4), "812");
        assert_eq!(format_rate(7_904.0), "7.90k");
        assert_eq!(format_rate(3_214_000.0), "3.21M");
        assert_eq!(format_nanos(480.0), "480 ns");
        assert_eq!(format_nanos(1_480.0), "1.5 us");
        assert_eq!(format_nanos(126_400.0), "126 us");
        assert_eq!(format_nanos(3_200_000.0), "3.20 ms");
        assert_eq!(format_nanos(1_500_000_000.0), "1.50 s");
    }
}
