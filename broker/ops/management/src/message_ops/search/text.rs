//! Finds text in any letter case, as it is typed or as a JSON encoder may have escaped it.

use std::collections::BTreeSet;

use regex::bytes::Regex;

pub(super) struct Text {
    plain: Regex,
    /// Matches every JSON spelling of the text. It is slower than `plain`, so it runs only on data with a backslash.
    escaped: Regex,
}

impl Text {
    pub(super) fn new(text: &str) -> Result<Self, regex::Error> {
        let escaped: String = text.chars().map(spellings).collect();
        Ok(Self {
            plain: Regex::new(&format!("(?i){}", regex::escape(text)))?,
            escaped: Regex::new(&format!("(?i){escaped}"))?,
        })
    }

    pub(super) fn is_in(&self, data: &[u8]) -> bool {
        self.plain.is_match(data) || (data.contains(&b'\\') && self.escaped.is_match(data))
    }
}

/// A pattern for a character and its JSON escapes. Their backslash may repeat, as it does when a JSON string contains JSON.
fn spellings(character: char) -> String {
    let plain = character.to_string();
    let mut patterns = vec![regex::escape(&plain)];
    // Ignoring case does not equate `\u00dc` with `\u00fc`, so each case needs its own escape.
    for variant in BTreeSet::from([plain.to_lowercase(), plain.to_uppercase(), plain]) {
        let units = variant.encode_utf16().map(|unit| format!(r"\\+u{unit:04x}"));
        patterns.push(Vec::from_iter(units).concat());
    }
    let short_escape = match character {
        '"' => Some("\""),
        '/' => Some("/"),
        '\\' => Some(r"\\"),
        '\u{8}' => Some("b"),
        '\u{c}' => Some("f"),
        '\n' => Some("n"),
        '\r' => Some("r"),
        '\t' => Some("t"),
        _ => None,
    };
    if let Some(letter) = short_escape {
        patterns.push(format!(r"\\+(?-i:{letter})"));
    }
    format!("(?:{})", patterns.join("|"))
}
