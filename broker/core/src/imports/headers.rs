//! The headers that mappings read, and that change when a message enters another account.

use std::io::Write;

use super::NodeImports;
use crate::account::Accounts;

/// The header that tells a service which account a request came from. Only the broker may set it.
const REQUEST_INFO: &[u8] = b"Nats-Request-Info";
const FIRST_LINE: &[u8] = b"NATS/1.0\r\n";
const LINE_END: &[u8] = b"\r\n";

/// How a message enters another account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passage<'a> {
    /// The message enters through a stream import, or as a response.
    Stream,
    /// The message enters through a service import. `reply` is its reply subject in the exporter, or empty.
    Request { reply: &'a [u8] },
}

/// Converts or removes the headers that mean something only in the publisher's account, such as reply addresses. It is a callback
/// because the core does not know their encoding. Returns `None` if the block stays as it is.
pub type HeaderRewriter = fn(block: &[u8], passage: Passage<'_>) -> Option<Vec<u8>>;

impl Accounts {
    /// Sets the function that rewrites the headers of imported messages. Must be called once, before any client connects.
    pub fn set_header_rewriter(&self, rewriter: HeaderRewriter) {
        self.imports.rewriter.get_or_init(|| rewriter);
    }
}

impl NodeImports {
    /// Rewrites a header block for another account, and removes `Nats-Request-Info`. Returns `None` if the block is unchanged.
    pub(super) fn rewrite(&self, block: &[u8], passage: Passage<'_>) -> Option<Vec<u8>> {
        if block.is_empty() {
            return None;
        }
        let rewritten = self.rewriter.get().and_then(|rewrite| rewrite(block, passage));
        without_request_info(rewritten.as_deref().unwrap_or(block)).or(rewritten)
    }
}

/// Splits a header block at CRLF only, as the frontends do when they mark a client's headers as untrusted. Text after a bare line
/// feed has no such mark, so it must never be treated as a separate header.
fn lines(block: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut previous = 0;
    block.split_inclusive(move |&byte| std::mem::replace(&mut previous, byte) == b'\r' && byte == b'\n')
}

fn split_line(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let colon = line.iter().position(|&byte| byte == b':')?;
    Some((&line[..colon], &line[colon + 1..]))
}

/// Whether any client could read the line as a `Nats-Request-Info` header. Clients differ in how they treat case, padding, and
/// a bare carriage return or line feed.
fn is_request_info(line: &[u8]) -> bool {
    line.split(|byte| LINE_END.contains(byte))
        .filter_map(split_line)
        .any(|(name, _)| name.trim_ascii().eq_ignore_ascii_case(REQUEST_INFO))
}

/// Removes every `Nats-Request-Info` header. Returns `None` if there is none.
pub fn without_request_info(block: &[u8]) -> Option<Vec<u8>> {
    if !lines(block).any(is_request_info) {
        return None;
    }
    let first = lines(block).next().filter(|line| !is_request_info(line));
    let mut kept = first.unwrap_or(FIRST_LINE).to_vec();
    kept.extend(
        lines(block)
            .skip(1)
            .filter(|line| !is_request_info(line))
            .flatten(),
    );
    if kept.strip_prefix(FIRST_LINE) == Some(LINE_END) {
        kept.clear();
    }
    Some(kept)
}

/// Appends `Nats-Request-Info`. Malformed lines are left out, since they could hide it from the service.
pub(super) fn with_request_info(block: &[u8], json: &[u8]) -> Vec<u8> {
    let is_well_formed = |line: &&[u8]| {
        let header = line.strip_suffix(LINE_END).and_then(split_line);
        header.is_some_and(|(name, value)| {
            !name.is_empty()
                && name.iter().all(u8::is_ascii_graphic)
                && !value.iter().any(|byte| LINE_END.contains(byte))
        })
    };
    let headers = lines(block).skip(1).take_while(|line| *line != LINE_END);
    let kept = headers.filter(is_well_formed);
    let added = [REQUEST_INFO, b": ", json, LINE_END, LINE_END];
    let mut out = Vec::with_capacity(block.len() + json.len() + 40);
    for part in std::iter::once(FIRST_LINE).chain(kept).chain(added) {
        out.extend_from_slice(part);
    }
    out
}

/// Appends the JSON field `"key":"value",`. The value is escaped to printable ASCII without `%`, so that it is safe in a header.
pub(super) fn write_json_field(out: &mut Vec<u8>, key: &str, value: &str) {
    for part in [&b"\""[..], key.as_bytes(), b"\":\""] {
        out.extend_from_slice(part);
    }
    for unit in value.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') if !b"\"\\%".contains(&byte) => out.push(byte),
            // Writing to a vector cannot fail.
            _ => drop(write!(out, "\\u{unit:04x}")),
        }
    }
    out.extend_from_slice(b"\",");
}

/// Hashes a message ID to a seed, so that [`Account::map`](crate::account::Account::map) picks the same weighted destination for
/// every retransmission of the message, on every node.
pub fn seed_of(id: &[u8]) -> u64 {
    id.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Returns the mapping seed of a NATS message. It is derived from the batch ID, so that a weighted mapping keeps a batch
/// together, or else from the message ID.
pub fn seed_of_message(reply: &[u8], headers: &[u8]) -> Option<u64> {
    let value = |wanted: &[u8]| {
        let (_, value) = lines(headers)
            .filter_map(split_line)
            .find(|(name, _)| *name == wanted)?;
        Some(value.trim_ascii())
    };
    let fast_batch = || crate::subject::tokens(fast_batch_tail(reply)?).nth(1);
    let id = value(b"Nats-Batch-Id").or_else(fast_batch);
    id.or_else(|| value(b"Nats-Msg-Id")).map(seed_of)
}

/// Returns the suffix of a fast batch publish's reply subject that the stream parses: `.ID.FLOW.GAP.SEQUENCE.OPERATION.$FI`.
pub(super) fn fast_batch_tail(reply: &[u8]) -> Option<&[u8]> {
    reply.strip_suffix(b".$FI")?;
    let start = (0..reply.len()).rev().filter(|at| reply[*at] == b'.').nth(5)?;
    Some(&reply[start..])
}
