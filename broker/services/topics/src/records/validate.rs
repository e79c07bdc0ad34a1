//! Validates produced batches, and rewrites them if they cannot be stored as they are.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use mainstem_core::limits::Limit;
use mainstem_streams::Error;
use wire_kafka::{Batch, Compression, ErrorCode, InvalidBatch, InvalidRecords, NextRecord, Record, Records};

use crate::error::kafka_code;
use crate::records::convert;
use crate::records::decode::{self, MAX_PRODUCED_BYTES};
use crate::records::spans::SampledRecords;
use crate::scope::Scope;
use crate::settings::{self, Compaction};
use crate::topic::Topic;

/// Maximum records per batch, because readers of single records decode a batch from its start each time.
const MAX_RECORDS: i32 = 1 << 17;

/// Maximum invalid records listed in a response.
pub(crate) const MAX_RECORD_ERRORS: usize = 1024;

/// Lower bound on a stream's accounted overhead per batch.
const MIN_BATCH_OVERHEAD_BYTES: usize = 30;
/// Maximum bytes that an async task may compress inline.
const INLINE_COMPRESSED_BYTES: usize = 64 << 10;

/// Maximum size of a dead letter: the largest record that any topic accepts, decompressed, and the letter's own headers.
const MAX_DEAD_LETTER_BYTES: usize = MAX_PRODUCED_BYTES + (4 << 10);

/// The size limits of a batch.
#[derive(Clone, Copy)]
struct SizeLimits {
    batch_bytes: usize,
    decompressed_bytes: usize,
    /// Of each record's key, value and headers.
    payload_bytes: usize,
}

impl SizeLimits {
    fn new(scope: &Scope<'_>, topic: &Topic) -> Self {
        // The record in a dead letter has passed the limits of its own topic. Only a limit set on this topic applies again.
        if scope.writes_dead_letters {
            return Self {
                batch_bytes: settings::max_batch_bytes(&topic.config, MAX_DEAD_LETTER_BYTES),
                decompressed_bytes: MAX_DEAD_LETTER_BYTES,
                payload_bytes: usize::MAX,
            };
        }
        Self {
            batch_bytes: settings::max_batch_bytes(&topic.config, scope.store.options.load().max_batch_bytes),
            decompressed_bytes: MAX_PRODUCED_BYTES,
            payload_bytes: scope.principal.max_payload(),
        }
    }
}

/// The reason why a batch was not stored.
pub struct Refusal {
    pub error: ErrorCode,
    pub reason: String,
    /// Indexes of the invalid records, if only some are at fault.
    pub records: Vec<i32>,
}

impl Refusal {
    pub fn new(error: ErrorCode, reason: impl Into<String>) -> Self {
        Self {
            error,
            reason: reason.into(),
            records: Vec::new(),
        }
    }

    /// Whether some records of the batch might be accepted without the others.
    pub(super) fn may_be_partial(&self) -> bool {
        matches!(
            self.error,
            ErrorCode::INVALID_RECORD | ErrorCode::INVALID_TIMESTAMP | ErrorCode::MESSAGE_TOO_LARGE
        )
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::new(kafka_code(&error), error.to_string())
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
                format!("batch exceeds {MAX_PRODUCED_BYTES} bytes when decompressed"),
            ),
            error => Self::new(ErrorCode::INVALID_RECORD, error.to_string()),
        }
    }
}

/// A validated batch.
pub(crate) struct ValidBatch<'a> {
    /// The batch as it was received.
    pub(crate) batch: Batch<'a>,
    /// The bytes to store, usually unchanged.
    pub(crate) data: Cow<'a, [u8]>,
    /// The log append time, if the topic uses it instead of producer timestamps.
    pub(crate) appended_ms: Option<i64>,
    pub(crate) max_timestamp_ms: i64,
}

