//! File and environment access, with errors in Go's wording, which nats-server prints verbatim.

use std::io;
use std::path::Path;

use nats_conf::Source;

/// The real file system and process environment.
pub(super) struct Disk;

impl Source for Disk {
    fn read(&self, path: &Path) -> Result<Vec<u8>, String> {
        read(path)
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| {
        let call = if error.kind() == io::ErrorKind::IsADirectory {
            "read"
        } else {
            "open"
        };
        format!("{call} {}: {}", path.display(), system_error(&error))
    })
}

/// Formats an OS error as Go does, in lower case and without the error number: `no such file or directory`.
pub(super) fn system_error(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut characters = text.chars();
    characters
        .next()
        .map(|first| first.to_lowercase().chain(characters).collect())
        .unwrap_or_default()
}

/// Whether the file contains a PEM block. Its contents are validated later, by the listener.
pub(super) fn has_pem(path: &Path) -> Result<bool, String> {
    let bytes = read(path)?;
    Ok(bytes.windows(11).any(|window| window == b"-----BEGIN "))
}
