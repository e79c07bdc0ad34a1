//! The description of streams and consumers, without I/O.
//!
//! Owns their configuration and its validation, the commands of the log and their encoding, errors, request and response types,
//! subject filters, schedules and format versions. It must not depend on `storage`, `raft`, a runtime or a protocol.

pub mod command;
pub mod config;
pub mod error;
pub mod format_version;
pub mod kind;
pub mod matching;
pub mod timed;
pub mod types;
