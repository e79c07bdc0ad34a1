//! Durations as Go's `time.ParseDuration` reads and prints them: `1h30m`, `2.5s`, `100ms`, `-1s`.

use std::time::Duration;

const MICROSECOND: u64 = 1_000;
const MILLISECOND: u64 = 1_000 * MICROSECOND;
/// One second in nanoseconds.
pub const SECOND: i64 = 1_000_000_000;
const MINUTE: u64 = 60 * SECOND as u64;
const HOUR: u64 = 60 * MINUTE;

/// Parses a Go duration into nanoseconds. Errors use Go's wording.
pub fn parse(text: &str) -> Result<i64, String> {
    let invalid = || format!("time: invalid duration {text:?}");
    let negative = text.starts_with('-');
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    let mut total: u64 = 0;
    while !rest.is_empty() {
        let (number, unit, after) = split_term(rest);
        if !number.bytes().any(|byte| byte.is_ascii_digit()) {
            return Err(invalid());
        }
        if unit.is_empty() {
            return Err(format!("time: missing unit in duration {text:?}"));
        }
        let unit_ns =
            unit_ns(unit).ok_or_else(|| format!("time: unknown unit {unit:?} in duration {text:?}"))?;
        total = scale_to_ns(number, unit_ns)
            .and_then(|part| total.checked_add(part))
            .ok_or_else(invalid)?;
        rest = after;
    }
    let total = i64::try_from(total).map_err(|_| invalid())?;
    Ok(if negative { -total } else { total })
}

/// Nanoseconds of a duration in a message header or an acknowledgement; `None` if it is invalid or has a minus sign.
///
/// Unlike [`parse`], this sums in floating point, so the two can round differently. Replicas compute TTLs and schedules with it,
/// so its results must not change between versions.
pub fn parse_unsigned(text: &str) -> Option<u64> {
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Some(0);
    }
    if rest.is_empty() {
        return None;
    }
    let mut nanos = 0.0;
    while !rest.is_empty() {
        let (number, unit, after) = split_term(rest);
        nanos += number.parse::<f64>().ok()? * unit_ns(unit)? as f64;
        rest = after;
    }
    (nanos < i64::MAX as f64).then_some(nanos as u64)
}

/// Splits `1h30m` into its first number, that number's unit, and the remainder.
pub(crate) fn split_term(rest: &str) -> (&str, &str, &str) {
    let (number, after) = rest.split_at(number_len(rest));
    let unit_end = after
        .find(|c: char| c.is_ascii_digit() || c == '.')
        .unwrap_or(after.len());
    let (unit, after) = after.split_at(unit_end);
    (number, unit, after)
}

/// Returns the length of the leading decimal number: digits with at most one point.
fn number_len(text: &str) -> usize {
    let is_not_digit = |c: char| !c.is_ascii_digit();
    let integer = text.find(is_not_digit).unwrap_or(text.len());
    match text[integer..].strip_prefix('.') {
        Some(fraction) => integer + 1 + fraction.find(is_not_digit).unwrap_or(fraction.len()),
        None => integer,
    }
}

pub(crate) fn unit_ns(unit: &str) -> Option<u64> {
    Some(match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => MICROSECOND,
        "ms" => MILLISECOND,
        "s" => SECOND as u64,
        "m" => MINUTE,
        "h" => HOUR,
        _ => return None,
    })
}

fn scale_to_ns(number: &str, unit_ns: u64) -> Option<u64> {
    let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
    let integer: u64 = if integer.is_empty() {
        0
    } else {
        integer.parse().ok()?
    };
    let fraction: f64 = format!("0.{fraction}0").parse().ok()?;
    integer
        .checked_mul(unit_ns)?
        .checked_add((fraction * unit_ns as f64) as u64)
}

/// Formats a duration as Go does: `2m0s`, `1.5s`, `300ms`.
pub fn format_nanos(ns: i64) -> String {
    let sign = if ns < 0 { "-" } else { "" };
    sign.to_owned() + &format(Duration::from_nanos(ns.unsigned_abs()))
}

