//! The regular expressions of RabbitMQ permissions. As in RabbitMQ, they match bytes, are unanchored, and mean `^$` if empty.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Weak};

use parking_lot::Mutex;
use regex::bytes::{Regex, RegexBuilder};

const MAX_TEXT_BYTES: usize = 4_096;
/// Memory limit for each compiled regular expression, and separately for each thread's DFA cache of it.
const MAX_COMPILED_BYTES: usize = 128 << 10;
/// Maximum parts of an expression with look-ahead, whose alternatives and assertions are each compiled separately.
const MAX_PARTS: usize = 8;

#[derive(Debug)]
pub(super) struct Expression(Vec<Alternative>);

#[derive(Debug)]
enum Alternative {
    /// Plain text with optional anchors. Most permissions list only names and prefixes, which need no compiled regex.
    Literal {
        text: Box<str>,
        is_at_start: bool,
        is_at_end: bool,
    },
    /// Compiled regular expressions, each of which a name must match or must not match.
    Compiled(Vec<Part<Arc<Regex>>>),
}

/// A regular expression without look-ahead, as text or compiled.
#[derive(Debug)]
struct Part<P> {
    pattern: P,
    /// False if the part comes from a negative look-ahead, so that a name must not match it.
    must_match: bool,
}

/// Why a permission's regular expression is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExpressionError {
    #[error("it has more than {MAX_TEXT_BYTES} bytes")]
    TooLong,
    #[error("it has more than {MAX_PARTS} look-aheads and alternatives beside them")]
    TooManyParts,
    #[error("{0}")]
    Regex(String),
}

impl Expression {
    /// # Errors
    /// The expression is invalid, unsupported or too large.
    pub(super) fn new(text: &str) -> Result<Self, ExpressionError> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(ExpressionError::TooLong);
        }
        if let Some(literals) = literals(if text.is_empty() { "^$" } else { text }) {
            return Ok(Self(literals));
        }
        // Inline flags would be lost between alternatives that are compiled separately.
        let is_split = ["(?!", "(?="].iter().any(|opening| text.contains(opening)) && !has_flags(text);
        let parts: Vec<_> = if is_split {
            alternatives(text).into_iter().map(split_look_ahead).collect()
        } else {
            vec![vec![Part {
                pattern: text.to_owned(),
                must_match: true,
            }]]
        };
        if parts.iter().flatten().count() > MAX_PARTS {
            return Err(ExpressionError::TooManyParts);
        }
        let mut compiled = Vec::new();
        for alternative in parts {
            let mut regexes = Vec::new();
            for Part { pattern, must_match } in alternative {
                let pattern = compile(pattern)?;
                regexes.push(Part { pattern, must_match });
            }
            compiled.push(Alternative::Compiled(regexes));
        }
        Ok(Self(compiled))
    }

    /// Whether the expression is known to match every name. Always false for a compiled expression.
    pub(super) fn matches_all(&self) -> bool {
        self.0.iter().any(|alternative| match alternative {
            Alternative::Literal {
                text,
                is_at_start,
                is_at_end,
            } => text.is_empty() && !(*is_at_start && *is_at_end),
            Alternative::Compiled(_) => false,
        })
    }

    /// Whether the expression matches `name`. A name with a line feed matches only a match-all expression, because `.` and `$`
    /// treat line feeds specially.
    pub(super) fn matches(&self, name: &str) -> bool {
        if name.contains('\n') {
            return self.matches_all();
        }
        self.0.iter().any(|alternative| match alternative {
            Alternative::Literal {
                text,
                is_at_start,
                is_at_end,
            } => match (is_at_start, is_at_end) {
                (true, true) => name == &**text,
                (true, false) => name.starts_with(&**text),
                (false, true) => name.ends_with(&**text),
                (false, false) => name.contains(&**text),
            },
            Alternative::Compiled(parts) => parts
                .iter()
                .all(|part| part.pattern.is_match(name.as_bytes()) == part.must_match),
        })
    }
}

