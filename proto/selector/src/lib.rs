//! Message selectors: conditions on headers, in the SQL-92 subset that JMS uses.
//!
//! ```text
//! kind = 'book' AND (price BETWEEN 5 AND 9.5 OR NOT sold) AND "content-type" LIKE 'text/%'
//! ```
//!
//! | condition | notes |
//! |---|---|
//! | `a = 1`, `<>`, `<`, `<=`, `>`, `>=` | strings and booleans support only `=` and `<>` |
//! | `a [NOT] BETWEEN 1 AND 2` | inclusive |
//! | `a [NOT] IN ('x', 'y')` | strings or numbers |
//! | `a [NOT] LIKE 'x_%' [ESCAPE '\']` | `_` matches one character, `%` any number |
//! | `a IS [NOT] NULL` | the header is missing (or present) |
//! | `NOT`, `AND`, `OR`, `+`, `-`, `*`, `/`, `(`, `)` | |
//!
//! Identifiers are header names. A name needs double quotes if it is a keyword or has characters other than letters, digits, `_`
//! and `$`. A quote inside quotes is doubled. Header values are strings, converted according to the other operand:
//!
//! | other operand | the header is read as |
//! |---|---|
//! | a string | a string |
//! | a number | a number |
//! | `TRUE`, `FALSE`, or the header is itself a condition | `true` or `false`, case-insensitively |
//! | another header | a number if both are numeric, otherwise a string |
//!
//! A failed conversion, a missing header, a division by zero or an overflow makes a comparison *unknown*, as in SQL's
//! three-valued logic. `NOT` of unknown is unknown; so are `AND` and `OR` unless another operand decides. A message is not
//! selected if the result is unknown.
//!
//! [`Selector::matches_typed`] is for headers that have types, which are not converted. [`Dialect::Amqp`] changes the syntax.

mod expression;
mod parse;
mod pattern;
#[cfg(test)]
mod tests;
mod token;
mod value;

use thiserror::Error;

use expression::Expression;
pub use value::Value;

/// Maximum length of a selector.
pub const MAX_BYTES: usize = 64 << 10;

/// Maximum nesting depth of parentheses, `NOT`s and unary signs.
pub const MAX_DEPTH: usize = 64;
/// Maximum number of full passes over header values that evaluating one selector may need (for `LIKE`, or to compare two
/// headers). Bounds the cost per message.
pub const MAX_SCANS: usize = 64;

/// A syntax or type error in a selector.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("selector, character {position}: {what}")]
pub struct SelectorError {
    /// Character position, counted from 1.
    pub position: usize,
    pub what: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    Jms,
    /// AMQP filter expressions. Names may contain dots, and are quoted in square brackets. Double quotes enclose strings, which
    /// have an order. `!=` and `%` are operators, and [`CURRENT_TIME`] is a name.
    Amqp,
}

/// The name under which [`Dialect::Amqp`] looks up the function `UTC()`.
pub const CURRENT_TIME: &str = "UTC()";

#[derive(Clone, Debug, PartialEq)]
pub struct Selector {
    condition: Expression,
    names: Vec<String>,
}

impl Selector {
    /// # Errors
    /// The first error and its position. Type errors such as `'a' + 1` are included.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        Self::parse_dialect(text, Dialect::Jms)
    }

    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn parse_dialect(text: &str, dialect: Dialect) -> Result<Self, SelectorError> {
        parse::parse(text, dialect)
    }

    /// Whether the selector matches a message whose headers are looked up by `header`. Does not allocate.
    pub fn matches<'h>(&self, header: impl Fn(&str) -> Option<&'h str>) -> bool {
        self.matches_typed(|name| header(name).map(Value::Header))
    }

    /// Like [`matches`](Self::matches), for headers of any type.
    pub fn matches_typed<'h>(&self, header: impl Fn(&str) -> Option<Value<'h>>) -> bool {
        self.condition.evaluate(&header) == Some(true)
    }

    /// The header names in the selector.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str)
    }
}
