//! RFC 3339 timestamps as Go writes and reads them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::civil::{Date, DateTime, date};

/// Go's zero time, used for a time that was never set.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";
const SECONDS_PER_DAY: i64 = 86_400;
const NANOS_PER_SECOND: i64 = 1_000_000_000;
/// The Gregorian calendar repeats every 400 years.
const DAYS_PER_400_YEARS: i64 = 146_097;
/// The Unix epoch as a zoneless `DateTime`, because jiff's `Timestamp` ends before the last day of the year 9999.
const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

/// Formats a time in RFC 3339 with as many fractional digits as needed: `2026-11-21T08:05:54.4936Z`. Times before 1970 are
/// clamped to 1970.
pub fn timestamp(time: SystemTime) -> String {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{}Z", EPOCH.saturating_add(since))
}

/// Formats nanoseconds since the Unix epoch. Zero means unset, and is written as Go's zero time.
pub fn format_nanos(nanos: u64) -> String {
    match nanos {
        0 => ZERO_TIME.to_owned(),
        nanos => timestamp(UNIX_EPOCH + Duration::from_nanos(nanos)),
    }
}

/// Parses an RFC 3339 timestamp. Times before 1970 count as unset.
///
/// The result is in nanoseconds since the Unix epoch, and at most `i64::MAX`. The syntax is checked here because jiff's parser
/// accepts other forms of ISO 8601, and rejects dates that clients may send.
pub fn parse(text: &str) -> Option<u64> {
    let (date, rest) = text.split_at_checked(10)?;
    let rest = rest.strip_prefix(['T', 't', ' '])?;
    let (clock, rest) = rest.split_at_checked(8)?;
    let [year, month, day] = parse_three_numbers(date, '-')?;
    let [hour, minute, second] = parse_three_numbers(clock, ':')?;
    if !(1..=12).contains(&month) || !(1..=31).contains(&day) || hour > 23 || minute > 59 || second > 60 {
        return None;
    }
    let (nanos, rest) = parse_fraction(rest)?;
    let offset = parse_utc_offset_seconds(rest)?;
    let seconds =
        days_since_epoch(year, month, day)? * SECONDS_PER_DAY + hour * 3600 + minute * 60 + second - offset;
    if seconds < 0 {
        return Some(0);
    }
    // Clients use the year 9999 for "forever".
    let nanos = seconds.saturating_mul(NANOS_PER_SECOND).saturating_add(nanos);
    u64::try_from(nanos).ok()
}

fn parse_three_numbers(text: &str, separator: char) -> Option<[i64; 3]> {
    let mut parts = text.split(separator).map(parse_digits);
    let numbers = [parts.next()??, parts.next()??, parts.next()??];
    parts.next().is_none().then_some(numbers)
}

fn parse_digits(text: &str) -> Option<i64> {
    let all = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    all.then(|| text.parse().ok()).flatten()
}

/// Parses optional fractional seconds such as `.123`. Returns the nanoseconds and the remaining text.
fn parse_fraction(text: &str) -> Option<(i64, &str)> {
    let Some(text) = text.strip_prefix('.') else {
        return Some((0, text));
    };
    let len = text.bytes().take_while(u8::is_ascii_digit).count();
    let significant = &text[..len.min(9)];
    let scale = 10_i64.pow(9 - significant.len() as u32);
    Some((parse_digits(significant)? * scale, &text[len..]))
}

fn parse_utc_offset_seconds(text: &str) -> Option<i64> {
    if text.eq_ignore_ascii_case("z") {
        return Some(0);
    }
    let (sign, clock) = match text.split_at_checked(1)? {
        ("+", clock) => (1, clock),
        ("-", clock) => (-1, clock),
        _ => return None,
    };
    let (hours, minutes) = clock.split_once(':')?;
    Some(sign * (parse_digits(hours)? * 3600 + parse_digits(minutes)? * 60))
}

