//! NATS headers. [`decode`] returns exactly the bytes that [`encode`] was given, even malformed ones.

use std::borrow::Cow;

use crate::block::{self, FIRST_LINE, Header, LINE_END, LITERAL_PADDING, Line, Tag, Writer};
use crate::escape::{self, Part};
use crate::table::{self, EXPIRATION, MQTT_CORRELATION, PRIORITY};

/// Whether [`encode`] changes a client's headers. Does not allocate.
pub fn needs_encoding(headers: &[u8]) -> bool {
    block::split(headers)
        .skip(1)
        .filter_map(Line::parse)
        .any(Line::is_ambiguous)
}

/// Converts a NATS client's headers to a header block, tagging the lines that would otherwise be misread.
pub fn encode(headers: &[u8]) -> Vec<u8> {
    rewrite(headers, Line::is_ambiguous, |line, out| {
        append(out, [line.name, b":", LITERAL_PADDING, line.rest]);
    })
}

/// As [`encode`], for a leaf link whose QoS 1 and 2 messages are [stored for sessions](crate::is_stored_for_sessions).
pub fn encode_with_qos(headers: &[u8]) -> Vec<u8> {
    match headers.strip_prefix(FIRST_LINE) {
        // The QoS takes the place of the first line, which stays as it is.
        Some(lines) if crate::is_stored_for_sessions(headers) => [FIRST_LINE, &encode(lines)].concat(),
        _ => encode(headers),
    }
}

/// The headers with which a publisher to `$QUEUE.NAME` explicitly sets a property. The broker never writes them.
const QUEUE_PROPERTIES: [(&str, &str); 2] = [("AMQP-Expiration", EXPIRATION), ("AMQP-Priority", PRIORITY)];

/// As [`encode`], for a message that is published directly to a queue.
pub fn encode_for_queue(headers: &[u8]) -> Vec<u8> {
    let mut writer = Writer::default();
    for line in block::lines(&encode(headers)) {
        let property = QUEUE_PROPERTIES.iter().find(|(header, _)| line.is(header));
        match property.zip(line.decode().number::<u64>()) {
            Some(((_, name), value)) => writer.write_property(name, value.to_string()),
            None => writer.copy(line),
        }
    }
    writer.finish()
}

/// Converts a header block to the headers for a NATS client. Borrows the block if it has no tagged lines.
pub fn decode(block: &[u8]) -> Cow<'_, [u8]> {
    if !memchr::memchr_iter(b':', block).any(|at| block[at..].starts_with(b":  ")) {
        return block.into();
    }
    let mut headers = rewrite(
        block,
        |line| line.tag() != Tag::Plain,
        |line, out| {
            if let Some(rest) = line.rest.strip_prefix(LITERAL_PADDING) {
                return append(out, [line.name, b":", rest]);
            }
            let header = line.decode();
            if !header.is_hidden() {
                append_header(out, &header);
                table::alias(block, &header)
                    .iter()
                    .for_each(|alias| append_header(out, alias));
            }
        },
    );
    if headers.strip_prefix(FIRST_LINE) == Some(LINE_END) {
        headers.clear();
    }
    headers.into()
}

/// Copies a block, and lets `replace` write the selected lines.
fn rewrite<'a>(
    block: &'a [u8],
    select: impl Fn(Line<'a>) -> bool,
    replace: impl Fn(Line<'a>, &mut Vec<u8>),
) -> Vec<u8> {
    let mut out = Vec::with_capacity(block.len() + 32);
    for (index, piece) in block::split(block).enumerate() {
        match Line::parse(piece).filter(|line| index > 0 && select(*line)) {
            Some(line) => replace(line, &mut out),
            None => out.extend_from_slice(piece),
        }
    }
    out
}

fn append_header(out: &mut Vec<u8>, header: &Header<'_>) {
    let value = if header.is_trusted(MQTT_CORRELATION) {
        // Always encoded, so that a client can echo any ID.
        escape::encode(&header.value, Part::Value)
    } else {
        escape::to_printable(&header.value, Part::Value)
    };
    append(
        out,
        [&escape::to_printable(&header.name, Part::Name), b": ", &value],
    );
}

fn append<const N: usize>(out: &mut Vec<u8>, line: [&[u8]; N]) {
    line.iter().for_each(|part| out.extend_from_slice(part));
    out.extend_from_slice(LINE_END);
}
