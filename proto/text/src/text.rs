//! Decoding of files that users write, whichever editor saved them.

use std::io;
use std::path::Path;

/// Decodes UTF-8, or UTF-16 with a byte order mark (as PowerShell writes it). The mark is removed.
///
/// # Errors
/// The bytes are not valid in their encoding.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf_16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf_16(rest, u16::from_be_bytes),
        _ => std::str::from_utf8(bytes)
            .map(|text| text.trim_start_matches('\u{feff}').to_owned())
            .map_err(|error| io::Error::other(format!("not UTF-8: {error}"))),
    }
}

/// Like [`decode`], and converts CR and CRLF line endings to LF.
///
/// # Errors
/// The bytes are not valid in their encoding.
pub fn decode_lines(bytes: &[u8]) -> io::Result<String> {
    Ok(decode(bytes)?.replace("\r\n", "\n").replace('\r', "\n"))
}

pub fn read(path: &Path) -> io::Result<String> {
    decode_lines(&std::fs::read(path)?)
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let units: Option<Vec<u16>> = bytes
        .chunks(2)
        .map(|pair| pair.try_into().ok().map(unit))
        .collect();
    units
        .and_then(|units| String::from_utf16(&units).ok())
        .ok_or_else(|| io::Error::other("invalid UTF-16 after a UTF-16 byte order mark"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn encodings_and_line_endings_are_normalized() {
        let text = "\u{feff}a\rb\r\nc\n";
        let wide = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        for bytes in [
            text.as_bytes().to_vec(),
            wide(u16::to_le_bytes),
            wide(u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).unwrap(), "a\rb\r\nc\n");
            assert_eq!(decode_lines(&bytes).unwrap(), "a\nb\nc\n");
        }
        assert!(decode(b"\xff\xfea").is_err());
        assert!(decode(b"a\xff").is_err());
    }
}