/// Parses an expression that has only literal alternatives, such as `^a$|b` or `^(a|b\..*)$`. Returns `None` for any other
/// expression.
fn literals(text: &str) -> Option<Vec<Alternative>> {
    let mut all = Vec::new();
    for outer in alternatives(text) {
        let (body, has_start) = or_unchanged(outer.strip_prefix('^'), outer);
        let (body, has_end) = or_unchanged(body.strip_suffix('$'), body);
        let group = body.strip_prefix('(').and_then(|group| group.strip_suffix(')'));
        for inner in group.unwrap_or(body).split('|') {
            let (inner, is_open_at_end) = or_unchanged(inner.strip_suffix(".*"), inner);
            let (inner, is_open_at_start) = or_unchanged(inner.strip_prefix(".*"), inner);
            all.push(Alternative::Literal {
                text: unescape(inner)?.into(),
                is_at_start: has_start && !is_open_at_start,
                is_at_end: has_end && !is_open_at_end,
            });
        }
    }
    Some(all)
}

fn or_unchanged<'a>(stripped: Option<&'a str>, text: &'a str) -> (&'a str, bool) {
    (stripped.unwrap_or(text), stripped.is_some())
}

/// Unescapes a regular expression that is plain text. Returns `None` if it contains an operator.
fn unescape(expression: &str) -> Option<String> {
    let mut chars = expression.chars();
    let mut text = String::new();
    while let Some(next) = chars.next() {
        text.push(match next {
            '\\' => chars.next().filter(char::is_ascii_punctuation)?,
            _ if ".^$*+?()[]{}|".contains(next) => return None,
            _ => next,
        });
    }
    Some(text)
}

fn has_flags(text: &str) -> bool {
    text.split("(?")
        .skip(1)
        .any(|rest| !rest.starts_with(['!', '=', ':', '<']))
}

/// The positions of `wanted` outside of groups and classes. The parenthesis that closes an outermost group counts as outside.
fn outermost(text: &str, wanted: u8) -> impl Iterator<Item = usize> {
    let mut depth = 0_usize;
    let mut is_escaped = false;
    let mut is_in_class = false;
    text.bytes().enumerate().filter_map(move |(at, byte)| {
        if std::mem::take(&mut is_escaped) {
            return None;
        }
        match byte {
            b'\\' => is_escaped = true,
            b'[' | b']' => is_in_class = byte == b'[',
            b'(' if !is_in_class => depth += 1,
            b')' if !is_in_class => depth = depth.saturating_sub(1),
            _ => {}
        }
        (byte == wanted && depth == 0 && !is_in_class).then_some(at)
    })
}

fn alternatives(text: &str) -> Vec<&str> {
    let mut start = 0;
    let ends = outermost(text, b'|').chain([text.len()]);
    ends.map(|end| &text[std::mem::replace(&mut start, end + 1)..end])
        .collect()
}

/// Splits `^(?!a)(?=b)c` into expressions without look-ahead, each with whether it must match. Look-ahead elsewhere stays, and
/// fails to compile.
fn split_look_ahead(text: &str) -> Vec<Part<String>> {
    // `^((?!x).)*$` is the usual idiom for "does not contain x".
    let absent = text
        .strip_prefix("^((?!")
        .and_then(|rest| rest.strip_suffix(").)*$"));
    if let Some(absent) = absent {
        return vec![Part {
            pattern: absent.to_owned(),
            must_match: false,
        }];
    }
    let Some(mut rest) = text.strip_prefix('^') else {
        return vec![Part {
            pattern: text.to_owned(),
            must_match: true,
        }];
    };
    let mut parts = Vec::new();
    while (rest.starts_with("(?!") || rest.starts_with("(?="))
        && let Some(end) = outermost(rest, b')').next()
    {
        parts.push(Part {
            pattern: format!("^(?:{})", &rest[3..end]),
            must_match: rest.starts_with("(?="),
        });
        rest = &rest[end + 1..];
    }
    // Wrap the rest of the expression in a group, so that a leading quantifier cannot apply to the `^` anchor.
    parts.push(Part {
        pattern: format!("^(?:{rest})"),
        must_match: true,
    });
    parts
}

