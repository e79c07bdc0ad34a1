//! Server-side sans-I/O codec for the Kafka protocol: parses requests and encodes responses.
//!
//! Owns framing, the versioned [messages](messages) and version 2 [record batches](Batch), which it reads in place, decodes one
//! record at a time, and builds. It must not depend on sockets, topic placement or group state.
//! Reference: <https://kafka.apache.org/protocol> and <https://kafka.apache.org/documentation/#recordbatch>.
//!
//! Memory is never allocated for a declared length before the data has arrived. Tagged fields are skipped, as the protocol
//! allows.

mod api;
mod batch;
mod builder;
mod codec;
mod compression;
mod error;
mod frame;
pub mod messages;
mod records;
#[cfg(test)]
mod tests;

pub use api::{APIS, Api};
pub use batch::{Batch, HEADER_BYTES, InvalidBatch};
pub use builder::{BatchBuilder, RecordContents};
pub use codec::{Float64, Malformed, Reader, Value, Writer};
pub use compression::Compression;
pub use error::ErrorCode;
pub use frame::{FRAME_LENGTH_BYTES, Request, frame_bytes, write_response_frame};
pub use records::{Header, InvalidRecords, NextRecord, Record, Records};
