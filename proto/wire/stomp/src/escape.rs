//! Header escaping, which depends on the STOMP version.

use std::borrow::Cow;

use crate::Version;

/// The encoding of header names and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderEncoding {
    /// 1.0: no escaping; whitespace around a value is trimmed.
    Padded,
    /// CONNECT and CONNECTED in 1.1 and 1.2: no escaping.
    Plain,
    /// Other frames in 1.1 and 1.2: backslash escape sequences.
    Escaped(Version),
}

impl HeaderEncoding {
    pub(crate) fn for_version(version: Version) -> Self {
        match version {
            Version::V1_0 => Self::Padded,
            _ => Self::Escaped(version),
        }
    }
}

/// Whether every backslash starts an escape sequence that is valid in `version`.
pub(crate) fn has_valid_escapes(text: &[u8], version: Version) -> bool {
    let mut rest = text;
    while let Some(at) = memchr::memchr(b'\\', rest) {
        match (rest.get(at + 1), version) {
            (Some(b'\\' | b'n' | b'c'), _) | (Some(b'r'), Version::V1_2) => rest = &rest[at + 2..],
            _ => return false,
        }
    }
    true
}

/// Decodes escape sequences, which must already be validated.
pub(crate) fn unescape(text: &str) -> Cow<'_, str> {
    let Some(first) = memchr::memchr(b'\\', text.as_bytes()) else {
        return text.into();
    };
    let (plain, rest) = text.split_at(first);
    let mut out = String::with_capacity(text.len());
    out.push_str(plain);
    let mut letters = rest.chars();
    while let Some(letter) = letters.next() {
        out.push(match letter {
            '\\' => match letters.next() {
                Some('n') => '\n',
                Some('c') => ':',
                Some('r') => '\r',
                _ => '\\',
            },
            _ => letter,
        });
    }
    out.into()
}

/// Appends `name:value` and a line end. Writes nothing if the encoding cannot represent the header: many clients would read a
/// NUL as the end of the frame, and an unescaped line break would start another header.
pub(crate) fn header(out: &mut Vec<u8>, encoding: HeaderEncoding, name: &str, value: &str) {
    let has = |text: &str, bytes: &[u8]| text.bytes().any(|byte| bytes.contains(&byte));
    let is_unrepresentable = match encoding {
        HeaderEncoding::Escaped(_) => has(name, b"\0") || has(value, b"\0"),
        _ => has(name, b"\0\n:") || has(value, b"\0\n"),
    };
    if is_unrepresentable || name.is_empty() {
        return;
    }
    for (text, end) in [(name, b':'), (value, b'\n')] {
        match encoding {
            HeaderEncoding::Escaped(version) => escape(out, text, version),
            _ => out.extend_from_slice(text.as_bytes()),
        }
        out.push(end);
    }
}

fn escape(out: &mut Vec<u8>, text: &str, version: Version) {
    let mut rest = text.as_bytes();
    while let Some(at) = rest
        .iter()
        .position(|byte| matches!(byte, b'\\' | b'\n' | b':' | b'\r'))
    {
        out.extend_from_slice(&rest[..at]);
        out.extend_from_slice(match rest[at] {
            b'\\' => b"\\\\",
            b'\n' => b"\\n",
            b':' => b"\\c",
            // 1.1 has no escape sequence for a carriage return and allows it literally.
            _ if version == Version::V1_1 => b"\r",
            _ => b"\\r",
        });
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(encoding: HeaderEncoding, name: &str, value: &str) -> String {
        let mut out = Vec::new();
        header(&mut out, encoding, name, value);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn sequences_by_version() {
        for (text, in_1_1, in_1_2) in [
            (r"a\\\n\c", true, true),
            (r"\r", false, true),
            (r"\t", false, false),
            (r"a\", false, false),
            (r"\\\", false, false),
        ] {
            assert_eq!(
                has_valid_escapes(text.as_bytes(), Version::V1_1),
                in_1_1,
                "{text}"
            );
            assert_eq!(
                has_valid_escapes(text.as_bytes(), Version::V1_2),
                in_1_2,
                "{text}"
            );
        }
        assert_eq!(unescape(r"ö\\n\n\c\r."), "ö\\n\n:\r.");
    }

    #[test]
    fn unrepresentable_headers_are_omitted() {
        let escaped = HeaderEncoding::Escaped(Version::V1_2);
        assert_eq!(written(escaped, "a:b", "c\r\n\\"), "a\\cb:c\\r\\n\\\\\n");
        assert_eq!(
            written(HeaderEncoding::Escaped(Version::V1_1), "a", "c\rd"),
            "a:c\rd\n"
        );
        assert_eq!(written(HeaderEncoding::Padded, "a", "b:c\\n"), "a:b:c\\n\n");
        for (encoding, name, value) in [
            (HeaderEncoding::Padded, "a", "b\nforged:1"),
            (HeaderEncoding::Padded, "a:b", "c"),
            (HeaderEncoding::Plain, "a\nb", "c"),
            (escaped, "a", "\0"),
            (escaped, "a\0", "b"),
            (escaped, "", "b"),
        ] {
            assert_eq!(written(encoding, name, value), "", "{name:?} {value:?}");
        }
    }
}