/// If `sampled` is given, the sampled records are noted there in the same pass.
pub(crate) async fn validate_batch<'a>(
    scope: &Scope<'_>,
    topic: &Topic,
    records: &'a [u8],
    sampled: Option<&mut SampledRecords>,
) -> Result<ValidBatch<'a>, Refusal> {
    let limits = SizeLimits::new(scope, topic);
    let max_bytes = limits.batch_bytes;
    let (batch, rest) = Batch::read(records)?;
    if batch.bytes().len() > max_bytes {
        return Err(too_large(scope, max_bytes));
    }
    batch.check()?;
    if batch.count() > MAX_RECORDS {
        let reason = format!("batch exceeds the limit of {MAX_RECORDS} records");
        return Err(Refusal::new(ErrorCode::MESSAGE_TOO_LARGE, reason));
    }
    if !rest.is_empty() || batch.is_control() {
        let reason = "expected exactly one batch per partition; control batches are not allowed";
        return Err(Refusal::new(ErrorCode::INVALID_RECORD, reason));
    }
    if batch.has_append_time() {
        let reason = "producers must use the CreateTime timestamp type";
        return Err(Refusal::new(ErrorCode::INVALID_TIMESTAMP, reason));
    }
    let is_idempotent = batch.producer_id() >= 0 && batch.producer_epoch() >= 0 && batch.base_sequence() >= 0;
    if (batch.producer_id() >= 0 || batch.is_transactional()) && !is_idempotent {
        return Err(Refusal::new(
            ErrorCode::INVALID_RECORD,
            "producer id, epoch or sequence is missing",
        ));
    }
    let now_ms = scope.store.now_ms();
    scope.store.record_validation_start(now_ms);
    let rules = RecordRules {
        is_traced: sampled.is_some(),
        needs_key: Compaction::from_config(&topic.config).is_some(),
        limits,
        timestamps: settings::valid_timestamps(&topic.config, now_ms),
    };
    let check = move |data: &[u8], limit| rules.check(data, limit);
    let Findings {
        refusal,
        max_timestamp_ms,
        is_misnumbered,
        sampled: found,
    } = decode::decode_bounded(&scope.store.streams, records, check).await??;
    if let Some(sampled) = sampled {
        *sampled = found;
    }
    if let Some(refusal) = refusal {
        // Only the account's payload limit refuses a single record with this code.
        if refusal.error == ErrorCode::MESSAGE_TOO_LARGE {
            Limit::AccountPayload.report_in(scope.account(), &refusal.reason);
        }
        return Err(refusal);
    }
    let codec = if is_too_dense(&batch, records.len()) {
        (Compression::None, None)
    } else {
        settings::compression(&topic.config).unwrap_or((batch.compression()?, None))
    };
    let mut data: Cow<'_, [u8]> = if is_misnumbered || codec.0 != batch.compression()? {
        let mut data = Box::pin(rewrite(scope, &batch, codec, max_bytes)).await?;
        if is_too_dense(&batch, data.len()) {
            data = Box::pin(rewrite(scope, &batch, (Compression::None, None), max_bytes)).await?;
        }
        data.into()
    } else if max_timestamp_ms != batch.max_timestamp_ms() {
        batch.with_max_timestamp(max_timestamp_ms).into()
    } else {
        records.into()
    };
    let appended_ms = settings::has_append_time(&topic.config).then_some(now_ms);
    if appended_ms.is_some() {
        data = Batch::read(&data)?.0.with_append_time(now_ms).into();
    }
    Ok(ValidBatch {
        batch,
        data,
        appended_ms,
        max_timestamp_ms,
    })
}

fn too_large(scope: &Scope<'_>, max_bytes: usize) -> Refusal {
    let reason = format!("batch exceeds {max_bytes} bytes (max.message.bytes, by default kafka.max_batch)");
    // Any other value is the topic's own setting.
    if max_bytes == scope.store.options.load().max_batch_bytes {
        Limit::KafkaBatch.report(&reason);
    }
    Refusal::new(ErrorCode::MESSAGE_TOO_LARGE, reason)
}

/// Whether a batch has more records than stored bytes. Streams account whole bytes per message, so they would charge it nothing
/// and reclaim it.
fn is_too_dense(batch: &Batch<'_>, bytes: usize) -> bool {
    batch.count() as usize > bytes + MIN_BATCH_OVERHEAD_BYTES
}

