//! Records as messages of others, and messages of others as records.
//!
//! A record's key and headers are headers of the message: the key is `Kafka-Key`, and what may not stand in a header block is `%` and
//! two digits. A message's key is its subject.

use std::ops::ControlFlow;

use mainstem_record::{Batch as Stored, Native, Origin, headers};
use mainstem_streams::Fetched;
use wire_kafka::{Batch, BatchBuilder, Compression, Entry, InvalidRecords, Record, Records, Seen};

/// A record that is longer is not shown to others, and not kept where its batch is written anew. None that is taken in is.
const MAX_RECORD_BYTES: usize = 64 << 20;

const KEY: &str = "Kafka-Key";

/// Shows the records of a batch as messages, from number `from` on. Returns how many were passed over, because they can not be read.
pub(crate) fn unpack(
    stored: &Stored<'_>,
    from: u32,
    show: &mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>,
) -> u64 {
    if stored.origin != Origin::KAFKA {
        return u64::from(stored.messages.saturating_sub(from));
    }
    let mut passed_over = 0;
    let mut number = 0;
    let mut each = |this: u32, seen: Seen<'_>| {
        number = this + 1;
        match seen {
            _ if this < from => ControlFlow::Continue(()),
            Seen::TooLarge => {
                passed_over += 1;
                ControlFlow::Continue(())
            }
            Seen::Record(record) => {
                let message = Native {
                    origin: Origin::KAFKA,
                    subject: stored.subject,
                    headers: &block(&record),
                    properties: b"",
                    payload: record.value.unwrap_or_default(),
                };
                show(this, message)
            }
        }
    };
    if let Err(error) = read(stored.data, &mut each) {
        tracing::warn!("skipping records of a batch: {error}");
        passed_over += u64::from(stored.messages.saturating_sub(number.max(from)));
    }
    passed_over
}

/// Shows the records of a batch with their numbers.
pub(crate) fn read(
    data: &[u8],
    each: &mut dyn FnMut(u32, Seen<'_>) -> ControlFlow<()>,
) -> Result<(), InvalidRecords> {
    let (batch, _) = Batch::read(data)?;
    let mut records = Records::new(&batch, MAX_RECORD_BYTES)?;
    // Only what was written here has gaps. Of a producer's records the places count, whatever they say.
    let has_gaps = batch.count() <= batch.last_offset_delta();
    let mut number = 0;
    while let Some(seen) = records.next()? {
        if let (Seen::Record(record), true) = (&seen, has_gaps) {
            number = record.offset_delta as u32;
        }
        if each(number, seen).is_break() {
            break;
        }
        number += 1;
    }
    Ok(())
}

/// The header block of a record; empty: there is nothing to say.
fn block(record: &Record<'_>) -> Vec<u8> {
    let mut lines = record.headers().peekable();
    if record.key.is_none() && lines.peek().is_none() {
        return Vec::new();
    }
    let mut block = headers::Builder::from(b"");
    if let Some(key) = record.key {
        block = block.line(KEY, escaped(key, false));
    }
    for header in lines {
        let name = String::from_utf8_lossy(&escaped(header.name, true)).into_owned();
        block = block.line(&name, escaped(header.value.unwrap_or_default(), false));
    }
    block.finish()
}

/// A line end would begin another header, a colon end a name, and a blank at one of the ends be lost. Clients read text.
fn escaped(text: &[u8], is_name: bool) -> Vec<u8> {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    let is_text = std::str::from_utf8(text).is_ok();
    let mut out = Vec::with_capacity(text.len());
    for (at, &byte) in text.iter().enumerate() {
        let is_end = at == 0 || at + 1 == text.len();
        let is_escaped = match byte {
            b'%' => matches!(text[at + 1..], [high, low, ..] if is_digit(high) && is_digit(low)),
            b' ' => is_name || is_end,
            b':' => is_name,
            0x80.. => !is_text,
            _ => byte.is_ascii_control(),
        };
        match is_escaped {
            true => out.extend([
                b'%',
                DIGITS[usize::from(byte >> 4)],
                DIGITS[usize::from(byte & 15)],
            ]),
            false => out.push(byte),
        }
    }
    out
}

fn is_digit(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'A'..=b'F')
}

/// Adds a message to a batch, at its offset.
pub(crate) fn pack(builder: &mut BatchBuilder, of: &Fetched, subject: &[u8], block: &[u8], payload: &[u8]) {
    let headers: Vec<_> = headers::lines(block)
        .map(|(name, value)| (name, Some(value)))
        .collect();
    let entry = Entry {
        timestamp_ms: (of.timestamp_ns / 1_000_000) as i64,
        key: Some(subject),
        value: Some(payload),
        headers: &headers,
    };
    builder.push(offset_of(of.first_seq), &entry);
}

/// Where a message stands in a partition.
pub(crate) fn offset_of(seq: u64) -> i64 {
    seq as i64 - 1
}

/// A batch as it is without those of its records that were removed, uncompressed. The offsets of the others stay. `gone` is sorted.
/// `None`: it is longer than that.
pub(crate) fn without(
    data: &[u8],
    first_seq: u64,
    gone: &[u64],
    max_bytes: usize,
) -> Result<Option<Vec<u8>>, InvalidRecords> {
    Ok(rebuilt(data, first_seq, gone, max_bytes)?.map(BatchBuilder::finish))
}