/// Formats a duration like Go's `Duration.String`: `741µs`, `5.52203ms`, `2.5s`, `1m0.5s`.
pub fn format(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    match nanos {
        0 => "0s".into(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => decimal(nanos, 3, "µs"),
        1_000_000..1_000_000_000 => decimal(nanos, 6, "ms"),
        _ => {
            let seconds = duration.as_secs();
            let rest = format!(
                "{}{}s",
                seconds % 60,
                fraction(u128::from(duration.subsec_nanos()), 9)
            );
            match (seconds / 3600, seconds / 60 % 60) {
                (0, 0) => rest,
                (0, minutes) => format!("{minutes}m{rest}"),
                (hours, minutes) => format!("{hours}h{minutes}m{rest}"),
            }
        }
    }
}

fn decimal(nanos: u128, digits: u32, unit: &str) -> String {
    let scale = 10_u128.pow(digits);
    format!(
        "{}{}{unit}",
        nanos / scale,
        fraction(nanos % scale, digits as usize)
    )
}

/// Formats `part` as a fraction with `digits` decimals, without trailing zeros. Empty for 0.
fn fraction(part: u128, digits: usize) -> String {
    if part == 0 {
        return String::new();
    }
    format!(".{part:0digits$}").trim_end_matches('0').into()
}

/// Converts nanoseconds to milliseconds, rounding up. Negative values become 0.
pub fn to_ms(ns: i64) -> u64 {
    u64::try_from(ns).map_or(0, |ns| ns.div_ceil(MILLISECOND))
}

/// Converts fractional seconds, the unit of nats-server's timeouts, to milliseconds, rounding up.
pub fn seconds_to_ms(seconds: f64) -> u64 {
    // The cast saturates: negative and NaN become 0.
    (seconds * 1000.0).ceil() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_reads_them() {
        for (text, ns) in [
            ("0", 0),
            ("2s", 2 * SECOND),
            ("100ms", SECOND / 10),
            ("1h30m", 5400 * SECOND),
            ("1.5s", 3 * SECOND / 2),
            (".5m", 30 * SECOND),
            ("-1s", -SECOND),
            ("+1us", 1_000),
            ("1µs2ns", 1_002),
        ] {
            assert_eq!(parse(text), Ok(ns), "{text}");
        }
        for (text, error) in [
            ("abc", "time: invalid duration \"abc\""),
            ("", "time: invalid duration \"\""),
            ("5", "time: missing unit in duration \"5\""),
            ("5x", "time: unknown unit \"x\" in duration \"5x\""),
            ("1..2s", "time: missing unit in duration \"1..2s\""),
            (".s", "time: invalid duration \".s\""),
            ("9999999h", "time: invalid duration \"9999999h\""),
        ] {
            assert_eq!(parse(text), Err(error.into()), "{text}");
        }
    }

    #[test]
    fn durations_are_printed_as_go_prints_them() {
        for (ns, text) in [
            (0, "0s"),
            (15, "15ns"),
            (1_500, "1.5µs"),
            (SECOND / 10, "100ms"),
            (SECOND, "1s"),
            (180 * SECOND, "3m0s"),
            (5400 * SECOND + SECOND / 2, "1h30m0.5s"),
            (-SECOND, "-1s"),
        ] {
            assert_eq!(format_nanos(ns), text);
        }
    }

    #[test]
    fn formats_each_magnitude() {
        let formatted = |nanos| format(Duration::from_nanos(nanos));
        assert_eq!(formatted(0), "0s");
        assert_eq!(formatted(7), "7ns");
        assert_eq!(formatted(1_100), "1.1µs");
        assert_eq!(formatted(5_522_030), "5.52203ms");
        assert_eq!(formatted(2_500_000_000), "2.5s");
        assert_eq!(formatted(60_000_000_000), "1m0s");
        assert_eq!(formatted(3_600_000_000_001), "1h0m0.000000001s");
    }

    #[test]
    fn units_add_up() {
        assert_eq!(parse_unsigned("1h1m1.5s"), Some(3_661_500_000_000));
        assert_eq!(parse_unsigned("250ms"), Some(250_000_000));
        assert_eq!(parse_unsigned("1µs2us"), Some(3_000));
        assert_eq!(parse_unsigned("0"), Some(0));
        for text in ["", "5", "s", "1x", "-1s", ".s", "1.2.3s"] {
            assert_eq!(parse_unsigned(text), None, "{text}");
        }
    }

    #[test]
    fn unsigned_durations_keep_their_floating_point_rounding() {
        assert_eq!(parse("2.05m"), Ok(123 * SECOND));
        assert_eq!(parse_unsigned("2.05m"), Some(122_999_999_999));
    }

    #[test]
    fn milliseconds_round_up() {
        assert_eq!((to_ms(1), to_ms(-5), to_ms(2 * SECOND)), (1, 0, 2000));
        assert_eq!(
            (seconds_to_ms(0.5), seconds_to_ms(-1.0), seconds_to_ms(f64::NAN)),
            (500, 0, 0)
        );
    }
}
