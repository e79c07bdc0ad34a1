//! Rules that clients' publishes and wills share: reserved subjects, refused messages and the writer of a retained value.

use mainstem_routing::{Message, Routes, Undeliverable};
use mainstem_streams::error::Error;

use crate::message::set_topic;

/// Subjects of API requests, which only a [`Publisher`](mainstem_core::Publisher) can authorize.
pub const API_PREFIX: &[u8] = b"$JS.";

/// Start of the `MQTT-Retain` header, whose value subscribers never see. In the retained message stream, the value is the ID of
/// the process that stored a client's message. It is 1 for wills and for messages from before format 5.
const RETAIN_HEADER: &[u8] = b"\r\nMQTT-Retain: ";

/// Whether only servers may publish to the subject. Bridges' connection state topics are exempt.
#[inline]
pub fn is_reserved(subject: &[u8]) -> bool {
    let is_server_only = [&b"$SYS."[..], b"$share.", b"_GR_.", b"$GNR.", b"$NRG."]
        .iter()
        .any(|prefix| subject.starts_with(prefix));
    let is_state = subject.starts_with(b"$SYS.broker.connection.") && subject.ends_with(b".state");
    is_server_only && !is_state
}

/// Stores a refused message in the undeliverable stream, for operators.
#[crate::boxed]
pub async fn quarantine<'a>(
    routes: &'a Routes,
    client_id: &str,
    message: Message<'a>,
    error: &Error,
) -> Result<(), Error> {
    let mut topic = Vec::new();
    set_topic(message.subject, &mut topic);
    let item = Undeliverable {
        source: "mqtt",
        sender: client_id,
        reason: &format!("a destination refused it: {error}"),
        topic: &String::from_utf8_lossy(&topic),
        message,
    };
    routes.quarantine(&item).await
}

/// Splits a header block in front of the value of [`RETAIN_HEADER`].
fn split_at_retain_value(headers: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = headers
        .windows(RETAIN_HEADER.len())
        .position(|window| window == RETAIN_HEADER)?;
    Some(headers.split_at(at + RETAIN_HEADER.len()))
}

pub fn with_writer_process(headers: &[u8], process: u64) -> Vec<u8> {
    match split_at_retain_value(headers) {
        Some((before, [b'1', after @ ..])) => [before, process.to_string().as_bytes(), after].concat(),
        _ => headers.to_vec(),
    }
}

/// Returns the ID of the process that stored this retained message, if its headers record one.
pub(crate) fn writer_process(headers: &[u8]) -> Option<u64> {
    let value = split_at_retain_value(headers)?
        .1
        .split(|byte| *byte == b'\r')
        .next()?;
    std::str::from_utf8(value)
        .ok()?
        .parse()
        .ok()
        .filter(|process| *process != 1)
}

#[cfg(test)]
mod tests {
    use mainstem_message::mqtt::{Envelope, decode, encode};
    use wire_mqtt::Property;

    use super::*;

    #[test]
    fn the_writer_is_invisible_to_subscribers() {
        let envelope = Envelope {
            retain: true,
            ..Envelope::default()
        };
        let plain = encode(envelope, [Property::User("MQTT-Retain", "7")].into_iter());
        let marked = with_writer_process(&plain, u64::MAX);
        assert_eq!(
            (writer_process(&plain), writer_process(&marked)),
            (None, Some(u64::MAX))
        );
        assert_eq!(decode(&marked, b""), decode(&plain, b""));
    }
}
