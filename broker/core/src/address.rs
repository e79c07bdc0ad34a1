//! Reversible mapping between slash-separated topic names and subjects.
//!
//! `a/b` maps to `a.b`. Bytes that are legal in a topic level but not in a subject token are percent-encoded: a space is `%20`
//! and a dot `%2E`. In the other direction, a slash in a token is `%2F`. An empty level is `%00`. A percent sign is escaped as
//! `%25` only where it could be read as one of these escapes. So every legal topic has its own subject, and every UTF-8 subject
//! its own topic.

use crate::subject::{self, SEPARATOR};

/// A protocol's level separator, and the bytes to escape in each direction.
struct NameSyntax {
    separator: u8,
    /// Legal in a level, but escaped in a subject token.
    not_in_tokens: &'static [u8],
    /// Legal in a subject token, but escaped in a level.
    not_in_levels: &'static [u8],
}

const TOPIC_SYNTAX: NameSyntax = NameSyntax {
    separator: b'/',
    not_in_tokens: b" .\t\n\x0c\r",
    not_in_levels: b"/+#",
};
const DOTTED_SYNTAX: NameSyntax = NameSyntax {
    separator: SEPARATOR,
    not_in_tokens: b" \t\n\x0c\r",
    not_in_levels: b"",
};
/// For flat names, in which the special characters of topics need no escaping.
const FLAT_NAME_SYNTAX: NameSyntax = NameSyntax {
    not_in_levels: b"",
    ..TOPIC_SYNTAX
};
/// Levels that are not valid literal tokens, with the hex digits that encode them.
const RESERVED_LEVELS: [(&[u8], &[u8]); 3] = [(b"", b"00"), (b"*", b"2A"), (b">", b"3E")];

/// Appends the subject for a topic.
pub fn to_subject(topic: &[u8], out: &mut Vec<u8>) {
    TOPIC_SYNTAX.to_subject(topic, out);
}

/// Appends the topic for a subject. Returns false if the subject is not UTF-8 or contains NUL.
pub fn to_topic(subject: &[u8], out: &mut Vec<u8>) -> bool {
    TOPIC_SYNTAX.to_name(subject, out)
}

/// Like [`to_subject`], for protocols whose separator is already a dot: `a.b` stays `a.b`, and only what is illegal in a subject
/// is escaped.
pub fn dotted_to_subject(name: &[u8], out: &mut Vec<u8>) {
    DOTTED_SYNTAX.to_subject(name, out);
}

/// The inverse of [`dotted_to_subject`]; fails as [`to_topic`] does.
pub fn subject_to_dotted(subject: &[u8], out: &mut Vec<u8>) -> bool {
    DOTTED_SYNTAX.to_name(subject, out)
}

/// Appends the token for one topic level.
pub fn to_token(level: &[u8], out: &mut Vec<u8>) {
    level_to_token(level, out, &TOPIC_SYNTAX);
}

/// Appends an arbitrary name as a single token. Different names give different tokens.
pub fn name_to_token(name: &[u8], out: &mut Vec<u8>) {
    level_to_token(name, out, &FLAT_NAME_SYNTAX);
}

/// The inverse of [`name_to_token`]. Returns false if the result is not UTF-8 or contains NUL.
pub fn token_to_name(token: &[u8], out: &mut Vec<u8>) -> bool {
    FLAT_NAME_SYNTAX.to_name(token, out)
}

/// Appends an arbitrary name, escaped for use in a stream name, which must also be a valid token.
pub fn to_stream_name(name: &[u8], out: &mut Vec<u8>) {
    out.reserve(name.len());
    for &byte in name {
        match byte {
            b'.' | b'*' | b'>' | b'/' | b'\\' | b'%' | 0..=b' ' | 127 => escape(byte, out),
            _ => out.push(byte),
        }
    }
}

/// Returns a warning with the right spelling if a subject has MQTT's wildcards. Such a subject is valid, but matches only itself.
pub fn mqtt_filter_warning(given: &str) -> Option<String> {
    let levels = given.split(if given.contains('/') { '/' } else { '.' });
    if !levels.clone().any(|level| matches!(level, "+" | "#")) {
        return None;
    }
    let mut meant = Vec::new();
    for level in levels {
        match level {
            "+" | "*" => meant.push(b'*'),
            "#" | ">" => meant.push(b'>'),
            _ => to_token(level.as_bytes(), &mut meant),
        }
        meant.push(SEPARATOR);
    }
    meant.pop();
    if !subject::is_valid_filter(&meant) {
        return None;
    }
    let meant = String::from_utf8_lossy(&meant);
    Some(format!(
        "{given:?} looks like an MQTT filter, but + and # are not wildcards in a subject: write {meant:?}"
    ))
}

