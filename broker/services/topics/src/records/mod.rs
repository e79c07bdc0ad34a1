//! A partition's records: appending, fetching, searching, compacting and converting them.

mod append;
pub mod backlog;
mod batches;
pub(crate) mod compaction;
pub(crate) mod convert;
pub(crate) mod decode;
pub(crate) mod epochs;
mod fetch;
mod http_context;
mod offsets;
mod producer;
pub(crate) mod reader;
pub(crate) mod retention;
mod scan;
pub(crate) mod selection;
mod sequences;
pub(crate) mod spans;
pub(crate) mod tickets;
mod times;
mod validate;

pub use append::PendingAppend;
pub use batches::{Batches, copy_record};
pub use convert::{compact_batch, try_unpack, unpack};
pub use epochs::Epochs;
pub use fetch::{Fetch, Isolation, ReadAhead};
pub use mainstem_rpc::http::{Cursor, PartitionRecords, Record, RecordHeader};
pub use offsets::Seek;
pub use producer::{PendingProduce, Produced};
pub use reader::{BEGINNING, END};
pub use sequences::ProducerSequences;
pub use spans::SampledDelivery;
pub(crate) use validate::MAX_RECORD_ERRORS;
pub use validate::Refusal;
