//! The syntax of subjects in claims.

use crate::{ensure, quoted};

pub(crate) fn is_valid(subject: &str) -> bool {
    !subject.contains(|character: char| character.is_ascii_whitespace())
        && !subject.split('.').any(str::is_empty)
        && !subject.split('.').rev().skip(1).any(|token| token == ">")
}

pub(crate) fn check(subject: &str) -> Result<(), String> {
    ensure(is_valid(subject), || {
        format!("invalid subject {}", quoted(subject))
    })
}

pub(crate) fn has_wildcards(subject: &str) -> bool {
    subject.split('.').any(|token| token == "*" || token == ">")
}

/// Whether `wide` matches every subject that `narrow` does.
pub(crate) fn contains(wide: &str, narrow: &str) -> bool {
    let mut narrow = narrow.split('.');
    for token in wide.split('.') {
        match (token, narrow.next()) {
            (">", Some(_)) => return true,
            (_, None | Some(">")) => return false,
            (_, Some(other)) if token != "*" && token != other => return false,
            _ => {}
        }
    }
    narrow.next().is_none()
}
