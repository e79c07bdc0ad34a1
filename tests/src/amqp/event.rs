//! Asynchronous events from an AMQP broker.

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

/// A method that the broker sends asynchronously, rather than as a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Delivery(Delivery),
    /// A publisher confirm for `tag`, or with `multiple` for all up to it: an ack if `is_stored`, otherwise a nack.
    Confirm {
        tag: u64,
        multiple: bool,
        is_stored: bool,
    },
    Blocked(String),
    Unblocked,
    Cancelled,
    /// A mandatory message was returned as unroutable.
    Returned,
}

/// Reads the short string at the start of `bytes`, and returns it with the remaining bytes.
pub fn read_short_string(bytes: &[u8]) -> Result<(String, &[u8])> {
    let (&len, rest) = bytes.split_first().context("a text")?;
    let (text, rest) = rest.split_at_checked(len.into()).context("a whole text")?;
    Ok((String::from_utf8_lossy(text).into_owned(), rest))
}

pub fn read_delivery_tag_and_flags(bytes: &[u8]) -> Result<(u64, u8)> {
    let (tag, rest) = bytes.split_first_chunk().context("a tag")?;
    Ok((
        u64::from_be_bytes(*tag),
        rest.first().copied().unwrap_or_default(),
    ))
}
