//! Decompresses batches without stalling the threads that all clients share.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use mainstem_streams::{Error, Streams};
use wire_kafka::{Batch, Compression, InvalidBatch, InvalidRecords, NextRecord, Records};

/// Maximum bytes that an async task may decompress inline.
pub(crate) const MAX_INLINE_BYTES: usize = 4 << 20;
/// Maximum decompressed size of a produced batch.
pub(crate) const MAX_PRODUCED_BYTES: usize = 64 << 20;
/// Decompressed size up to which a stored batch is read: earlier versions accepted any.
pub(crate) const MAX_STORED_BYTES: usize = 256 << 20;
/// Decompressed size up to which a stored batch is validated for Kafka clients, one record at a time.
const MAX_VALIDATED_BYTES: u64 = 2 << 30;
/// Longer records are not converted for other protocols.
pub(crate) const MAX_RECORD_BYTES: usize = 64 << 20;
/// A task yields after a batch that took this long.
const YIELD_THRESHOLD: Duration = Duration::from_micros(200);

/// Calls `decode` with a batch and a decompression limit. If the batch is too large for an async task, calls it again on the
/// decompression thread.
pub(crate) async fn decode_bounded<T: Send + 'static>(
    streams: &Streams,
    data: &[u8],
    decode: impl Fn(&[u8], usize) -> Result<T, InvalidRecords> + Send + 'static,
) -> Result<Result<T, InvalidRecords>, Error> {
    tokio::task::coop::consume_budget().await;
    let start = Instant::now();
    let decoded = decode(data, MAX_INLINE_BYTES);
    if start.elapsed() > YIELD_THRESHOLD {
        tokio::task::yield_now().await;
    }
    match decoded {
        Err(InvalidRecords::TooLarge) => {}
        decoded => return Ok(decoded),
    }
    let data = data.to_vec();
    streams
        .reads()
        .decompress(move || decode(&data, MAX_STORED_BYTES))
        .await
}

/// Whether clients can read a stored batch as it is. An error from [`decode_bounded`] also means that they cannot.
pub(crate) fn is_well_formed(data: &[u8], limit: usize) -> Result<bool, InvalidRecords> {
    let (batch, _) = Batch::read(data)?;
    let mut records =
        Records::new(&batch, MAX_STORED_BYTES)?.with_max_decompressed_bytes(MAX_VALIDATED_BYTES);
    if limit == MAX_INLINE_BYTES && batch.compression()? != Compression::None {
        records = records.with_max_bytes(limit);
    }
    let has_gaps = batch.count() <= batch.last_offset_delta();
    for number in 0..i64::from(batch.count()) {
        if !matches!(records.next()?, Some(NextRecord::Record(record)) if has_gaps || record.offset_delta == number)
        {
            return Ok(false);
        }
    }
    records.finish()?;
    Ok(batch.check() != Err(InvalidBatch::Framing))
}

/// Visits a batch's records with their indexes, decompressing at most `limit` bytes.
pub(crate) fn read(
    data: &[u8],
    limit: usize,
    each: &mut dyn FnMut(u32, NextRecord<'_>) -> ControlFlow<()>,
) -> Result<(), InvalidRecords> {
    let (batch, _) = Batch::read(data)?;
    let mut records = Records::new(&batch, MAX_RECORD_BYTES)?.with_max_bytes(limit.max(data.len()));
    // Only batches that this broker rebuilt have gaps. In a producer's batch, use each record's position and ignore its offset
    // delta.
    let has_gaps = batch.count() <= batch.last_offset_delta();
    let mut number = 0;
    while let Some(seen) = records.next()? {
        if let (NextRecord::Record(record), true) = (&seen, has_gaps) {
            number = record.offset_delta as u32;
        }
        if each(number, seen).is_break() {
            break;
        }
        number += 1;
    }
    Ok(())
}
