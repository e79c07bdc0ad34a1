//! Parser of nats-server's configuration grammar, compatible with nats-server 2.14.
//!
//! The grammar is close to HOCON: keys and values separated by `=`, `:` or whitespace, quoted and unquoted strings, `#` and
//! `//` comments, maps, arrays with and without commas, `$VARIABLES` looked up in the enclosing blocks and then in the
//! environment, `include`, numbers with suffixes (`64MiB`, `1k`), and raw blocks between `(` and `)`. Durations such as `2s`
//! are plain strings, which the caller interprets.
//!
//! The crate does no I/O: files and environment variables come from the caller's [`Source`]. Resource use is bounded by
//! [`limits`].
//!
//! Each value records the file, line and column of its key, counted as in nats-server (columns start at 0 on the first line,
//! and at 1 on all others). An [`Error`] displays nats-server's message.
//!
//! Deliberate deviations, where nats-server accepts or refuses input by accident:
//! - `]` ends a number (`[1]` is an array of one number; nats-server reads on to the next whitespace).
//! - A number with an unknown suffix (`1kbb`), or that overflows with its suffix, is an error instead of being ignored or
//!   wrapped.
//! - The `)` that ends a raw block is never part of it, even at the end of the file.
//! - An unterminated array is an error, keys and values must be UTF-8, and only ASCII digits count as digits.
//! - A leading byte order mark is ignored, and a file with only CR line endings is read as if they were LF.
//! - Exceeding [`limits`] is an error; nats-server crashes on a file that includes itself.

mod error;
mod json;
mod lexer;
pub mod limits;
mod number;
mod parser;
mod source;
mod value;

#[cfg(test)]
mod tests;

pub use error::Error;
pub use source::{NoSource, Source};
pub use value::{Map, Node, Position, Value};

/// Parses the file at `path` and its includes, reading them from `source`.
pub fn parse_file(path: &str, source: &dyn Source) -> Result<Map, Error> {
    parser::Session::new(source).parse_file(path, 0)
}

/// Parses `text`. `path` appears in errors and positions, and includes are resolved relative to its directory.
pub fn parse_bytes(text: &[u8], path: &str, source: &dyn Source) -> Result<Map, Error> {
    parser::Session::new(source).parse_bytes(text, path, 0)
}