/// Days from 1970-01-01 to a date. The day may exceed the length of its month, and the year may exceed jiff's range.
fn days_since_epoch(year: i64, month: i64, day: i64) -> Option<i64> {
    let first = Date::new((year % 400) as i16, month as i8, 1).ok()?;
    let days_to_first = first.duration_since(EPOCH.date()).as_secs() / SECONDS_PER_DAY;
    Some(year / 400 * DAYS_PER_400_YEARS + days_to_first + day - 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn unix_time(seconds: u64, nanos: u32) -> SystemTime {
        UNIX_EPOCH + Duration::new(seconds, nanos)
    }

    /// Converts days since 1970-01-01 to a Gregorian year, month and day.
    fn formatted_date(day: u64) -> (u64, u64, u64) {
        let text = timestamp(unix_time(day * 86_400, 0));
        let date = parse_three_numbers(&text[..10], '-').expect("a date");
        date.map(i64::unsigned_abs).into()
    }

    #[test]
    fn timestamps() {
        assert_eq!(timestamp(unix_time(0, 0)), "1970-01-01T00:00:00Z");
        assert_eq!(timestamp(unix_time(951_782_400, 0)), "2000-02-29T00:00:00Z");
        assert_eq!(
            timestamp(unix_time(1_795_248_354, 493_600_000)),
            "2026-11-21T08:05:54.4936Z"
        );
        assert_eq!(
            timestamp(unix_time(4_107_542_399, 1)),
            "2100-02-28T23:59:59.000000001Z"
        );
        assert_eq!(timestamp(unix_time(4_107_542_400, 0)), "2100-03-01T00:00:00Z");
    }

    #[test]
    fn extreme_times() {
        assert_eq!(format_nanos(0), ZERO_TIME);
        assert_eq!(format_nanos(u64::MAX), "2554-07-21T23:34:33.709551615Z");
        assert_eq!(timestamp(unix_time(253_402_300_799, 0)), "9999-12-31T23:59:59Z");
        for text in ["9999-12-31T23:59:59Z", "999999-1-1T00:00:00Z"] {
            assert_eq!(parse(text), Some(i64::MAX.unsigned_abs()), "{text}");
        }
        assert_eq!(parse("0000-01-01T00:00:00Z"), Some(0));
        assert_eq!(parse("2026-02-31T23:59:60Z"), parse("2026-03-04T00:00:00Z"));
    }

    #[test]
    fn offsets_and_fractional_seconds_parse() {
        let nanos = parse;
        assert_eq!(nanos("1970-01-01T00:00:00Z"), Some(0));
        assert_eq!(
            nanos("2026-11-21T08:05:54.4936Z"),
            Some(1_795_248_354_493_600_000)
        );
        assert_eq!(
            nanos("2026-11-21T10:05:54.4936+02:00"),
            Some(1_795_248_354_493_600_000)
        );
        assert_eq!(nanos("2000-02-29T00:00:00z"), Some(951_782_400_000_000_000));
        assert_eq!(nanos(ZERO_TIME), Some(0));
    }

    #[test]
    fn invalid_timestamps_are_rejected() {
        for text in [
            "",
            "2026-11-21",
            "2026-11-21T08:05:54",
            "2026-13-21T08:05:54Z",
            "2026-11-21T8:05:54Z",
            "ä",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn the_next_day_is_the_next_date(day in 0_u64..200_000) {
            let (year, month, date) = formatted_date(day);
            let next = formatted_date(day + 1);
            let leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
            let last = match month {
                2 => 28 + u64::from(leap),
                4 | 6 | 9 | 11 => 30,
                _ => 31,
            };
            let expected = match (month, date == last) {
                (12, true) => (year + 1, 1, 1),
                (_, true) => (year, month + 1, 1),
                (_, false) => (year, month, date + 1),
            };
            prop_assert_eq!(next, expected);
        }

        #[test]
        fn timestamps_round_trip(nanos in 1_u64..9_000_000_000_000_000_000) {
            prop_assert_eq!(parse(&format_nanos(nanos)), Some(nanos));
        }

        #[test]
        fn parsing_never_panics(text in "\\PC{0,40}") {
            let _ = parse(&text);
        }
    }
}
