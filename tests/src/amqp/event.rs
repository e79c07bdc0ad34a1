//! What the broker says without being asked.

use anyhow::{Context, Result};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub tag: u64,
    pub redelivered: bool,
    pub exchange: String,
    pub routing_key: String,
    /// The encoded property flags and list.
    pub properties: Vec<u8>,
    pub body: String,
}

/// What the broker says without being asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Delivery(Delivery),
    /// Publishes up to this one, or this one alone, are stored; or are not.
    Confirm {
        tag: u64,
        multiple: bool,
        is_stored: bool,
    },
    Blocked(String),
    Unblocked,
    Cancelled,
    /// A message that no queue took.
    Returned,
}

/// What stands in a short string at this place, and what follows it.
pub fn read_short(bytes: &[u8]) -> Result<(String, &[u8])> {
    let (&len, rest) = bytes.split_first().context("a text")?;
    let (text, rest) = rest.split_at_checked(len.into()).context("a whole text")?;
    Ok((String::from_utf8_lossy(text).into_owned(), rest))
}

pub fn read_tag(bytes: &[u8]) -> Result<(u64, u8)> {
    let (tag, rest) = bytes.split_first_chunk().context("a tag")?;
    Ok((
        u64::from_be_bytes(*tag),
        rest.first().copied().unwrap_or_default(),
    ))
}
