//! The record of a message in a queue.

use std::sync::Arc;

use mainstem_record::{Native, Origin, Record};
use mainstem_streams::Streams;
use mainstem_streams::command::{Conditions, Publish};

/// Longer header blocks need format 4.
pub const MAX_SHORT_BLOCK_BYTES: usize = u16::MAX as usize;

pub fn build_publish<'a>(
    streams: Option<&Arc<Streams>>,
    origin: Origin,
    subject: &'a [u8],
    headers: &'a [u8],
    payload: &'a [u8],
) -> Publish<'a> {
    let is_long = headers.len() > MAX_SHORT_BLOCK_BYTES && streams.and_then(Streams::try_format_4).is_some();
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