impl NameSyntax {
    fn to_subject(&self, name: &[u8], out: &mut Vec<u8>) {
        for (index, level) in name.split(|&byte| byte == self.separator).enumerate() {
            if index > 0 {
                out.push(SEPARATOR);
            }
            level_to_token(level, out, self);
        }
    }

    fn to_name(&self, subject: &[u8], out: &mut Vec<u8>) -> bool {
        let start = out.len();
        for (index, token) in subject::tokens(subject).enumerate() {
            if index > 0 {
                out.push(self.separator);
            }
            token_to_level(token, out, self);
        }
        let name = &out[start..];
        !name.contains(&0) && (name.is_ascii() || std::str::from_utf8(name).is_ok())
    }
}

fn level_to_token(level: &[u8], out: &mut Vec<u8>, syntax: &NameSyntax) {
    if let Some((_, digits)) = RESERVED_LEVELS.iter().find(|(reserved, _)| *reserved == level) {
        out.push(b'%');
        return out.extend_from_slice(digits);
    }
    if let Some(escape) =
        Escape::parse_prefix(level).filter(|escape| escape.len == level.len() && escape.is_reserved_level())
    {
        return escape.push_escaped(level, out);
    }
    translate(level, out, syntax.not_in_tokens, syntax.not_in_levels);
}

fn token_to_level(token: &[u8], out: &mut Vec<u8>, syntax: &NameSyntax) {
    if let Some(escape) = Escape::parse_prefix(token).filter(|escape| escape.len == token.len()) {
        let reserved = RESERVED_LEVELS
            .iter()
            .find(|(_, digits)| *digits == escape.digits);
        match reserved {
            Some((level, _)) if escape.depth == 0 => return out.extend_from_slice(level),
            Some(_) => return escape.push_unescaped(token, out),
            None => {}
        }
    }
    translate(token, out, syntax.not_in_levels, syntax.not_in_tokens);
}

/// Copies `from`, escaping the bytes in `forbidden` and unescaping those in `foreign`, which were illegal in the source syntax.
fn translate(from: &[u8], out: &mut Vec<u8>, forbidden: &[u8], foreign: &[u8]) {
    let mut rest = from;
    while let Some(&byte) = rest.first() {
        let mut used = 1;
        match Escape::parse_prefix(rest) {
            Some(escape) if forbidden.contains(&escape.byte) => {
                escape.push_escaped(rest, out);
                used = escape.len;
            }
            Some(escape) if foreign.contains(&escape.byte) => {
                match escape.depth {
                    0 => out.push(escape.byte),
                    _ => escape.push_unescaped(rest, out),
                }
                used = escape.len;
            }
            _ if forbidden.contains(&byte) => {
                escape(byte, out);
            }
            _ => out.push(byte),
        }
        rest = &rest[used..];
    }
}

fn escape(byte: u8, out: &mut Vec<u8>) {
    out.push(b'%');
    out.extend([byte >> 4, byte & 15].map(hex_digit));
}

/// An escape sequence: `%`, any number of `25`, and two hex digits.
struct Escape<'a> {
    digits: &'a [u8],
    byte: u8,
    /// Number of times that the percent sign is itself escaped.
    depth: usize,
    len: usize,
}

impl<'a> Escape<'a> {
    #[inline]
    fn parse_prefix(text: &'a [u8]) -> Option<Self> {
        let rest = text.strip_prefix(b"%")?;
        let (pairs, _) = rest.as_chunks();
        let depth = pairs.iter().take_while(|pair| *pair == b"25").count();
        let digits = rest.get(2 * depth..2 * depth + 2)?;
        let byte = hex_value(digits[0])? << 4 | hex_value(digits[1])?;
        let len = 3 + 2 * depth;
        Some(Self {
            digits,
            byte,
            depth,
            len,
        })
    }

    /// Whether the digits are one of the encodings in [`RESERVED_LEVELS`].
    fn is_reserved_level(&self) -> bool {
        RESERVED_LEVELS.iter().any(|(_, digits)| *digits == self.digits)
    }

    fn push_escaped(&self, text: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(b"%25");
        out.extend_from_slice(&text[1..self.len]);
    }

    fn push_unescaped(&self, text: &[u8], out: &mut Vec<u8>) {
        out.push(b'%');
        out.extend_from_slice(&text[3..self.len]);
    }
}

fn hex_value(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'A'..=b'F' => Some(digit - b'A' + 10),
        _ => None,
    }
}

