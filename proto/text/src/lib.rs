//! Parsing of hand-written files: text encodings, YAML with positions, units, and suggestions for typos.
//!
//! Shared by the configuration and fixtures. It must not depend on the keys of either.

pub mod duration;
pub mod json;
pub mod lookalike;
mod problem;
pub mod secret;
pub mod suggest;
pub mod text;
pub mod time;
mod tree;
pub mod units;
pub mod url;

pub use problem::{Origin, Problem};
pub use tree::{Body, MAX_FILE_BYTES, Name, Node, parse, parse_documents};
