//! Signed decimal integers of any size. Parsing, adding and printing take linear time.

use std::fmt::{self, Write};
use std::ops::{Add, Neg};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Integer {
    is_negative: bool,
    /// Least significant first, without leading zeros.
    digits: Vec<i8>,
}

impl Integer {
    fn new(is_negative: bool, mut digits: Vec<i8>) -> Self {
        while digits.last() == Some(&0) {
            digits.pop();
        }
        Self {
            is_negative: is_negative && !digits.is_empty(),
            digits,
        }
    }

    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let ([b'+' | b'-', digits @ ..] | digits) = text;
        (!digits.is_empty() && digits.iter().all(u8::is_ascii_digit)).then(|| {
            let digits = digits.iter().rev().map(|digit| (digit - b'0') as i8);
            Self::new(text.starts_with(b"-"), digits.collect())
        })
    }

    pub(super) fn digit_count(&self) -> usize {
        self.digits.len()
    }
}

impl Neg for Integer {
    type Output = Self;

    fn neg(self) -> Self {
        Self::new(!self.is_negative, self.digits)
    }
}

impl Add for Integer {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let order = self.digits.len().cmp(&other.digits.len());
        let order = order.then_with(|| self.digits.iter().rev().cmp(other.digits.iter().rev()));
        let (mut large, small) = if order.is_ge() {
            (self, other)
        } else {
            (other, self)
        };
        let sign = if large.is_negative == small.is_negative {
            1
        } else {
            -1
        };
        let mut carry = 0;
        for (at, digit) in large.digits.iter_mut().enumerate() {
            let sum: i8 = *digit + sign * small.digits.get(at).copied().unwrap_or(0) + carry;
            (carry, *digit) = (sum.div_euclid(10), sum.rem_euclid(10));
        }
        large.digits.push(carry);
        Self::new(large.is_negative, large.digits)
    }
}

impl fmt::Display for Integer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.digits.is_empty() {
            return f.write_char('0');
        }
        if self.is_negative {
            f.write_char('-')?;
        }
        self.digits
            .iter()
            .rev()
            .try_for_each(|digit| f.write_char(char::from(b'0' + *digit as u8)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Integer;

    proptest! {
        #[test]
        fn agrees_with_i128(a: i128, b: i128, shift_a in 2..128_u32, shift_b in 2..128_u32) {
            let a = a >> shift_a;
            let b = b >> shift_b;
            let parse = |number: i128| Integer::parse(format!("{number:+05}").as_bytes()).unwrap();
            prop_assert_eq!((parse(a) + parse(b)).to_string(), (a + b).to_string());
            prop_assert_eq!((parse(a) + -parse(b)).to_string(), (a - b).to_string());
        }
    }

    #[test]
    fn rejects_other_text() {
        for text in ["", "+", "-", "--1", "1.0", "1e3", " 1", "1_0"] {
            assert_eq!(Integer::parse(text.as_bytes()), None, "{text}");
        }
    }
}