/// Compiles a regular expression. Users with the same expression share its compiled form.
fn compile(text: String) -> Result<Arc<Regex>, ExpressionError> {
    static SHARED: LazyLock<Mutex<HashMap<String, Weak<Regex>>>> = LazyLock::new(Mutex::default);
    let mut shared = SHARED.lock();
    if let Some(regex) = shared.get(&text).and_then(Weak::upgrade) {
        return Ok(regex);
    }
    let mut builder = RegexBuilder::new(&text);
    builder
        .unicode(false)
        .size_limit(MAX_COMPILED_BYTES)
        .dfa_size_limit(MAX_COMPILED_BYTES);
    let regex = Arc::new(builder.build().map_err(|error| {
        // Keep only the last line of a syntax error: the earlier lines repeat the expression.
        let message = error.to_string();
        let reason = message.lines().last().unwrap_or_default();
        ExpressionError::Regex(reason.trim_start_matches("error: ").to_owned())
    })?);
    // Drop unused expressions before the map grows. Reserving room afterwards keeps these passes rare.
    if shared.len() == shared.capacity() {
        shared.retain(|_, regex| regex.strong_count() > 0);
        let live = shared.len();
        shared.reserve(live);
    }
    shared.insert(text, Arc::downgrade(&regex));
    Ok(regex)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn expressions_match_as_in_rabbitmq() {
        for (text, matching, other) in [
            ("", "", "a"),
            ("ord|bill", "my.orders", "jobs"),
            ("^app-.*", "app-1", "my-app-1"),
            (
                r"^(amq\.gen.*|amq\.default|app\..*)$",
                "amq.gen-x",
                "amq.default2",
            ),
            (r"^(?!amq\.).*", "é.amq.x", "amq.gen"),
            (r"^(?!amq\.)(?=.*[|)])a|^amq\.default$", "amq.default", "ab"),
            ("^((?!dlq|retry).)*$", "jobs", "jobs.retry.1"),
            (r"^\w+$", "a_1", "é"),
            ("^é[0-9]$", "é1", "e1"),
            ("(?i)^app", "APP", "my-app"),
            ("^a.*$", "ab", "a\nb"),
        ] {
            let expression = Expression::new(text).unwrap();
            assert!(
                expression.matches(matching) && !expression.matches(other),
                "{text}"
            );
            assert!(!expression.matches_all(), "{text}");
        }
        for text in [".*", "^.*$", "^", "(.*)", "a|.*"] {
            assert!(Expression::new(text).unwrap().matches_all(), "{text}");
        }
    }

    #[test]
    fn unsupported_and_large_expressions_are_refused_with_the_reason() {
        for (text, reason) in [
            ("(", "unclosed group"),
            (r"(a)\1", "backreferences"),
            ("^a(?!b)", "look-around"),
            ("(?<!a)b", "look-around"),
            ("(?i)a|^(?!b)", "look-around"),
            ("^(?!a)*", "repetition"),
            ("(a{100}){1000}", "size limit"),
            (&*"a".repeat(MAX_TEXT_BYTES + 1), "4096 bytes"),
            (&*format!("^{}", "(?!a)".repeat(MAX_PARTS)), "look-aheads"),
        ] {
            let error = Expression::new(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn an_expression_is_compiled_at_most_once() {
        let compiled = || compile("^shared[0-9]+$".to_owned()).unwrap();
        assert!(Arc::ptr_eq(&compiled(), &compiled()));
        assert!(literals(r"^(amq\.gen.*|amq\.default|user\-17\..*)$").is_some());
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 1024, ..ProptestConfig::default() })]

        #[test]
        fn literals_match_what_the_compiled_expression_does(
            text in r"\^?(\((a|b|\\\.|\.\*|\|){0,5}\)|(a|b|\\\.|\\\\|\\\||\\\$|\.\*|[|^$()\\]){1,5})\$?",
            names in prop::collection::vec(r"[ab.|$\\]{0,3}", 20),
        ) {
            if let Some(expression) = literals(&text).map(Expression) {
                let regex = Regex::new(&text).unwrap();
                for name in names {
                    prop_assert_eq!(expression.matches(&name), regex.is_match(name.as_bytes()), "{}", name);
                    prop_assert!(expression.matches(&name) || !expression.matches_all());
                }
            }
        }

        #[test]
        fn no_text_panics(text in r"(\(\?!|\(\?=|[\^$()\[\]|\\.*aé]){0,10}") {
            if let Ok(expression) = Expression::new(&text) {
                prop_assert!(expression.matches("aé") || !expression.matches_all());
            }
        }
    }
}
