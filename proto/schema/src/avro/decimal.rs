//! Converts Avro's decimals between big-endian two's complement and the text of a JSON number.

use num_bigint::{BigInt, Sign};

use crate::budget::{Budget, Outcome, ensure, mismatch};
use crate::wire::{put_zigzag, take, take_size, take_zigzag};

/// Maximum size of a decimal to convert. Conversion takes quadratic time, so a longer number is left as bytes.
const MAX_BYTES: usize = 16 << 10;
const MAX_DIGITS: i64 = 40_000;
/// Maximum leading zeros after the decimal point. A number that needs more is printed with an exponent.
const MAX_LEADING_ZEROS: i64 = 40;

/// Whether a decimal of this precision is valid for `bytes`, or for a `fixed` of this size.
pub fn fits(precision: u32, size: Option<usize>) -> bool {
    let max_digits = |size| (8.0 * size as f64 - 1.0) * std::f64::consts::LOG10_2;
    precision > 0 && size.is_none_or(|size| f64::from(precision) <= max_digits(size))
}

pub fn show(unscaled: &[u8], scale: i64, budget: &Budget) -> Option<String> {
    if !(1..=MAX_BYTES).contains(&unscaled.len()) {
        return None;
    }
    charge(unscaled.len(), budget).ok()?;
    let number = BigInt::from_signed_bytes_be(unscaled);
    let sign = if number.sign() == Sign::Minus { "-" } else { "" };
    let digits = number.magnitude().to_string();
    if scale < 0 || scale > digits.len() as i64 + MAX_LEADING_ZEROS {
        return Some(format!("{sign}{digits}e{}", -scale));
    }
    let scale = scale as usize;
    let mut digits = "0".repeat((scale + 1).saturating_sub(digits.len())) + &digits;
    if scale > 0 {
        digits.insert(digits.len() - scale, '.');
    }
    Some(format!("{sign}{digits}"))
}

/// Shows a `big-decimal`, which holds the unscaled number as `bytes` and then the scale as an `int`.
pub fn show_with_own_scale(mut bytes: &[u8], budget: &Budget) -> Option<String> {
    let size = take_size(&mut bytes).ok()?;
    let unscaled = take(&mut bytes, size).ok()?;
    let scale = i32::try_from(take_zigzag(&mut bytes).ok()?).ok()?;
    show(unscaled, scale.into(), budget).filter(|_| bytes.is_empty())
}

/// Converts a JSON number to a decimal's unscaled bytes. `size` is the length of a `fixed` type. Fails instead of rounding.
pub fn read(
    text: &str,
    precision: u32,
    scale: i64,
    size: Option<usize>,
    budget: &Budget,
) -> Outcome<Vec<u8>> {
    budget.spend(text.len())?;
    let (all_digits, own_scale) = split(text)?;
    let significant = all_digits.trim_start_matches('0');
    let digits = significant.trim_end_matches('0');
    let mut number = BigInt::ZERO;
    if !digits.is_empty() {
        let zeros = (significant.len() - digits.len()) as i64 + scale - own_scale;
        ensure(
            zeros >= 0,
            format_args!("expected at most {scale} decimal places"),
        )?;
        let length = digits.len() as i64 + zeros;
        let allowed = MAX_DIGITS.min(precision.into());
        ensure(
            length <= allowed,
            format_args!("expected at most {allowed} digits, including {scale} decimal places"),
        )?;
        charge(length as usize / 2, budget)?;
        number = digits.parse::<BigInt>().map_err(mismatch)? * BigInt::from(10).pow(zeros as u32);
    }
    if text.starts_with('-') {
        number = -number;
    }
    let bytes = number.to_signed_bytes_be();
    let padding = size.unwrap_or_default().saturating_sub(bytes.len());
    budget.spend(padding)?;
    let sign = if number.sign() == Sign::Minus { 0xff } else { 0 };
    Ok([vec![sign; padding], bytes].concat())
}

/// Converts a JSON number to a `big-decimal` with as many decimal places as were written.
pub fn read_with_own_scale(text: &str, budget: &Budget) -> Outcome<Vec<u8>> {
    let (_, scale) = split(text)?;
    let unscaled = read(text, u32::MAX, scale, None, budget)?;
    let mut bytes = Vec::new();
    put_zigzag(&mut bytes, unscaled.len() as i64);
    bytes.extend(unscaled);
    put_zigzag(&mut bytes, i32::try_from(scale).map_err(mismatch)?.into());
    Ok(bytes)
}

/// Splits a JSON number into its digits and its scale.
fn split(text: &str) -> Outcome<(String, i64)> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let exponent: i32 = exponent
        .parse()
        .map_err(|_| mismatch("the exponent is out of range"))?;
    Ok((
        [whole.trim_start_matches('-'), fraction].concat(),
        fraction.len() as i64 - i64::from(exponent),
    ))
}

fn charge(bytes: usize, budget: &Budget) -> Outcome {
    budget.spend(bytes + bytes * bytes / 256)
}
