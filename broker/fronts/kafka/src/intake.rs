//! What a batch has to be for a topic to take it, and what of it is stored.

use std::borrow::Cow;
use std::ops::ControlFlow;

use mainstem_streams::Error;
use wire_kafka::{Batch, ErrorCode, InvalidBatch, Seen};

use crate::error::code;
use crate::messages;
use crate::settings::{self, Compaction};
use crate::topics::Topic;

/// Records of a batch: who reads them one by one begins with the first one each time.
const MAX_RECORDS: i32 = 1 << 17;

/// Records of a batch that an answer names.
const MAX_BLAMED: usize = 1024;

/// What streams count for a batch besides its bytes, at least.
const OVERHEAD_BYTES: usize = 30;

/// Why records are not stored.
pub(crate) struct Refusal {
    pub(crate) error: ErrorCode,
    pub(crate) why: String,
    /// The places of those that are to blame, where the others are not.
    pub(crate) records: Vec<i32>,
}

impl Refusal {
    pub(crate) fn new(error: ErrorCode, why: impl Into<String>) -> Self {
        Self {
            error,
            why: why.into(),
            records: Vec::new(),
        }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::new(code(&error), error.to_string())
    }
}

impl From<InvalidBatch> for Refusal {
    fn from(error: InvalidBatch) -> Self {
        let code = match error {
            InvalidBatch::Checksum | InvalidBatch::Short => ErrorCode::CORRUPT_MESSAGE,
            _ => ErrorCode::INVALID_RECORD,
        };
        Self::new(code, error.to_string())
    }
}

/// A batch that may be stored.
pub(crate) struct Taken<'a> {
    /// As it came.
    pub(crate) batch: Batch<'a>,
    /// Mostly the same.
    pub(crate) data: Cow<'a, [u8]>,
    /// The time that all of its records were given.
    pub(crate) appended_ms: Option<i64>,
}

pub(crate) fn take<'a>(
    topic: &Topic,
    records: &'a [u8],
    max_bytes: usize,
    now_ms: i64,
) -> Result<Taken<'a>, Refusal> {
    let (batch, rest) = Batch::read(records)?;
    if batch.bytes().len() > max_bytes {
        let why = format!("batch is too large (kafka.max_batch is {max_bytes} bytes)");
        return Err(Refusal::new(ErrorCode::MESSAGE_TOO_LARGE, why));
    }
    batch.check()?;
    if batch.count() > MAX_RECORDS {
        let why = format!("batch exceeds the limit of {MAX_RECORDS} records");
        return Err(Refusal::new(ErrorCode::MESSAGE_TOO_LARGE, why));
    }
    if !rest.is_empty() || batch.is_control() {
        let why = "expected exactly one batch per partition; control batches are not allowed";
        return Err(Refusal::new(ErrorCode::INVALID_RECORD, why));
    }
    if batch.has_append_time() {
        let why = "producers must use the CreateTime timestamp type";
        return Err(Refusal::new(ErrorCode::INVALID_TIMESTAMP, why));
    }
    let is_numbered = batch.producer_id() >= 0 && batch.producer_epoch() >= 0 && batch.base_sequence() >= 0;
    if (batch.producer_id() >= 0 || batch.is_transactional()) && !is_numbered {
        return Err(Refusal::new(
            ErrorCode::INVALID_RECORD,
            "producer id, epoch or sequence is missing",
        ));
    }
    if Compaction::of(&topic.config).is_some() {
        check_keys(&batch)?;
    }
    // Streams count whole bytes for each message, and keep only what counts. Few bytes may unpack to any number of records.
    let mut data = match batch.count() as usize > batch.bytes().len() + OVERHEAD_BYTES {
        true => Cow::Owned(unpacked(&batch, max_bytes)?),
        false => Cow::Borrowed(batch.bytes()),
    };
    let appended_ms = settings::has_append_time(&topic.config).then_some(now_ms);
    if appended_ms.is_some() {
        data = Batch::read(&data)?.0.appended_at(now_ms).into();
    }
    Ok(Taken {
        batch,
        data,
        appended_ms,
    })
}

fn check_keys(batch: &Batch<'_>) -> Result<(), Refusal> {
    let mut records = Vec::new();
    let read = messages::read(batch.bytes(), &mut |number, seen| {
        if !matches!(seen, Seen::Record(record) if record.key.is_some()) && records.len() < MAX_BLAMED {
            records.push(number as i32);
        }
        ControlFlow::Continue(())
    });
    read.map_err(|error| Refusal::new(ErrorCode::INVALID_RECORD, error.to_string()))?;
    match records.is_empty() {
        true => Ok(()),
        false => Err(Refusal {
            records,
            ..Refusal::new(
                ErrorCode::INVALID_RECORD,
                "records of a compacted topic must have a key",
            )
        }),
    }
}

/// The same batch, uncompressed.
fn unpacked(batch: &Batch<'_>, max_bytes: usize) -> Result<Vec<u8>, Refusal> {
    let unpacked = messages::without(batch.bytes(), 1, &[], max_bytes);
    let unpacked = unpacked.map_err(|error| Refusal::new(ErrorCode::CORRUPT_MESSAGE, error.to_string()))?;
    let too_long = || {
        format!(
            "a batch with this many records must not exceed {max_bytes} bytes uncompressed (kafka.max_batch)"
        )
    };
    unpacked.ok_or_else(|| Refusal::new(ErrorCode::MESSAGE_TOO_LARGE, too_long()))
}
