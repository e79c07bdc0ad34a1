//! Parsing of hand-written files: text encodings, YAML with positions, units, and suggestions for typos.
//!
//! Shared by the configuration, resources and fixtures. It must not depend on their keys.

pub mod duration;
pub mod json;
pub mod lookalike;
mod node;
mod problem;
pub mod secret;
pub mod suggest;
mod surrogates;
pub mod text;
pub mod time;
mod tree;
pub mod units;
pub mod url;

pub use node::{Body, MISSING_SPACE_HINT, Name, Node, parse_boolean};
pub use problem::{Origin, Problem};
pub use tree::{MAX_FILE_BYTES, parse, parse_documents};
