//! The headers of STOMP's SEND and MESSAGE frames.

use std::borrow::Cow;

use crate::block::Writer;
use crate::escape::{self, Part};
use crate::reply;
use crate::table::{
    self, CONTENT_TYPE, CORRELATION_ID, EXPIRATION, MESSAGE_ID, PRIORITY, REPLY_TO, STOMP_MESSAGE_ID, USER_ID,
};

/// A name and a value.
pub type Header<'a> = (Cow<'a, str>, Cow<'a, str>);

/// Builds the header block for a SEND frame. `user-id` is a property only if it names the authenticated `user`.
pub fn encode<'a>(headers: impl Iterator<Item = Header<'a>>, user: &str) -> Vec<u8> {
    let mut writer = Writer::default();
    for (name, value) in headers {
        let is_property = match &*name {
            CONTENT_TYPE | CORRELATION_ID | PRIORITY => true,
            EXPIRATION => value.trim().parse::<u64>().is_ok(),
            REPLY_TO => value.starts_with('/'),
            USER_ID => value == user,
            _ => false,
        };
        if is_property {
            writer.write_property(&name, &*value);
        } else {
            writer.write_user(name.as_bytes(), value.as_bytes());
        }
        if name == STOMP_MESSAGE_ID {
            writer.write_property(MESSAGE_ID, &*value);
        }
    }
    writer.finish()
}

/// The headers for a MESSAGE frame or a selector. `live_reply` is the reply subject of a live message, or empty.
pub fn decode<'a>(block: &'a [u8], live_reply: &[u8]) -> Vec<Header<'a>> {
    if block.is_empty() && live_reply.is_empty() {
        return Vec::new();
    }
    let common = table::common_headers(block);
    let id = table::message_id(&common).filter(|_| !common.iter().any(|header| header.is(STOMP_MESSAGE_ID)));
    let id = id.map(|id| (STOMP_MESSAGE_ID.into(), escape::to_text(id.value.clone())));
    let texts = common
        .into_iter()
        .map(|header| (escape::to_text(header.name), escape::to_text(header.value)));
    let mut headers: Vec<Header<'a>> = texts.chain(id).collect();
    if let Some(destination) = reply_to(block, live_reply) {
        headers.retain(|(name, _)| name != REPLY_TO);
        headers.push((REPLY_TO.into(), destination.into()));
    }
    headers
}

/// The reply destination, unless the `reply-to` line can be passed on as it is.
fn reply_to(block: &[u8], live_reply: &[u8]) -> Option<String> {
    let subject = reply::resolve(block, live_reply)?;
    let is_binary =
        table::native_correlation(block).is_some_and(|id| !escape::is_printable(&id.value, Part::Value));
    if is_binary && let Some(correlated) = reply::correlate(block, &subject) {
        return Some(reply::to_destination(&correlated));
    }
    let written = crate::block::headers(block)
        .filter(|header| header.is(REPLY_TO))
        .min_by_key(|header| header.precedence());
    let written = written.and_then(|header| reply::of_destination(&escape::to_text(header.value)));
    (written.as_ref() != Some(&subject)).then(|| reply::to_destination(&subject))
}
