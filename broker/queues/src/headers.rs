//! Headers of any text as the house's header blocks, and back. Other protocols see them under their own names.

use std::borrow::Cow;

use mainstem_record::headers::lines;

const BEGIN: &[u8] = b"NATS/1.0\r\n";
const LINE_END: &[u8] = b"\r\n";

/// What MQTT calls otherwise; the rest of what it says about a message is its own business.
const OF_MQTT: [(&str, &str); 2] = [
    ("MQTT-Content-Type", "content-type"),
    ("MQTT-Correlation-Data", "correlation-id"),
];

/// What an AMQP client said of a message, type for type.
pub const AMQP_PROPERTIES: &str = "AMQP-Properties";

/// Where a message was published, if that was not its queue itself.
pub const EXCHANGE: &str = "AMQP-Exchange";
pub const ROUTING_KEY: &str = "AMQP-Routing-Key";

/// A header with its value.
pub type Header<'a> = (Cow<'a, str>, Cow<'a, str>);

/// The header block; empty: there is nothing to say.
pub fn to_block<'a>(headers: impl Iterator<Item = Header<'a>>) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in headers {
        if block.is_empty() {
            block.extend_from_slice(BEGIN);
        }
        escape(name.as_bytes(), true, &mut block);
        block.extend_from_slice(b": ");
        escape(value.as_bytes(), false, &mut block);
        block.extend_from_slice(LINE_END);
    }
    if !block.is_empty() {
        block.extend_from_slice(LINE_END);
    }
    block
}

/// Reads a header block, whoever wrote it.
pub fn read(block: &[u8]) -> Vec<Header<'_>> {
    let header = |(name, value): (_, _)| {
        let name = unescape(name);
        match OF_MQTT.iter().find(|(theirs, _)| *theirs == name) {
            Some((_, ours)) => Some((Cow::Borrowed(*ours), unescape(value))),
            None if is_private(&name) => None,
            None => Some((name, unescape(value))),
        }
    };
    lines(block).filter_map(header).collect()
}

/// What another protocol says to itself.
fn is_private(name: &str) -> bool {
    name.is_empty() || name.starts_with("MQTT-") || name == AMQP_PROPERTIES
}

/// A line end would begin another header, a colon end a name, and a blank at one of the ends of a value be lost.
fn escape(text: &[u8], is_name: bool, out: &mut Vec<u8>) {
    for (at, &byte) in text.iter().enumerate() {
        let is_end = at == 0 || at + 1 == text.len();
        let is_escaped = match byte {
            b'%' => escaped(&text[at..]).is_some(),
            b' ' => is_name || is_end,
            b':' => is_name,
            _ => byte.is_ascii_control(),
        };
        if is_escaped {
            const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
            out.extend([
                b'%',
                DIGITS[usize::from(byte >> 4)],
                DIGITS[usize::from(byte & 15)],
            ]);
        } else {
            out.push(byte);
        }
    }
}

/// The byte that the text begins with in its escaped form.
fn escaped(text: &[u8]) -> Option<u8> {
    let digits = text.strip_prefix(b"%")?.get(..2)?;
    let is_upper = digits
        .iter()
        .all(|digit| matches!(digit, b'0'..=b'9' | b'A'..=b'F'));
    let byte = u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
    let is_one = byte.is_ascii_control() || matches!(byte, b'%' | b' ' | b':');
    (is_upper && is_one).then_some(byte)
}

fn unescape(text: &[u8]) -> Cow<'_, str> {
    if !text.contains(&b'%') {
        return String::from_utf8_lossy(text);
    }
    let (mut out, mut rest) = (Vec::with_capacity(text.len()), text);
    while let Some(&first) = rest.first() {
        let byte = escaped(rest);
        out.push(byte.unwrap_or(first));
        rest = &rest[if byte.is_some() { 3 } else { 1 }..];
    }
    String::from_utf8_lossy(&out).into_owned().into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn others_read_them() {
        let headers = [("kind", "a b"), ("a: b", " x\r\n")];
        let block = to_block(
            headers
                .iter()
                .map(|(name, value)| ((*name).into(), (*value).into())),
        );
        let expected = "NATS/1.0\r\nkind: a b\r\na%3A%20b: %20x%0D%0A\r\n\r\n";
        assert_eq!(String::from_utf8_lossy(&block), expected);
        assert!(to_block(std::iter::empty()).is_empty());
    }

    #[test]
    fn what_mqtt_says() {
        let block = b"NATS/1.0\r\nMQTT-QoS: 1\r\nMQTT-Content-Type: text/plain\r\nkind: x\r\n\r\n";
        let headers = read(block);
        let expected = [("content-type", "text/plain"), ("kind", "x")];
        assert!(
            headers
                .iter()
                .map(|(name, value)| (&**name, &**value))
                .eq(expected)
        );
    }

    proptest! {
        #[test]
        fn headers_come_back(headers in proptest::collection::vec(("[%0-9A-F: \r\na-z]{1,9}", "([%0-9A-F: \r\n]|[^\0]){0,9}"), 0..4)) {
            let pairs = || headers.iter().map(|(name, value)| (Cow::from(&**name), Cow::from(&**value)));
            let block = to_block(pairs());
            prop_assert_eq!(read(&block), pairs().collect::<Vec<_>>());
        }
    }
}
