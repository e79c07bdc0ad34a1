//! Selectors: conditions over the headers of a message, in the part of SQL-92 that JMS took.
//!
//! ```text
//! kind = 'book' AND (price BETWEEN 5 AND 9.5 OR NOT sold) AND "content-type" LIKE 'text/%'
//! ```
//!
//! | condition | |
//! |---|---|
//! | `a = 1`, `<>`, `<`, `<=`, `>`, `>=` | texts and truth values have the first two only |
//! | `a [NOT] BETWEEN 1 AND 2` | both ends belong to it |
//! | `a [NOT] IN ('x', 'y')` | texts or numbers |
//! | `a [NOT] LIKE 'x_%' [ESCAPE '\']` | `_` is any character, `%` any number of them |
//! | `a IS [NOT] NULL` | the header is missing, or there |
//! | `NOT`, `AND`, `OR`, `+`, `-`, `*`, `/`, `(`, `)` | |
//!
//! Names are those of headers; one that has other characters than letters, digits, `_` and `$`, or that is a word of this
//! language, stands in double quotes. A quote within quotes is written twice. Headers are text, and what they are compared
//! with decides how they are read:
//!
//! | compared with | a header is |
//! |---|---|
//! | a text | its text |
//! | a number | the number that it reads as |
//! | `TRUE`, `FALSE`, or where a condition stands | `true` or `false`, in any case |
//! | another header | a number if both are, else its text |
//!
//! What can't be read so, a missing header, a division by zero and an overflow make the comparison *unknown*. `NOT` unknown is
//! unknown, `AND` and `OR` are unknown unless the other side decides; a message for which the whole is unknown is not
//! selected.

mod expression;
mod parse;
mod pattern;
#[cfg(test)]
mod tests;
mod token;
mod value;

use thiserror::Error;

use expression::Expression;

/// The longest selector.
pub const MAX_BYTES: usize = 64 << 10;

/// So many parentheses, `NOT`s and signs may stand within each other.
pub const MAX_DEPTH: usize = 64;
/// How often a selector may scan a whole header value, in `LIKE` or to compare two headers.
pub const MAX_SCANS: usize = 64;

/// A text that is no selector.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("selector, character {position}: {what}")]
pub struct SelectorError {
    /// Counted from 1.
    pub position: usize,
    pub what: String,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Selector {
    condition: Expression,
}

impl Selector {
    /// # Errors
    /// With the place of the first mistake. Also what could never be true for its types is one, as in `'a' + 1`.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        parse::parse(text).map(|condition| Self { condition })
    }

    /// Whether a message with these headers is selected. Nothing is allocated.
    pub fn matches<'h>(&self, header: impl Fn(&str) -> Option<&'h str>) -> bool {
        self.condition.holds(&header) == Some(true)
    }
}
