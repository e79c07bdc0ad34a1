//! Reads a partition's next committed records as messages to forward.

use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::auth::WildcardScope;
use mainstem_record::Origin;
use mainstem_routing::{ForwardedMessage, without_forged_info};
use mainstem_streams::command::SourceSeq;
use mainstem_streams::{Error, FetchedRecord, RecordContent, StreamRef, Streams};
use wire_kafka::{InvalidRecords, NextRecord};

use super::Outbound;
use super::stats::SkipReason;
use crate::records::{convert, decode};

/// A chunk ends with the record that reaches this size.
const CHUNK_BYTES: usize = 512 << 10;
/// Largest message that is forwarded, with its headers.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

#[derive(Default)]
pub(super) struct Chunk {
    pub(super) messages: Vec<ForwardedMessage>,
    /// Runs of skipped records: the first sequence, the reason and the number of records.
    pub(super) skipped: Vec<(u64, SkipReason, u64)>,
    /// The last sequence that the chunk covers. Each one up to it is in `messages` or `skipped`, or has no record.
    pub(super) last_seq: u64,
    /// The storage time of the latest record; 0 without records.
    pub(super) stored_ns: u64,
    bytes: usize,
}

impl Chunk {
    /// Reads from the start of `seqs`, which must be stable, up to about `max_records` records.
    pub(super) async fn read(
        streams: &Streams,
        stream: &StreamRef,
        outbound: &Arc<Outbound>,
        seqs: RangeInclusive<u64>,
        max_records: usize,
    ) -> Result<Self, Error> {
        let (first, last) = seqs.into_inner();
        let mut found = streams
            .reads()
            .fetch(stream.account(), stream.name(), first, CHUNK_BYTES as u64)
            .await?;
        // Checked after the fetch, so that a concurrent removal or recreation is noticed.
        let start = streams.reads().bounds(stream.account(), stream.name())?.start_seq;
        streams
            .find(stream.account(), stream.name())
            .ok()
            .filter(|now| now.id() == stream.id())
            .ok_or(Error::StreamNotFound)?;
        if start > first {
            return Ok(Self {
                skipped: vec![(first, SkipReason::Retention, start - first)],
                last_seq: start - 1,
                ..Self::default()
            });
        }
        found.retain(|record| record.first_seq <= last);
        let mut chunk = Self {
            last_seq: last,
            ..Self::default()
        };
        for record in found {
            chunk.last_seq = record.last_seq.min(last);
            chunk.stored_ns = record.timestamp_ns;
            match record.content.clone() {
                RecordContent::Message { subject, .. } | RecordContent::Batch { subject, .. }
                    if outbound.owner.denies_any(&subject, WildcardScope::All) =>
                {
                    let from = first.max(record.first_seq);
                    let seqs =
                        (from..=chunk.last_seq).filter(|seq| record.deleted.binary_search(seq).is_err());
                    chunk
                        .skipped
                        .push((from, SkipReason::Denied, seqs.count() as u64));
                }
                RecordContent::Message {
                    subject,
                    headers,
                    payload,
                } => {
                    let key = mainstem_message::kafka::decode(&headers).key;
                    chunk.push(
                        outbound,
                        record.first_seq,
                        Some(key.as_deref().unwrap_or(&subject)),
                        headers.clone(),
                        payload,
                    );
                }
                RecordContent::Batch { data, .. } => {
                    let outbound = Arc::clone(outbound);
                    let capacity = max_records - chunk.len();
                    let seqs = first.max(record.first_seq)..=chunk.last_seq;
                    let decoded = decode::decode_bounded(streams, &data, move |data, limit| {
                        Self::from_batch(&outbound, &record, (data, limit), &seqs, capacity)
                    });
                    let part = decoded.await?.map_err(|_| Error::NotAvailable)?;
                    chunk.messages.extend(part.messages);
                    chunk.skipped.extend(part.skipped);
                    (chunk.last_seq, chunk.bytes) = (part.last_seq, chunk.bytes + part.bytes);
                }
            }
            if chunk.is_full(max_records) {
                break;
            }
        }
        Ok(chunk)
    }

    /// Converts the records in `seqs`, stopping early only if the chunk is full. Fails only if it needs a higher decompression
    /// `limit`.
    fn from_batch(
        outbound: &Outbound,
        stored: &FetchedRecord,
        (data, limit): (&[u8], usize),
        seqs: &RangeInclusive<u64>,
        max_records: usize,
    ) -> Result<Self, InvalidRecords> {
        let mut chunk = Self {
            last_seq: seqs.start() - 1,
            stored_ns: stored.timestamp_ns,
            ..Self::default()
        };
        let read = decode::read(data, limit, &mut |number, seen| {
            let seq = stored.first_seq + u64::from(number);
            if seqs.contains(&seq) && stored.deleted.binary_search(&seq).is_err() {
                chunk.last_seq = seq;
                match seen {
                    NextRecord::TooLarge => chunk.skipped.push((seq, SkipReason::TooLarge, 1)),
                    NextRecord::Record(record) => chunk.push(
                        outbound,
                        seq,
                        record.key,
                        convert::header_block(&record).into(),
                        Bytes::copy_from_slice(record.value.unwrap_or_default()),
                    ),
                }
            }
            if chunk.is_full(max_records) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        match read {
            Err(error @ InvalidRecords::TooLarge) if limit == decode::MAX_INLINE_BYTES => return Err(error),
            Err(_) => chunk.skipped.push((
                chunk.last_seq + 1,
                SkipReason::Unreadable,
                seqs.end() - chunk.last_seq,
            )),
            Ok(()) if chunk.is_full(max_records) => return Ok(chunk),
            Ok(()) => {}
        }
        Ok(Self {
            last_seq: *seqs.end(),
            ..chunk
        })
    }

    fn push(&mut self, outbound: &Outbound, seq: u64, key: Option<&[u8]>, headers: Bytes, payload: Bytes) {
        let bytes = headers.len() + payload.len();
        self.bytes += bytes;
        let headers = match outbound
            .via
            .map(|topic| mainstem_message::with_via(&headers, topic))
        {
            None => headers,
            Some(Some(marked)) => marked.into(),
            Some(None) => return self.skipped.push((seq, SkipReason::Loop, 1)),
        };
        match outbound.mapped_subject_for(key, seq) {
            Err(reason) => self.skipped.push((seq, reason, 1)),
            Ok(_) if bytes > MAX_MESSAGE_BYTES => self.skipped.push((seq, SkipReason::TooLarge, 1)),
            Ok(subject) => {
                self.bytes += subject.len();
                let headers = without_forged_info(outbound.owner.account(), &subject, &headers)
                    .map_or(headers, Bytes::from);
                self.messages.push(ForwardedMessage {
                    seq: SourceSeq {
                        seq,
                        stored_ns: self.stored_ns,
                    },
                    origin: Origin::KAFKA,
                    subject: subject.into(),
                    headers,
                    payload,
                });
            }
        }
    }

    fn len(&self) -> usize {
        self.messages.len() + self.skipped.len()
    }

    fn is_full(&self, max_records: usize) -> bool {
        self.len() >= max_records || self.bytes >= CHUNK_BYTES
    }
}
