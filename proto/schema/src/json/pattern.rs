//! ECMA-262 patterns on a regular expression engine that runs in linear time.

use regex::{Regex, RegexBuilder};

use crate::budget::{Budget, Outcome, STEP_COST};

const MAX_PATTERN_BYTES: usize = 4096;
/// The regex engine does not report a program's size, so it is estimated as the first of these limits that suffices.
const SIZE_LIMITS: [usize; 4] = [4 << 10, 32 << 10, 256 << 10, 2 << 20];

#[derive(Debug)]
pub struct Pattern {
    pub text: String,
    /// `None` if the pattern is too large, or needs look-around or backreferences.
    regex: Option<Regex>,
    pub size: usize,
}

impl Pattern {
    pub fn new(text: &str) -> Self {
        let mut pattern = Self {
            text: text.to_owned(),
            regex: None,
            size: text.len(),
        };
        if text.len() <= MAX_PATTERN_BYTES {
            let translated = translate(text);
            for limit in SIZE_LIMITS {
                pattern.size = limit;
                let built = RegexBuilder::new(&translated)
                    .size_limit(limit)
                    .dfa_size_limit(limit)
                    .build();
                if !matches!(built, Err(regex::Error::CompiledTooBig(_))) {
                    pattern.regex = built.ok();
                    break;
                }
            }
        }
        pattern
    }

    pub fn is_supported(&self) -> bool {
        self.regex.is_some()
    }

    pub fn matches(&self, text: &str, budget: &Budget) -> Outcome<bool> {
        budget.spend(STEP_COST + text.len() * (self.size / 512))?;
        Ok(self.regex.as_ref().is_some_and(|regex| regex.is_match(text)))
    }
}

/// Translates an ECMA-262 pattern to the regex crate's syntax. In ECMA-262, `\d` and `\w` are ASCII, classes have no nesting or
/// set operators, and there are no inline flags.
fn translate(text: &str) -> String {
    let mut out = String::new();
    let mut chars = text.chars();
    let mut in_class = false;
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some('d') => out += "[0-9]",
                Some('D') => out += "[^0-9]",
                Some('w') => out += "[0-9A-Za-z_]",
                Some('W') => out += "[^0-9A-Za-z_]",
                Some(literal @ ('<' | '>')) => out.push(literal),
                other => out.extend([c].into_iter().chain(other)),
            },
            '[' | '&' | '~' if in_class => out.extend(['\\', c]),
            // Reject inline flags by doubling the `?`, which is a syntax error. Case folding of large classes is slow, and the
            // size limit does not cover it.
            '(' if !in_class
                && chars
                    .as_str()
                    .strip_prefix('?')
                    .is_some_and(|rest| !rest.starts_with([':', '<'])) =>
            {
                out += "(?"
            }
            _ => {
                in_class = c == '[' || (in_class && c != ']');
                out.push(c);
            }
        }
    }
    out
}