/// As [`Outlet::thin`](mainstem_streams::Outlet::thin).
pub fn thin(stored: &Stored<'_>, gone: &[u64]) -> Option<Vec<u8>> {
    let (batch, _) = Batch::read(stored.data)
        .ok()
        .filter(|_| stored.origin == Origin::KAFKA)?;
    if is_without(&batch, gone) {
        return None;
    }
    let left = rebuilt(stored.data, 0, gone, MAX_RECORD_BYTES).ok()??;
    let left = match batch.compression().ok()? {
        Compression::None => left.finish(),
        _ => left.finish_gzip().ok()?,
    };
    // One that was too large to be read would be lost.
    is_without(&Batch::read(&left).ok()?.0, gone).then_some(left)
}

/// It has all of its records but these.
pub(crate) fn is_without(batch: &Batch<'_>, gone: &[u64]) -> bool {
    batch.count() as usize + gone.len() == batch.last_offset_delta() as usize + 1
}

fn rebuilt(
    data: &[u8],
    first_seq: u64,
    gone: &[u64],
    max_bytes: usize,
) -> Result<Option<BatchBuilder>, InvalidRecords> {
    let (batch, _) = Batch::read(data)?;
    let base_offset = offset_of(first_seq);
    let mut builder = BatchBuilder::new(base_offset);
    if batch.has_append_time() {
        builder.has_append_time();
    }
    read(data, &mut |number, seen| {
        let seq = first_seq + u64::from(number);
        if let (Seen::Record(record), false) = (seen, gone.binary_search(&seq).is_ok()) {
            let headers: Vec<_> = record
                .headers()
                .map(|header| (header.name, header.value))
                .collect();
            let entry = Entry {
                timestamp_ms: batch.timestamp_ms(&record),
                key: record.key,
                value: record.value,
                headers: &headers,
            };
            builder.push(offset_of(seq), &entry);
        }
        match builder.len() > max_bytes {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    })?;
    builder.covers(base_offset + i64::from(batch.last_offset_delta()));
    Ok((builder.len() <= max_bytes).then_some(builder))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(values: &[&str]) -> Vec<u8> {
        let mut builder = BatchBuilder::new(0);
        for (value, offset) in values.iter().zip(0..) {
            let headers: [(&[u8], Option<&[u8]>); 2] = [(b"a", Some(b"1")), (b"a", Some(b" 2\n"))];
            let entry = Entry {
                timestamp_ms: 1000 + offset,
                key: Some(b"\xff%20"),
                value: Some(value.as_bytes()),
                headers: &headers,
            };
            builder.push(offset, &entry);
        }
        builder.finish()
    }

    fn shown(data: &[u8], from: u32, most: usize) -> (Vec<(u32, String, String)>, u64) {
        let stored = Stored {
            origin: Origin::KAFKA,
            messages: 3,
            subject: b"t",
            properties: b"",
            data,
        };
        let mut all = Vec::new();
        let passed_over = unpack(&stored, from, &mut |number, message| {
            assert_eq!((message.subject, message.origin), (&b"t"[..], Origin::KAFKA));
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            all.push((number, text(message.payload), text(message.headers)));
            match all.len() == most {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        (all, passed_over)
    }

    #[test]
    fn others_see_records_as_messages() {
        let data = batch(&["x", "y", "z"]);
        let block = "NATS/1.0\r\nKafka-Key: %FF%2520\r\na: 1\r\na: %202%0A\r\n\r\n";
        let message = |number, payload: &str| (number, payload.to_owned(), block.to_owned());
        assert_eq!(
            shown(&data, 0, 9),
            (vec![message(0, "x"), message(1, "y"), message(2, "z")], 0)
        );
        assert_eq!(shown(&data, 1, 1), (vec![message(1, "y")], 0));
        assert_eq!(shown(&data[..70], 1, 9), (vec![], 2));
    }

    #[test]
    fn records_of_a_thinned_batch_keep_their_numbers() {
        let thinned = |data: &[u8], gone: &[u64]| {
            thin(
                &Stored {
                    origin: Origin::KAFKA,
                    messages: 3,
                    data,
                    ..Stored::default()
                },
                gone,
            )
        };
        let plain = batch(&["x", "y", "z"]);
        let packed = rebuilt(&plain, 1, &[], usize::MAX)
            .unwrap()
            .unwrap()
            .finish_gzip()
            .unwrap();
        for data in [plain, packed] {
            let (all, _) = shown(&data, 0, 9);
            let once = thinned(&data, &[0]).unwrap();
            assert_eq!(shown(&once, 0, 9), (all[1..].to_vec(), 0));
            assert_eq!(thinned(&once, &[0]), None);
            let twice = thinned(&once, &[0, 2]).unwrap();
            assert_eq!(shown(&twice, 1, 9), (all[1..2].to_vec(), 0));
        }
    }

    #[test]
    fn what_was_removed_is_in_no_batch() {
        let data = batch(&["x", "y", "z"]);
        let left = without(&data, 8, &[8, 10], 100).unwrap().unwrap();
        assert_eq!(without(&data, 8, &[], 100).unwrap(), None);
        let (batch, _) = Batch::read(&left).unwrap();
        assert_eq!(
            (batch.base_offset(), batch.last_offset_delta(), batch.count()),
            (7, 2, 1)
        );
        assert_eq!(batch.max_timestamp_ms(), 1001);
        let mut records = Records::new(&batch, 100).unwrap();
        let Some(Seen::Record(record)) = records.next().unwrap() else {
            panic!("one is left")
        };
        assert_eq!((record.value, record.headers().count()), (Some(&b"y"[..]), 2));
    }
}
