//! The grammar of sizes and durations in flags and files: `64KiB`, `1.5TB`, `500ms`, `1h30m`. Only zero needs no unit.
//!
//! The console's `ui/lib/form.ts` and the chart's schema repeat it.

use std::time::Duration;

use bytesize::ParseOptions;

use crate::duration::{split_term, unit_ns};

const NS_PER_MS: u128 = 1_000_000;
const NS_PER_DAY: u64 = 86_400_000_000_000;

/// The size units that are printed. The first that divides exactly is used.
const SIZES: &[(&str, u64)] = &[
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("KB", 1_000),
    ("B", 1),
];

/// The duration units that are printed, in milliseconds.
const DURATIONS: &[(&str, u64)] = &[("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Reason why a size or duration cannot be parsed.
#[derive(Debug, PartialEq, Eq)]
pub enum BadQuantity {
    /// The text does not start with a decimal number.
    NotANumber,
    /// A nonzero number without a unit.
    NoUnit,
    UnknownUnit(String),
    TooLarge,
    /// A fraction of a millisecond, where milliseconds are counted.
    TooPrecise,
}

/// Parses a size such as `64KiB` into bytes. `1G` is refused, because programs disagree on its meaning.
pub fn parse_size(text: &str) -> Result<u64, BadQuantity> {
    let text = text.trim();
    if text == "0" {
        return Ok(0);
    }
    let unit = Term::split(text)?.unit;
    match ParseOptions::default().reject_short_units().parse(text) {
        // The library saturates.
        Ok(size) if size.as_u64() == u64::MAX => Err(BadQuantity::TooLarge),
        Ok(size) => Ok(size.as_u64()),
        Err(_) => Err(BadQuantity::UnknownUnit(unit.to_owned())),
    }
}

/// Parses a duration such as `2s`, `1.5h` or `1d 12h`: Go's grammar with days and spaces, and without negative values.
///
/// `humantime` would read `5M` as five months, and refuse some of Go's fractions.
pub fn parse_duration(text: &str) -> Result<Duration, BadQuantity> {
    let mut rest = text.strip_prefix('+').unwrap_or(text).trim();
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    let mut total = Duration::ZERO;
    loop {
        let term = Term::split(rest)?;
        total = total.checked_add(term.duration()?).ok_or(BadQuantity::TooLarge)?;
        rest = term.rest;
        if rest.is_empty() {
            return Ok(total);
        }
    }
}

/// Like [`parse_duration`], in whole milliseconds.
pub fn parse_duration_ms(text: &str) -> Result<u64, BadQuantity> {
    let duration = parse_duration(text)?;
    if !duration.as_nanos().is_multiple_of(NS_PER_MS) {
        return Err(BadQuantity::TooPrecise);
    }
    duration.as_millis().try_into().map_err(|_| BadQuantity::TooLarge)
}

/// Formats a size in the largest unit that is exact, preferring binary units.
pub fn print_size(bytes: u64) -> String {
    print(bytes, SIZES)
}

/// Formats a duration in the largest unit that is exact, up to hours.
pub fn print_duration(ms: u64) -> String {
    print(ms, DURATIONS)
}

/// The first number of a text, its unit, and what follows.
struct Term<'a> {
    number: &'a str,
    unit: &'a str,
    rest: &'a str,
}

impl<'a> Term<'a> {
    fn split(text: &'a str) -> Result<Self, BadQuantity> {
        let (number, unit, rest) = split_term(text);
        let unit = unit.trim();
        if matches!(number, "" | ".") || unit.starts_with([',', '_']) {
            Err(BadQuantity::NotANumber)
        } else if unit.is_empty() {
            Err(BadQuantity::NoUnit)
        } else {
            Ok(Self { number, unit, rest })
        }
    }

    fn duration(&self) -> Result<Duration, BadQuantity> {
        let unit = match self.unit {
            "d" => NS_PER_DAY,
            unit => unit_ns(unit).ok_or_else(|| BadQuantity::UnknownUnit(unit.to_owned()))?,
        };
        // Scale in integers: in floating point, `0.29s` is not a whole number of milliseconds.
        let (whole, fraction) = self.number.split_once('.').unwrap_or((self.number, ""));
        let digits = fraction.bytes().rev().map(|digit| u64::from(digit - b'0'));
        let fraction_ns = digits.fold(0, |carry, digit| (digit * unit + carry) / 10);
        let whole: u64 = format!("0{whole}").parse().map_err(|_| BadQuantity::TooLarge)?;
        let ns = u128::from(whole) * u128::from(unit) + u128::from(fraction_ns);
        if ns > Duration::MAX.as_nanos() {
            return Err(BadQuantity::TooLarge);
        }
        Ok(Duration::from_nanos_u128(ns))
    }
}

fn print(quantity: u64, units: &[(&str, u64)]) -> String {
    let exact = units
        .iter()
        .find(|(_, factor)| quantity != 0 && quantity.is_multiple_of(*factor));
    match exact.or(units.last()) {
        Some((name, factor)) => format!("{}{name}", quantity / factor),
        None => quantity.to_string(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn parses_sizes_and_durations() {
        for (text, bytes) in [
            ("0", 0),
            ("0B", 0),
            ("1B", 1),
            ("64KiB", 65_536),
            ("64 KiB", 65_536),
            ("10MB", 10_000_000),
            ("1MiB", 1 << 20),
            ("2GiB", 2 << 30),
            ("3KB", 3_000),
            ("1GB", 1_000_000_000),
            ("5TB", 5_000_000_000_000),
            ("1.5 TiB", 3 << 39),
            ("64kb", 64_000),
            ("2Gi", 2 << 30),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for (text, ms) in [
            ("0", 0),
            ("500ms", 500),
            ("2s", 2_000),
            ("2m", 120_000),
            ("1h", 3_600_000),
            ("7d", 604_800_000),
            ("1h30m", 5_400_000),
            ("1 d 12 h", 129_600_000),
            ("0.29s", 290),
            (".5m", 30_000),
        ] {
            assert_eq!(parse_duration_ms(text), Ok(ms), "{text}");
        }
    }

    #[test]
    fn invalid_quantities_report_the_reason() {
        use BadQuantity::*;
        for (text, why) in [
            ("", NotANumber),
            ("-1B", NotANumber),
            ("many", NotANumber),
            ("1,5MiB", NotANumber),
            ("1_000B", NotANumber),
            ("64", NoUnit),
            ("64 ", NoUnit),
            ("64K", UnknownUnit("K".into())),
            ("1s", UnknownUnit("s".into())),
            ("99999999999999999999B", TooLarge),
            ("99999999999999999GiB", TooLarge),
        ] {
            assert_eq!(parse_size(text), Err(why), "{text}");
        }
        for (text, why) in [
            ("", NotANumber),
            ("-1s", NotANumber),
            ("1h30", NoUnit),
            ("1 0s", NoUnit),
            ("5M", UnknownUnit("M".into())),
            ("1.5ms", TooPrecise),
            ("9999999999999999999d", TooLarge),
        ] {
            assert_eq!(parse_duration_ms(text), Err(why), "{text}");
        }
    }

    proptest! {
        #[test]
        fn printed_quantities_read_back(quantity in 0..u64::MAX) {
            prop_assert_eq!(parse_size(&print_size(quantity)), Ok(quantity));
            prop_assert_eq!(parse_duration_ms(&print_duration(quantity)), Ok(quantity));
        }
    }
}
