//! Encoding of the messages and commands that are stored and sent between nodes.
//!
//! An [entry](EntryReader) in a group's log is a batch of commands with one timestamp. A publish command contains a [`Record`],
//! which is the message. Both are versioned. This crate owns the byte layout; it must never know what a command does, or
//! anything about a protocol except its number.

mod codec;
mod entry;
pub mod headers;
mod record;

pub use codec::{Reader, Truncated, Writer};
pub use entry::{ENTRY_OVERHEAD, EntryBuilder, EntryReader, InvalidEntry, strip};
pub use record::{Batch, InvalidRecord, Native, Origin, Record, Reference};
