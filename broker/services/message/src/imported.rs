//! Rewrites the headers of a message that enters another account. Removes the headers that name a subject, queue or user of the
//! publisher's account, and the headers that only the broker may set.

use crate::block::{self, FIRST_LINE, LINE_END, Line, Tag, Writer};
use crate::table::{
    AMQP_PROPERTIES, AMQP_SECTIONS, BCC, CC, EXCHANGE, MQTT_PUBLISHER, MQTT_QOS, MQTT_RESPONSE_TOPIC,
    MQTT_RETAIN, REPLY_TO, ROUTING_KEY, USER_ID,
};
use crate::{amqp, amqp10, reply};

/// The header that tells a service who sent a request.
const REQUEST_INFO: &[u8] = b"Nats-Request-Info";
/// Protocol properties that are meaningful only in the publisher's account. User headers with the same names are kept.
const LOCAL_PROPERTIES: [&str; 7] = [
    MQTT_RETAIN,
    MQTT_PUBLISHER,
    USER_ID,
    EXCHANGE,
    ROUTING_KEY,
    CC,
    BCC,
];
/// The headers that name the user of a JetStream request that one node forwards to another.
const USER_GRANTS: [&str; 2] = ["Mainstem-User", "Mainstem-Puller"];
/// Prefixes of the JetStream headers that apply only to the stream that the publisher addressed.
const STREAM_INSTRUCTIONS: [&[u8]; 3] = [b"Nats-Expected-", b"Nats-Batch-", b"Nats-Schedule-"];

/// Rewrites the header block of a stream import's message, or of a service's response, to QoS 0 and no reply address. Returns
/// `None` if the block needs no change.
pub fn for_stream(block: &[u8]) -> Option<Vec<u8>> {
    let is_removed = |line: Line<'_>| {
        line.is_trusted(MQTT_QOS)
            || line.is("Nats-Schedule")
            || STREAM_INSTRUCTIONS
                .iter()
                .any(|prefix| line.name.starts_with(prefix))
    };
    rewrite(block, is_removed, b"")
}

/// Rewrites the header block of a request to an imported service, replacing any reply address with `reply`, which may be empty.
/// Returns `None` if the block needs no change.
pub fn for_request(block: &[u8], reply: &[u8]) -> Option<Vec<u8>> {
    let has_address = reply::native_address(block).is_some();
    rewrite(block, |_| false, if has_address { reply } else { b"" })
}

pub(crate) fn is_request_info(name: &[u8]) -> bool {
    name.trim_ascii().eq_ignore_ascii_case(REQUEST_INFO)
}

fn is_local(line: Line<'_>) -> bool {
    let is_address = line.is(REPLY_TO) || line.is(MQTT_RESPONSE_TOPIC);
    is_address
        || USER_GRANTS.iter().any(|name| line.is(name))
        || LOCAL_PROPERTIES.iter().any(|name| line.is_trusted(name))
        || is_request_info(&line.decode().name)
}

fn is_sections(line: Line<'_>) -> bool {
    line.is(AMQP_SECTIONS) && line.tag() == Tag::Property
}

