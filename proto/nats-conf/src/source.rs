use std::path::Path;

/// Provides files and environment variables to the parser.
pub trait Source {
    /// Reads an entire file. The error text is shown verbatim, so it should name the file (`open a.conf: no such file or
    /// directory`).
    fn read(&self, path: &Path) -> Result<Vec<u8>, String>;

    /// The value of an environment variable.
    fn variable(&self, name: &str) -> Option<String>;
}

/// A [`Source`] without files or environment variables.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoSource;

impl Source for NoSource {
    fn read(&self, path: &Path) -> Result<Vec<u8>, String> {
        Err(format!("open {}: no such file or directory", path.display()))
    }

    fn variable(&self, _name: &str) -> Option<String> {
        None
    }
}
