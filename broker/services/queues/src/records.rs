//! The record of a message in a queue.

use mainstem_record::{Native, Origin, Record};
use mainstem_streams::command::{Conditions, Publish};

/// A record with a longer header block must be marked with [`Native::LONG_HEADERS`].
const MAX_SHORT_BLOCK_BYTES: usize = u16::MAX as usize;

pub fn build_publish<'a>(
    origin: Origin,
    subject: &'a [u8],
    headers: &'a [u8],
    payload: &'a [u8],
) -> Publish<'a> {
    let is_long = headers.len() > MAX_SHORT_BLOCK_BYTES;
    let native = Native {
        origin,
        subject,
        headers,
        properties: if is_long { Native::LONG_HEADERS } else { b"" },
        payload,
    };
    Publish {
        conditions: Conditions::default(),
        record: Record::Native(native),
    }
}
