//! Percent-encoding of the bytes that a header line cannot hold.

use std::borrow::Cow;

/// The part of a header line that is being encoded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Name,
    Value,
    /// A value that keeps invalid UTF-8, because earlier releases do not decode bytes above 127.
    Binary,
}

/// Returns a predicate that tells whether the byte at an index must be escaped: it would end the name or the line, be trimmed,
/// or break a client that expects text.
fn forbidden_byte_predicate(bytes: &[u8], part: Part) -> impl Fn(usize) -> bool {
    let allows_high = part == Part::Binary || std::str::from_utf8(bytes).is_ok();
    move |at| match bytes[at] {
        b' ' => part == Part::Name || at == 0 || at + 1 == bytes.len(),
        b':' => part == Part::Name,
        0x80.. => !allows_high,
        byte => byte.is_ascii_control(),
    }
}

/// Whether a header line can hold these bytes as they are.
pub(crate) fn is_printable(bytes: &[u8], part: Part) -> bool {
    !(0..bytes.len()).any(forbidden_byte_predicate(bytes, part))
}

pub(crate) fn encode(bytes: &[u8], part: Part) -> Cow<'_, [u8]> {
    let is_forbidden = forbidden_byte_predicate(bytes, part);
    let needs_escape = |at| is_forbidden(at) || leading_escape(&bytes[at..]).is_some();
    if !(0..bytes.len()).any(needs_escape) {
        return bytes.into();
    }
    let mut out = Vec::with_capacity(bytes.len() + 8);
    for (at, &byte) in bytes.iter().enumerate() {
        if needs_escape(at) {
            out.extend(percent_escape(byte))
        } else {
            out.push(byte)
        }
    }
    out.into()
}

pub(crate) fn percent_escape(byte: u8) -> [u8; 3] {
    let digit = |value: u8| b"0123456789ABCDEF"[usize::from(value)];
    [b'%', digit(byte >> 4), digit(byte & 15)]
}

/// The bytes themselves if a header line can hold them, otherwise their encoding.
pub(crate) fn to_printable(bytes: &[u8], part: Part) -> Cow<'_, [u8]> {
    if is_printable(bytes, part) {
        bytes.into()
    } else {
        encode(bytes, part)
    }
}

/// The bytes themselves if they are UTF-8 without NUL, otherwise their encoding.
pub(crate) fn to_text<'a>(bytes: impl Into<Cow<'a, [u8]>>) -> Cow<'a, str> {
    match bytes.into() {
        bytes if bytes.contains(&0) || std::str::from_utf8(&bytes).is_err() => {
            String::from_utf8_lossy(&encode(&bytes, Part::Value))
                .into_owned()
                .into()
        }
        Cow::Borrowed(bytes) => String::from_utf8_lossy(bytes),
        Cow::Owned(bytes) => String::from_utf8(bytes).unwrap_or_default().into(),
    }
}

pub(crate) fn decode(bytes: &[u8]) -> Cow<'_, [u8]> {
    decode_if(bytes, |_| true)
}

/// Decodes only the escapes that lines tagged `Plain` use: control characters, space, `%` and `:`.
pub(crate) fn decode_plain(bytes: &[u8]) -> Cow<'_, [u8]> {
    decode_if(bytes, is_plain_escape)
}

/// Whether [`decode_plain`] would change the bytes.
pub(crate) fn has_plain_escape(bytes: &[u8]) -> bool {
    memchr::memchr_iter(b'%', bytes).any(|at| leading_escape(&bytes[at..]).is_some_and(is_plain_escape))
}

fn is_plain_escape(byte: u8) -> bool {
    byte.is_ascii_control() || matches!(byte, b' ' | b'%' | b':')
}

fn decode_if(mut bytes: &[u8], is_escape: fn(u8) -> bool) -> Cow<'_, [u8]> {
    if !bytes.contains(&b'%') {
        return bytes.into();
    }
    let mut out = Vec::with_capacity(bytes.len());
    while let Some(&first) = bytes.first() {
        let escaped = leading_escape(bytes).filter(|&byte| is_escape(byte));
        out.push(escaped.unwrap_or(first));
        bytes = &bytes[if escaped.is_some() { 3 } else { 1 }..];
    }
    out.into()
}

fn leading_escape(bytes: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = *bytes else {
        return None;
    };
    let value = |digit: u8| match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'A'..=b'F' => Some(digit - b'A' + 10),
        _ => None,
    };
    Some(value(high)? << 4 | value(low)?)
}
