//! The header that distinguishes a binding from an earlier, equal one. The row's sequence cannot, because the row is written again
//! when its owners change. A binding that was created before format 8 has no such header.

use mainstem_record::headers::{self, Builder};

const HEADER: &str = "Incarnation";

/// Adds the header to a block, which may be empty.
pub(crate) fn add_to_headers(block: Vec<u8>, incarnation: Option<u64>) -> Vec<u8> {
    match incarnation {
        Some(incarnation) => Builder::from(&block).number(HEADER, incarnation).finish(),
        None => block,
    }
}

pub(crate) fn from_headers(block: &[u8]) -> Option<u64> {
    str::from_utf8(headers::value(block, HEADER)?).ok()?.parse().ok()
}
