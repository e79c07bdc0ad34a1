//! JSON's surrogate pairs, such as `"\ud83d\ude00"`, which the YAML parser refuses.

use std::borrow::Cow;

use saphyr_parser::{Event, Parser, ScalarStyle};

const PAIR_BYTES: usize = r"\ud83d\ude00".len();

/// Replaces each pair inside double quotes by YAML's escape for its character. Elsewhere, a backslash is plain text.
pub(crate) fn join_pairs(text: &str) -> Cow<'_, str> {
    if !text.contains(r"\ud") && !text.contains(r"\uD") {
        return text.into();
    }
    // To find the quotes, parse a copy that has valid escapes at the same positions.
    let masked = text.replace(r"\ud", r"\u0").replace(r"\uD", r"\u0");
    let mut joined = String::new();
    let mut rest = text.chars();
    let mut position = 0;
    for parsed in Parser::new_from_str(&masked) {
        let Ok((event, span)) = parsed else {
            // Let the caller find this syntax error, instead of a pair before it.
            return masked.clone().into();
        };
        if matches!(event, Event::Scalar(_, ScalarStyle::DoubleQuoted, ..)) {
            joined.extend(rest.by_ref().take(span.start.index().saturating_sub(position)));
            let quoted = String::from_iter(rest.by_ref().take(span.len()));
            joined += &Vec::from_iter(quoted.split(r"\\").map(replace_pairs)).join(r"\\");
            position = span.end.index();
        }
    }
    (joined + rest.as_str()).into()
}

/// Replaces the pairs in quoted text that has no escaped backslash.
fn replace_pairs(mut rest: &str) -> String {
    let mut replaced = String::new();
    while let Some(start) = rest.find(r"\u") {
        let pair = rest.get(start..start + PAIR_BYTES).unwrap_or_default();
        if let Ok(character) = serde_json::from_str::<char>(&format!("\"{pair}\"")) {
            replaced += &format!(r"{}\U{:08x}", &rest[..start], u32::from(character));
            rest = &rest[start + PAIR_BYTES..];
        } else {
            replaced += &rest[..=start];
            rest = &rest[start + 1..];
        }
    }
    replaced + rest
}
