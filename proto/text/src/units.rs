//! Parses and prints sizes and durations with units: `64KiB`, `10MB`, `500ms`, `2m`.
//!
//! A value is one integer and one unit, so it is unambiguous. Zero needs no unit.

/// Size units. Printing picks the first that divides exactly, so binary units come first.
const SIZES: &[(&str, u64)] = &[
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("KB", 1_000),
    ("B", 1),
];

/// Duration units in milliseconds, largest first.
const DURATIONS: &[(&str, u64)] = &[
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
    ("ms", 1),
];

/// Reason why a size or duration cannot be parsed.
#[derive(Debug, PartialEq, Eq)]
pub enum BadQuantity {
    /// The text does not start with an integer.
    NotANumber,
    /// A nonzero number without a unit.
    NoUnit,
    UnknownUnit(String),
    /// The value overflows 64 bits.
    TooLarge,
}

/// Parses a size such as `64KiB` into bytes.
pub fn parse_size(text: &str) -> Result<u64, BadQuantity> {
    parse(text, SIZES)
}

/// Parses a duration such as `2s` into milliseconds.
pub fn parse_duration_ms(text: &str) -> Result<u64, BadQuantity> {
    parse(text, DURATIONS)
}

/// Formats a size in the largest unit that is exact, preferring binary units.
pub fn print_size(bytes: u64) -> String {
    print(bytes, SIZES)
}

/// Formats a duration in the largest unit that is exact, up to hours: older releases do not read days.
pub fn print_duration(ms: u64) -> String {
    print(ms, &DURATIONS[1..])
}

fn parse(text: &str, units: &[(&str, u64)]) -> Result<u64, BadQuantity> {
    let split = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, unit) = text.split_at(split);
    if digits.is_empty() {
        return Err(BadQuantity::NotANumber);
    }
    let number: u64 = digits.parse().map_err(|_| BadQuantity::TooLarge)?;
    match unit.trim_start() {
        "" if number == 0 => Ok(0),
        "" => Err(BadQuantity::NoUnit),
        unit => match units.iter().find(|(name, _)| *name == unit) {
            Some((_, factor)) => number.checked_mul(*factor).ok_or(BadQuantity::TooLarge),
            None if unit.starts_with(['.', ',', '_']) => Err(BadQuantity::NotANumber),
            None => Err(BadQuantity::UnknownUnit(unit.to_owned())),
        },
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
            ("1.5MiB", NotANumber),
            ("1_000B", NotANumber),
            ("64", NoUnit),
            ("64 ", NoUnit),
            ("64kb", UnknownUnit("kb".into())),
            ("64K", UnknownUnit("K".into())),
            ("1s", UnknownUnit("s".into())),
            ("99999999999999999999B", TooLarge),
            ("99999999999999999GiB", TooLarge),
        ] {
            assert_eq!(parse_size(text), Err(why), "{text}");
        }
        assert_eq!(parse_duration_ms("1w"), Err(UnknownUnit("w".into())));
    }

    proptest! {
        #[test]
        fn printed_quantities_read_back(quantity: u64) {
            prop_assert_eq!(parse_size(&print_size(quantity)), Ok(quantity));
            prop_assert_eq!(parse_duration_ms(&print_duration(quantity)), Ok(quantity));
        }
    }
}
