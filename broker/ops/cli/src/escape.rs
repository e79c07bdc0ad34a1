//! Escapes untrusted text for terminal output, so that it cannot inject control sequences or change the text direction.

use serde_json::Value;

/// Whether `c` is a control character, or an invisible character that affects the direction or layout of adjacent text.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
        )
}

/// Escapes unsafe characters in Rust's notation, such as `\u{1b}`.
pub fn text(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) {
            out.extend(c.escape_default())
        } else {
            out.push(c)
        }
    }
    out
}

/// Like [`text`], but keeps line breaks.
pub fn lines(lines: &str) -> String {
    lines.split('\n').map(text).collect::<Vec<_>>().join("\n")
}

/// Formats a JSON value as escaped text; null becomes `-`.
pub fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(string) => text(string),
        other => text(&other.to_string()),
    }
}

/// Replaces unsafe characters in JSON text with `\uXXXX` escapes, which keeps its value unchanged.
pub fn json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        // Outside strings, JSON has only newlines and spaces. All unsafe characters fit in four hex digits.
        if is_unsafe(c) && c != '\n' {
            out.push_str(&format!("\\u{:04x}", u32::from(c)))
        } else {
            out.push(c)
        }
    }
    out
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(
            text("a\u{1b}[2J\n\u{9b}b\u{202e}c é🚀"),
            r"a\u{1b}[2J\n\u{9b}b\u{202e}c é🚀"
        );
        assert_eq!(lines("a\r\n\u{7}\n"), "a\\r\n\\u{7}\n");
        assert_eq!(cell(&Value::Null), "-");
    }

    proptest! {
        #[test]
        fn escaped_json_parses_to_the_same_value(text in ".*|\\PC*|[\u{0}-\u{a0}\u{200b}-\u{206f}]*") {
            let value = Value::String(text);
            let tamed = json(&serde_json::to_string_pretty(&[&value]).unwrap());
            prop_assert!(!tamed.chars().any(|c| is_unsafe(c) && c != '\n'));
            prop_assert_eq!(serde_json::from_str::<Value>(&tamed).unwrap()[0].clone(), value);
        }
    }
}
