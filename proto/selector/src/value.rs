//! Runtime values of selector expressions, with comparison and arithmetic.

use std::cmp::Ordering;

/// Longer header values are not treated as numbers, because every comparison would parse them again.
const MAX_NUMBER_BYTES: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    /// A header value, converted to the type of the other operand.
    Header(&'a str),
    Text(&'a str),
    /// A string that can also be less or greater than another.
    OrderedText(&'a str),
    /// A value that exists, but cannot be compared.
    Opaque,
    Integer(i64),
    Float(f64),
    Bool(bool),
}

impl<'a> Value<'a> {
    pub(super) fn text(self) -> Option<&'a str> {
        match self {
            Self::Header(text) | Self::Text(text) | Self::OrderedText(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn as_bool(self) -> Option<bool> {
        match self {
            Self::Bool(value) => Some(value),
            Self::Header(text) if text.eq_ignore_ascii_case("true") => Some(true),
            Self::Header(text) if text.eq_ignore_ascii_case("false") => Some(false),
            _ => None,
        }
    }

    pub(super) fn number(self) -> Option<Self> {
        match self {
            Self::Integer(_) | Self::Float(_) => Some(self),
            Self::Header(text) if text.len() <= MAX_NUMBER_BYTES => number(text),
            _ => None,
        }
    }

    fn float(self) -> Option<f64> {
        match self.number()? {
            Self::Integer(number) => Some(number as f64),
            Self::Float(number) => Some(number),
            _ => None,
        }
    }
}

/// Parses a decimal number with an optional sign, fraction and exponent.
pub(super) fn number(text: &str) -> Option<Value<'static>> {
    if let Ok(integer) = text.parse() {
        return Some(Value::Integer(integer));
    }
    // Rust's parser also accepts `inf` and `nan`, which must be refused here.
    let is_decimal = text
        .bytes()
        .all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-'));
    let float = text
        .parse::<f64>()
        .ok()
        .filter(|float| is_decimal && float.is_finite())?;
    Some(Value::Float(float))
}

/// Compares two values; `None` is unknown. Strings and booleans have equality but no order.
pub(super) fn compare(left: Value<'_>, right: Value<'_>) -> Option<Comparison> {
    match (left, right) {
        (Value::Bool(_), _) | (_, Value::Bool(_)) => {
            Some(Comparison::equality(left.as_bool()? == right.as_bool()?))
        }
        (Value::OrderedText(_), _) | (_, Value::OrderedText(_)) => {
            Some(Comparison::Ordered(left.text()?.cmp(right.text()?)))
        }
        (Value::Header(left), Value::Text(right))
        | (Value::Text(left), Value::Header(right) | Value::Text(right)) => {
            Some(Comparison::equality(left == right))
        }
        (Value::Header(a), Value::Header(b)) => {
            Some(compare_numbers(left, right).unwrap_or(Comparison::equality(a == b)))
        }
        _ => compare_numbers(left, right),
    }
}

fn compare_numbers(left: Value<'_>, right: Value<'_>) -> Option<Comparison> {
    let ordering = match (left.number()?, right.number()?) {
        (Value::Integer(left), Value::Integer(right)) => left.cmp(&right),
        (left, right) => left.float()?.partial_cmp(&right.float()?)?,
    };
    Some(Comparison::Ordered(ordering))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    Ordered(Ordering),
    /// Unequal and unordered.
    Different,
}

impl Comparison {
    fn equality(is_equal: bool) -> Self {
        if is_equal {
            Self::Ordered(Ordering::Equal)
        } else {
            Self::Different
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

impl Arithmetic {
    /// Returns `None` if an operand is not a number, or on overflow or division by zero.
    pub(super) fn apply(self, left: Value<'_>, right: Value<'_>) -> Option<Value<'static>> {
        if let (Value::Integer(left), Value::Integer(right)) = (left.number()?, right.number()?) {
            let result = match self {
                Self::Add => left.checked_add(right),
                Self::Subtract => left.checked_sub(right),
                Self::Multiply => left.checked_mul(right),
                Self::Divide => left.checked_div(right),
                Self::Remainder => left.checked_rem(right),
            };
            return result.map(Value::Integer);
        }
        let left = left.float()?;
        let right = right.float()?;
        let result = match self {
            Self::Add => left + right,
            Self::Subtract => left - right,
            Self::Multiply => left * right,
            Self::Divide => left / right,
            Self::Remainder => return None,
        };
        result.is_finite().then_some(Value::Float(result))
    }
}
