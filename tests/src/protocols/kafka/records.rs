//! Encodes and decodes uncompressed Kafka records (message format v2).

use anyhow::Result;

use crate::cursor::Cursor;
use crate::protocols::message::HeaderNames;
use crate::protocols::{Message, Property, text};

const PROPERTY_HEADERS: HeaderNames = &[
    (Property::ContentType, "content-type"),
    (Property::CorrelationId, "correlation-id"),
    (Property::MessageId, "message-id"),
    (Property::UserId, "user-id"),
];
/// Size of the batch fields between the length and the record count.
const BATCH_HEADER_BYTES: usize = 45;

/// Encodes a message as a length-prefixed record with offset delta 0.
pub(super) fn encode(message: &Message) -> Vec<u8> {
    let mut record = vec![0; 3];
    put_bytes(
        &mut record,
        message.get(Property::Key).unwrap_or_default().as_bytes(),
    );
    put_bytes(&mut record, message.body.as_bytes());
    let headers = message.wire_headers(PROPERTY_HEADERS);
    put_length(&mut record, headers.len());
    for (name, value) in headers {
        put_bytes(&mut record, name.as_bytes());
        put_bytes(&mut record, value);
    }
    let mut out = Vec::new();
    put_bytes(&mut out, &record);
    out
}

/// Decodes complete batches into messages with their offsets.
pub(super) fn decode(batches: &[u8]) -> Result<Vec<(u64, Message)>> {
    let mut input = Cursor(batches);
    let mut messages = Vec::new();
    while !input.0.is_empty() {
        let base = input.number(8)?;
        let mut batch = Cursor(input.bytes(4)?);
        batch.take(BATCH_HEADER_BYTES)?;
        for _ in 0..batch.number(4)? {
            let mut record = Cursor(batch.var_bytes()?);
            let _attributes = record.take(1)?;
            let _time = record.varint()?;
            let delta = record.varint()?;
            let key = record.var_bytes()?;
            let mut message = Message::new(text(record.var_bytes()?)).with(Property::Key, key);
            for _ in 0..record.varint()? {
                message.add_wire_header(PROPERTY_HEADERS, &text(record.var_bytes()?), record.var_bytes()?);
            }
            messages.push((base + delta as u64, message));
        }
    }
    Ok(messages)
}

pub(super) fn put_length(out: &mut Vec<u8>, length: usize) {
    let mut zigzag = length << 1;
    while zigzag > 0x7F {
        out.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    out.push(zigzag as u8);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, bytes.len());
    out.extend(bytes);
}
