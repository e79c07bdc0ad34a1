//! Fuzzes batch parsing and decompression: arbitrary bytes give a batch or an error, never a panic.
//!
//! A producer controls the compressed data, so the decompressed records are arbitrary too.

#![no_main]

use libfuzzer_sys::fuzz_target;
use wire_kafka::{Batch, BatchBuilder, HEADER_BYTES, NextRecord, Records};

fuzz_target!(|data: &[u8]| {
    let _ = Batch::read(data);
    let [attributes, count, packed @ ..] = data else {
        return;
    };
    let mut bytes = BatchBuilder::new(0).finish();
    bytes.extend_from_slice(packed);
    let length = bytes.len() as i32 - 12;
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    bytes[22] = *attributes;
    bytes[HEADER_BYTES - 1] = *count;
    let Ok((batch, rest)) = Batch::read(&bytes) else {
        panic!("its length is right")
    };
    assert!(rest.is_empty());
    let Ok(mut records) = Records::new(&batch, 1 << 10) else {
        return;
    };
    let mut seen = 0;
    while let Ok(Some(record)) = records.next() {
        seen += 1;
        if let NextRecord::Record(record) = record {
            record.headers().for_each(drop);
        }
    }
    assert!(seen <= i32::from(*count));
});
