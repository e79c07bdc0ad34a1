//! Reads tokens and passwords from templates, files and environment variables, which may add a trailing newline or leave the
//! value empty.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

/// Maximum size of a password or token file.
const MAX_FILE_BYTES: u64 = 4096;

/// Description of a valid secret, for error messages.
pub const ALLOWED_DESCRIPTION: &str = "a non-empty string (surrounding line endings are removed)";

/// Strips surrounding line endings, which come from the secret's file or template. Returns `None` if no visible character
/// remains.
pub fn read(text: &str) -> Option<&str> {
    let secret = text.trim_matches(['\r', '\n']);
    secret.contains(is_visible).then_some(secret)
}

/// Reads a secret from a file that contains nothing else.
///
/// # Errors
/// A one-line message if the file is unreadable, too large or empty.
pub fn read_file(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read the file: {error}"))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(format!("too long for a secret; allowed: {MAX_FILE_BYTES} bytes"));
    }
    let text = crate::text::decode(&bytes).map_err(|error| error.to_string())?;
    read(&text)
        .map(str::to_owned)
        .ok_or_else(|| "the file is empty".to_owned())
}

/// Parses a secret from a client's command-line flag or environment variable.
///
/// # Errors
/// The value has no visible character.
pub fn parse_argument(text: &str) -> Result<String, &'static str> {
    read(text)
        .map(str::to_owned)
        .ok_or("the flag or its environment variable is empty: set a value or omit it")
}

/// Whether the secret starts or ends with whitespace or an invisible character, which a user would not type.
pub fn is_padded(secret: &str) -> bool {
    !secret.starts_with(is_visible) || !secret.ends_with(is_visible)
}

/// Unicode does not classify zero-width characters and byte order marks as whitespace, so they are listed explicitly.
fn is_visible(c: char) -> bool {
    let is_hidden = matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}');
    !(c.is_whitespace() || c.is_control() || is_hidden)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ends_are_not_part_of_a_secret() {
        for text in ["s3cret", "s3cret\n", "s3cret\r\n", "\ns3cret\n\n"] {
            assert_eq!(read(text), Some("s3cret"), "{text:?}");
        }
        assert_eq!(read("two words"), Some("two words"));
        assert_eq!(read(" s \n"), Some(" s "));
        for text in ["", "\n", "  ", "\t\r\n", "\u{feff}", "\u{200b}\n"] {
            assert_eq!(read(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_byte_order_mark_is_not_part_of_a_password_file() -> std::io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), "\u{feff}s3cret\r")?;
        assert_eq!(read_file(file.path()), Ok("s3cret".to_owned()));
        Ok(())
    }

    #[test]
    fn invisible_padding_causes_a_warning() {
        for secret in [" s", "s ", "s\t", "s\u{a0}", "\u{feff}s", "s\u{200b}", "s\n"] {
            assert!(is_padded(secret), "{secret:?}");
        }
        assert!(!is_padded("a b") && !is_padded("ü☃"));
    }
}