fn rewrite(block: &[u8], is_also_removed: impl Fn(Line<'_>) -> bool, reply: &[u8]) -> Option<Vec<u8>> {
    // Some parsers end a line at a bare line feed, which could hide a header inside another one.
    let is_removed = |piece: &[u8]| {
        let mut parts = piece.split(|byte| *byte == b'\n');
        parts.any(|part| {
            let colon = part.iter().position(|byte| *byte == b':');
            colon.is_some_and(|colon| {
                let line = Line {
                    name: &part[..colon],
                    rest: part[colon + 1..].trim_ascii_end(),
                };
                is_local(line) || is_also_removed(line)
            })
        })
    };
    let is_encoded = |piece: &[u8]| {
        Line::parse(piece).is_some_and(|line| line.is_trusted(AMQP_PROPERTIES) || is_sections(line))
    };
    if !block::split(block).any(|piece| is_removed(piece) || is_encoded(piece)) {
        return None;
    }
    let mut writer = Writer::default();
    let pieces = block::split(block).skip(1).take_while(|piece| *piece != LINE_END);
    for line in pieces.filter(|piece| !is_removed(piece)).filter_map(Line::parse) {
        if is_sections(line) {
            if let Some(encoded) = amqp10::for_other_account(line.raw_value(), reply) {
                writer.write_base64(AMQP_SECTIONS, &encoded);
            }
        } else if !line.is_trusted(AMQP_PROPERTIES) {
            writer.copy(line);
        } else if let Some(encoded) = amqp::for_other_account(line.raw_value(), reply) {
            writer.write_plain(AMQP_PROPERTIES, encoded);
        }
    }
    if !reply.is_empty() {
        writer.write_property(REPLY_TO, reply::to_destination(reply));
    }
    let rewritten = writer.finish();
    let status = block::split(block).next();
    Some(
        match status.filter(|first| *first != FIRST_LINE && !is_removed(first)) {
            Some(status) => [status, rewritten.strip_prefix(FIRST_LINE).unwrap_or(LINE_END)].concat(),
            None => rewritten,
        },
    )
}

#[cfg(test)]
mod tests {
    use wire_amqp::{Properties, ShortBytes, Table, Value};
    use wire_mqtt::{Property, QoS};

    use super::*;
    use crate::mqtt::{self, Envelope};

    #[test]
    fn an_ordinary_block_is_unchanged() {
        assert_eq!(for_stream(b"NATS/1.0 404 No Messages\r\n\r\n"), None);
        assert_eq!(
            for_request(b"NATS/1.0\r\nNats-Expected-Stream: a\r\n\r\n", b"_R_.a"),
            None
        );
    }

    #[test]
    fn every_spelling_of_the_request_info_is_removed() {
        for (block, expected) in [
            ("NATS/1.0\r\nnats-request-info: {}\r\n\r\n", ""),
            ("NATS/1.0\r\nNats-Request-Info%20:   {}\r\n\r\n", ""),
            ("NATS/1.0\r\nA: b\nNats-Request-Info: {}\r\n\r\n", ""),
            (
                "NATS/1.0\nNats-Request-Info: {}\r\nA: b\r\n\r\n",
                "NATS/1.0\r\nA: b\r\n\r\n",
            ),
            (
                "NATS/1.0\r\nA: b\r\n\r\nNats-Request-Info: {}\r\n\r\n",
                "NATS/1.0\r\nA: b\r\n\r\n",
            ),
            (
                "NATS/1.0 503\r\nNats-Request-Info: {}\r\n\r\n",
                "NATS/1.0 503\r\n\r\n",
            ),
        ] {
            assert_eq!(
                for_request(block.as_bytes(), b"").unwrap(),
                expected.as_bytes(),
                "{block}"
            );
        }
    }

    #[test]
    fn an_mqtt_message_keeps_its_qos_and_a_reply_address_only_as_a_request() {
        let envelope = Envelope {
            qos: QoS::AtLeastOnce,
            retain: true,
            publisher: Some(7),
        };
        let properties = [Property::ResponseTopic("mine"), Property::CorrelationData(b"7")];
        let block = mqtt::encode(envelope, properties.into_iter());
        let streamed = for_stream(&block).unwrap();
        assert_eq!(mqtt::decode(&streamed, b"").envelope, Envelope::default());
        assert_eq!(reply::subject(&streamed), None);
        let request = for_request(&block, b"_R_.a").unwrap();
        assert!(crate::is_stored_for_sessions(&request));
        assert!(!mqtt::decode(&request, b"").envelope.retain);
        assert!(reply::correlate(&request, b"_R_.a").is_some());
    }

    #[test]
    fn encoded_amqp_properties_are_rewritten_too() {
        let mut table = Vec::new();
        let fields = [("n", Value::I64(1)), ("Nats-Request-Info", Value::Text(b"{}"))];
        let properties = Properties {
            reply_to: Some(ShortBytes(b"replies")),
            user_id: Some(ShortBytes(b"ann")),
            headers: Some(Table::build(&mut table, fields)),
            ..Properties::default()
        };
        let mut raw = Vec::new();
        wire_amqp::encode::properties(&mut raw, &properties);
        let request = for_request(&amqp::encode(None, &raw), b"_R_.a").unwrap();
        let decoded = amqp::DecodedMessage::read(&request, "q");
        let properties = Properties::parse(&decoded.properties).unwrap();
        assert_eq!(
            properties.reply_to.unwrap().0,
            b"amq.rabbitmq.reply-to.subject._R_.a"
        );
        assert_eq!(properties.user_id, None);
        let fields: Vec<_> = properties.headers.unwrap().iter().collect();
        assert_eq!(fields, [(ShortBytes(b"n"), Value::I64(1))]);
    }
}
