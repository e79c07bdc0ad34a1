//! A partition's records: appending, fetching, searching, compacting and converting them.

mod append;
pub(crate) mod compaction;
pub(crate) mod convert;
pub(crate) mod decode;
mod fetch;
mod offsets;
mod scan;
mod sequences;
pub(crate) mod tickets;
mod times;
mod validate;

pub use append::Appending;
pub use convert::{thin, try_unpack, unpack};
pub use fetch::{Fetch, Isolation, Rest};
pub use offsets::Seek;
pub use sequences::Sequences;
pub use validate::Refusal;
