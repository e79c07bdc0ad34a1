//! Exact JSON numbers. An exponent is never expanded, so the work depends only on the number of digits.

use std::cmp::Ordering;
use std::{fmt, iter};

use num_bigint::BigUint;

use crate::budget::{Budget, Outcome, STEP_COST};

/// Larger exponents are clamped to this value.
const MAX_EXPONENT: i64 = 10_i64.pow(18);
/// The number of decimal digits that always fit in a `u64`.
const WORD_DIGITS: usize = 19;

/// `digits` times ten to the power of `exponent`. Equal numbers have equal fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decimal {
    is_negative: bool,
    /// The significant digits, without leading and trailing zeros. Empty for the number zero.
    digits: String,
    exponent: i64,
}

impl Decimal {
    /// Converts a valid JSON number.
    pub fn new(literal: &str) -> Self {
        let (mantissa, exponent) = literal.split_once(['e', 'E']).unwrap_or((literal, "0"));
        let exponent = exponent.parse().unwrap_or(if exponent.starts_with('-') {
            i64::MIN
        } else {
            i64::MAX
        });
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let padded = [whole.trim_start_matches('-'), fraction].concat();
        let digits = padded.trim_matches('0');
        if digits.is_empty() {
            return Self::default();
        }
        let zeros = padded.len() - padded.trim_end_matches('0').len();
        Self {
            is_negative: whole.starts_with('-'),
            digits: digits.to_owned(),
            exponent: exponent.clamp(-MAX_EXPONENT, MAX_EXPONENT) + zeros as i64 - fraction.len() as i64,
        }
    }

    pub fn digit_count(&self) -> usize {
        self.digits.len()
    }

    pub fn is_integer(&self) -> bool {
        self.exponent >= 0
    }

    pub fn is_positive(&self) -> bool {
        self.sign() > 0
    }

    /// Whether this number is an integer multiple of `factor`, which must be positive.
    pub fn is_multiple_of(&self, factor: &Self, budget: &Budget) -> Outcome<bool> {
        budget.spend(factor.digits.len())?;
        if self.digits.is_empty() || self.exponent < factor.exponent {
            return Ok(self.digits.is_empty());
        }
        // Cap the trailing zeros: each adds the prime factors 2 and 5, and `factor` has fewer than four of either per digit.
        let zeros = (self.exponent - factor.exponent).min(4 * factor.digits.len() as i64) as usize;
        let words = 1 + factor.digits.len() / WORD_DIGITS;
        budget.spend(8 * STEP_COST + (self.digits.len() + zeros + factor.digits.len()) * (8 + words))?;
        let Ok(divisor) = factor.digits.parse::<BigUint>() else {
            return Ok(false);
        };
        let dividend = Vec::from_iter(self.digits.bytes().chain(iter::repeat_n(b'0', zeros)));
        let remainder = dividend
            .chunks(WORD_DIGITS)
            .fold(BigUint::ZERO, |remainder, chunk| {
                let word = chunk
                    .iter()
                    .fold(0, |word, digit| word * 10 + u64::from(digit - b'0'));
                (remainder * 10_u64.pow(chunk.len() as u32) + word) % &divisor
            });
        Ok(remainder == BigUint::ZERO)
    }

    fn sign(&self) -> i8 {
        if self.is_negative {
            -1
        } else {
            i8::from(!self.digits.is_empty())
        }
    }

    /// The position of the decimal point, counted from the first digit.
    fn point(&self) -> i64 {
        self.digits.len() as i64 + self.exponent
    }
}

impl From<usize> for Decimal {
    fn from(count: usize) -> Self {
        Self::new(&count.to_string())
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Self) -> Ordering {
        let magnitude = (self.point(), &self.digits).cmp(&(other.point(), &other.digits));
        self.sign().cmp(&other.sign()).then(if self.is_negative {
            magnitude.reverse()
        } else {
            magnitude
        })
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Prints a canonical JSON number, the same for equal values. Schema GUIDs depend on this format, so it must not change.
impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { digits, exponent, .. } = self;
        let sign = if self.is_negative { "-" } else { "" };
        match (*exponent, self.point()) {
            _ if digits.is_empty() => f.write_str("0"),
            (0..=20, _) => write!(f, "{sign}{digits}{}", "0".repeat(*exponent as usize)),
            (..0, point @ 1..) => {
                let (whole, fraction) = digits.split_at(point as usize);
                write!(f, "{sign}{whole}.{fraction}")
            }
            (_, point @ -6..=0) => write!(f, "{sign}0.{}{digits}", "0".repeat(-point as usize)),
            _ => write!(f, "{sign}{digits}e{exponent}"),
        }
    }
}
