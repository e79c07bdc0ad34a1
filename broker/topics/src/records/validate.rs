//! What a batch has to be for a topic to take it, and what of it is stored.

use std::borrow::Cow;
use std::ops::ControlFlow;

use mainstem_streams::Error;
use wire_kafka::{Batch, Compression, ErrorCode, InvalidBatch, InvalidRecords, Record, Seen};

use crate::error::code;
use crate::records::convert;
use crate::records::decode::{self, PRODUCED_BYTES};
use crate::scope::Scope;
use crate::settings::{self, Compaction};
use crate::topic::Topic;

/// Records of a batch: who reads them one by one begins with the first one each time.
const MAX_RECORDS: i32 = 1 << 17;

/// Records of a batch that an answer names.
const MAX_BLAMED: usize = 1024;

/// What streams count for a batch besides its bytes, at least.
const OVERHEAD_BYTES: usize = 30;

/// Why records are not stored.
pub struct Refusal {
    pub error: ErrorCode,
    pub why: String,
    /// The places of those that are to blame, where the others are not.
    pub records: Vec<i32>,
}

impl Refusal {
    pub fn new(error: ErrorCode, why: impl Into<String>) -> Self {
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

impl From<InvalidRecords> for Refusal {
    fn from(error: InvalidRecords) -> Self {
        match error {
            InvalidRecords::TooLarge => Self::new(
                ErrorCode::MESSAGE_TOO_LARGE,
                format!("batch exceeds {PRODUCED_BYTES} bytes when decompressed"),
            ),
            error => Self::new(ErrorCode::INVALID_RECORD, error.to_string()),
        }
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

pub(crate) async fn take<'a>(
    scope: &Scope<'_>,
    topic: &Topic,
    records: &'a [u8],
) -> Result<Taken<'a>, Refusal> {
    let (max_bytes, now_ms) = (scope.store.options.load().max_batch_bytes, scope.store.now_ms());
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
    let rules = Rules {
        needs_key: Compaction::of(&topic.config).is_some(),
        max_payload: scope.principal.max_payload(),
    };
    if rules.need_records(&batch) {
        let checked = decode::bounded(&scope.store.streams, records, move |data, limit| {
            rules.check(data, limit)
        })
        .await?;
        if let Some(refusal) = checked? {
            return Err(refusal);
        }
    }
    // Streams count whole bytes for each message, and keep only what counts. Few bytes may unpack to any number of records.
    let mut data = match batch.count() as usize > batch.bytes().len() + OVERHEAD_BYTES {
        true => Cow::Owned(unpacked(scope, &batch, max_bytes).await?),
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

/// Rules for individual records.
#[derive(Clone, Copy)]
struct Rules {
    needs_key: bool,
    max_payload: usize,
}

impl Rules {
    /// Most batches can be accepted without decoding them.
    fn need_records(self, batch: &Batch<'_>) -> bool {
        self.needs_key
            || match batch.compression() {
                Ok(Compression::None) => batch.packed().len() > self.max_payload,
                _ => self.max_payload < PRODUCED_BYTES || batch.max_unpacked_bytes() > PRODUCED_BYTES,
            }
    }

    fn check(self, data: &[u8], limit: usize) -> Result<Option<Refusal>, InvalidRecords> {
        let (mut records, mut largest) = (Vec::new(), 0);
        decode::read(data, limit.min(PRODUCED_BYTES), &mut |number, seen| {
            let (bytes, has_key) = match seen {
                Seen::Record(record) => (payload_bytes(&record), record.key.is_some()),
                Seen::TooLarge => (usize::MAX, false),
            };
            largest = largest.max(bytes);
            if self.needs_key && !has_key && records.len() < MAX_BLAMED {
                records.push(number as i32);
            }
            ControlFlow::Continue(())
        })?;
        if largest > self.max_payload {
            let why = format!(
                "record exceeds the account's max_payload of {} bytes",
                self.max_payload
            );
            return Ok(Some(Refusal::new(ErrorCode::MESSAGE_TOO_LARGE, why)));
        }
        let why = "records of a compacted topic must have a key";
        Ok((!records.is_empty()).then(|| Refusal {
            records,
            ..Refusal::new(ErrorCode::INVALID_RECORD, why)
        }))
    }
}

fn payload_bytes(record: &Record<'_>) -> usize {
    let headers = record
        .headers()
        .flat_map(|header| [Some(header.name), header.value]);
    headers
        .chain([record.key, record.value])
        .flatten()
        .map(<[u8]>::len)
        .sum()
}

/// The same batch, uncompressed.
async fn unpacked(scope: &Scope<'_>, batch: &Batch<'_>, max_bytes: usize) -> Result<Vec<u8>, Refusal> {
    let unpacked = decode::bounded(&scope.store.streams, batch.bytes(), move |data, limit| {
        convert::without(data, 1, &[], max_bytes, limit)
    })
    .await?;
    let unpacked = unpacked.map_err(|error| Refusal::new(ErrorCode::CORRUPT_MESSAGE, error.to_string()))?;
    let too_long = || {
        format!(
            "a batch with this many records must not exceed {max_bytes} bytes uncompressed (kafka.max_batch)"
        )
    };
    unpacked.ok_or_else(|| Refusal::new(ErrorCode::MESSAGE_TOO_LARGE, too_long()))
}