fn hex_digit(value: u8) -> u8 {
    match value {
        0..=9 => b'0' + value,
        _ => b'A' + value - 10,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn subject_of(topic: &[u8]) -> Vec<u8> {
        let mut subject = Vec::new();
        to_subject(topic, &mut subject);
        subject
    }

    fn topic_of(subject: &[u8]) -> Option<Vec<u8>> {
        let mut topic = Vec::new();
        to_topic(subject, &mut topic).then_some(topic)
    }

    #[test]
    fn topics_and_subjects_round_trip() {
        for (topic, subject) in [
            ("a/b", "a.b"),
            ("$SYS/x", "$SYS.x"),
            ("/", "%00.%00"),
            ("a//b", "a.%00.b"),
            ("1.5 V", "1%2E5%20V"),
            ("*/a*/>", "%2A.a*.%3E"),
            ("50%", "50%"),
            ("%25", "%25"),
            ("%2E/%2A/%00", "%252E.%252A.%2500"),
            ("%2F", "/"),
            ("%252F", "%2F"),
            ("grüße/🚀", "grüße.🚀"),
        ] {
            assert_eq!(String::from_utf8_lossy(&subject_of(topic.as_bytes())), subject);
            assert_eq!(topic_of(subject.as_bytes()).as_deref(), Some(topic.as_bytes()));
        }
    }

    #[test]
    fn names_with_dots_are_subjects_as_they_are() {
        for (name, subject) in [
            ("a.b", "a.b"),
            ("a/b.c", "a/b.c"),
            ("1%2E5.x", "1%2E5.x"),
            ("a b..*", "a%20b.%00.%2A"),
            ("a%20b", "a%2520b"),
        ] {
            let mut there = Vec::new();
            let mut back = Vec::new();
            dotted_to_subject(name.as_bytes(), &mut there);
            assert_eq!(String::from_utf8_lossy(&there), subject);
            assert!(subject_to_dotted(&there, &mut back));
            assert_eq!(String::from_utf8_lossy(&back), name);
        }
    }

    #[test]
    fn flat_names_keep_slashes() {
        let token = |name: &str| {
            let mut token = Vec::new();
            name_to_token(name.as_bytes(), &mut token);
            String::from_utf8_lossy(&token).into_owned()
        };
        for (name, expected) in [("a/b", "a/b"), ("a%2Fb", "a%2Fb"), ("a.b", "a%2Eb"), ("", "%00")] {
            assert_eq!(token(name), expected);
        }
    }

    #[test]
    fn stream_names_escape_reserved_bytes() {
        let mut name = Vec::new();
        to_stream_name("a.b/c d%2Eü".as_bytes(), &mut name);
        assert_eq!(String::from_utf8_lossy(&name), "a%2Eb%2Fc%20d%252Eü");
    }

    #[test]
    fn non_text_subjects_have_no_topic() {
        assert_eq!(topic_of(b"a.\xff"), None);
        assert_eq!(topic_of(b"a.\0"), None);
    }

    proptest! {
        #[test]
        fn every_topic_has_a_subject_of_its_own(topic in "([%0-9A-F25./ *>\t]|[^+#\0]){1,12}") {
            let subject = subject_of(topic.as_bytes());
            prop_assert!(subject::is_valid_literal(&subject), "{}", String::from_utf8_lossy(&subject));
            prop_assert_eq!(topic_of(&subject), Some(topic.into_bytes()));
        }

        #[test]
        fn every_dotted_name_has_a_subject_of_its_own(name in "([%0-9A-F25./ *>\t]|[^\0]){1,12}") {
            let mut subject = Vec::new();
            let mut back = Vec::new();
            dotted_to_subject(name.as_bytes(), &mut subject);
            prop_assert!(subject::is_valid_literal(&subject), "{}", String::from_utf8_lossy(&subject));
            prop_assert!(subject_to_dotted(&subject, &mut back));
            prop_assert_eq!(back, name.into_bytes());
        }

        #[test]
        fn every_name_has_a_token_of_its_own(name in "([%0-9A-F25./+#*> \t]|[^\0]){0,12}") {
            let mut token = Vec::new();
            let mut back = Vec::new();
            name_to_token(name.as_bytes(), &mut token);
            prop_assert_eq!(subject::tokens(&token).count(), 1);
            prop_assert!(subject::is_valid_literal(&token), "{}", String::from_utf8_lossy(&token));
            prop_assert!(token_to_name(&token, &mut back));
            prop_assert_eq!(back, name.into_bytes());
        }

        #[test]
        fn every_subject_has_a_topic_of_its_own(subject in "([%0-9A-F25/+#*>]|[^ .\t\r\n\x0c\0]|\\.){1,12}") {
            prop_assume!(subject::is_valid_literal(subject.as_bytes()));
            let topic = topic_of(subject.as_bytes()).unwrap_or_default();
            prop_assert!(!topic.iter().any(|byte| b"+#".contains(byte)));
            prop_assert_eq!(subject_of(&topic), subject.into_bytes());
        }
    }
}