/// Rules for individual records.
struct RecordRules {
    is_traced: bool,
    needs_key: bool,
    limits: SizeLimits,
    timestamps: RangeInclusive<i64>,
}

struct Findings {
    refusal: Option<Refusal>,
    /// Computed from the records, because some producers omit it from the header.
    max_timestamp_ms: i64,
    /// The records' offsets are not consecutive.
    is_misnumbered: bool,
    sampled: SampledRecords,
}

impl RecordRules {
    fn check(&self, data: &[u8], limit: usize) -> Result<Findings, InvalidRecords> {
        let (batch, _) = Batch::read(data)?;
        let max_bytes = self.limits.decompressed_bytes;
        let max_payload = self.limits.payload_bytes;
        let mut records =
            Records::new(&batch, max_bytes)?.with_max_bytes(limit.min(max_bytes).max(data.len()));
        let mut findings = Findings {
            refusal: None,
            max_timestamp_ms: i64::MIN,
            is_misnumbered: false,
            sampled: SampledRecords::default(),
        };
        let first_ms = batch.first_timestamp_ms();
        for number in 0..batch.count() {
            let Some(NextRecord::Record(record)) = records.next()? else {
                return Err(InvalidRecords::TooLarge);
            };
            if self.is_traced {
                findings.sampled.inspect(number as u32, &record);
            }
            if max_payload < max_bytes && payload_bytes(&record) > max_payload {
                let reason = format!("record exceeds the account's max_payload of {max_payload} bytes");
                findings.refusal = Some(Refusal::new(ErrorCode::MESSAGE_TOO_LARGE, reason));
                return Ok(findings);
            }
            let timestamp_ms = first_ms.wrapping_add(record.timestamp_delta_ms);
            findings.max_timestamp_ms = findings.max_timestamp_ms.max(timestamp_ms);
            findings.is_misnumbered |= record.offset_delta != i64::from(number);
            if self.needs_key && record.key.is_none() {
                findings.reject_record(
                    number,
                    ErrorCode::INVALID_RECORD,
                    "records of a compacted topic must have a key",
                );
            } else if timestamp_ms != -1 && !self.timestamps.contains(&timestamp_ms) {
                findings.reject_record(
                    number,
                    ErrorCode::INVALID_TIMESTAMP,
                    "timestamp is outside message.timestamp.before.max.ms or after.max.ms",
                );
            }
        }
        records.finish()?;
        Ok(findings)
    }
}

impl Findings {
    fn reject_record(&mut self, number: i32, error: ErrorCode, reason: &str) {
        let refusal = self.refusal.get_or_insert_with(|| Refusal::new(error, reason));
        // As in Kafka, `INVALID_TIMESTAMP` takes precedence over other record errors.
        if error == ErrorCode::INVALID_TIMESTAMP && refusal.error != error {
            (refusal.error, refusal.reason) = (error, reason.to_owned());
        }
        if refusal.records.len() < MAX_RECORD_ERRORS {
            refusal.records.push(number);
        }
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

/// Re-encodes the records with consecutive offsets, in the given codec and level.
async fn rewrite(
    scope: &Scope<'_>,
    batch: &Batch<'_>,
    (compression, level): (Compression, Option<i32>),
    max_bytes: usize,
) -> Result<Vec<u8>, Refusal> {
    let rewrite = move |data: &[u8], limit| -> Result<Option<Vec<u8>>, InvalidRecords> {
        // Compressing is much slower than decompressing.
        let is_inline = limit == decode::MAX_INLINE_BYTES && compression != Compression::None;
        let max_len = if is_inline { INLINE_COMPRESSED_BYTES } else { limit };
        let builder = convert::rebuild(data, 1, &[], max_len, limit)?.ok_or(InvalidRecords::TooLarge)?;
        Ok(Some(builder.finish_compressed(compression, level)?).filter(|data| data.len() <= max_bytes))
    };
    decode::decode_bounded(&scope.store.streams, batch.bytes(), rewrite)
        .await??
        .ok_or_else(|| too_large(scope, max_bytes))
}
