//! Encodes the core's deliveries as MSG and HMSG frames.

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use mainstem_core::{Encoder, Entry, LONG_SUBJECT_BYTES, Run};
use mainstem_message::{nats, reply};
use wire_nats::encode;

/// Longest subject delivered to NATS clients. Other protocols allow longer subjects, but some NATS clients disconnect on a line
/// above `max_control_line`.
static MAX_SUBJECT_BYTES: AtomicUsize = AtomicUsize::new(usize::MAX);
/// Number of deliveries skipped because the subject exceeded `MAX_SUBJECT_BYTES`.
static OVERSIZED_SUBJECTS: AtomicU64 = AtomicU64::new(0);

/// Space reserved in a control line for everything but the subject, including a typical reply subject.
const LINE_OVERHEAD_BYTES: usize = 128;

/// Derives the subject length limit from the longest control line that clients accept.
pub(crate) fn set_max_line(bytes: usize) {
    let limit = bytes.saturating_sub(LINE_OVERHEAD_BYTES).max(LONG_SUBJECT_BYTES);
    MAX_SUBJECT_BYTES.store(limit, Ordering::Relaxed);
}

pub(crate) fn oversized_subjects() -> u64 {
    OVERSIZED_SUBJECTS.load(Ordering::Relaxed)
}

/// Writes deliveries for clients with or without header support.
pub struct NatsEncoder {
    /// Whether the client accepts `HMSG`. If not, headers are omitted.
    headers: bool,
}

pub static WITH_HEADERS: NatsEncoder = NatsEncoder { headers: true };
pub static WITHOUT_HEADERS: NatsEncoder = NatsEncoder { headers: false };

impl NatsEncoder {
    /// Writes the control line and the decoded `headers` for a message whose header block has protocol-specific tags.
    fn write_converted_head(
        &self,
        out: &mut Vec<u8>,
        run: &Run<'_>,
        entry: &Entry,
        id: &[u8],
        headers: &[u8],
    ) {
        let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
        let headers = if self.headers { headers } else { b"" };
        let max_reply_len = MAX_SUBJECT_BYTES
            .load(Ordering::Relaxed)
            .saturating_sub(run.subject.len());
        let correlated =
            reply::correlate(block, run.reply(entry)).filter(|reply| reply.len() <= max_reply_len);
        let reply = correlated.as_deref().unwrap_or(run.reply(entry));
        let header_len = (!headers.is_empty()).then_some(headers.len());
        encode::message_line(
            out,
            run.subject,
            id,
            reply,
            header_len,
            headers.len() + payload.len(),
        );
        out.extend_from_slice(headers);
    }
}

impl Encoder for NatsEncoder {
    fn run(&self, out: &mut Vec<u8>, run: &Run<'_>, id: &[u8]) {
        // Consecutive messages of equal size without a reply subject or headers have the same control line, so it is copied.
        let mut line_range = 0..0;
        let mut line_size = usize::MAX;
        for entry in run.entries {
            let size = entry.body.len();
            out.reserve(size + 64);
            if entry.reply.is_empty() && entry.header_len == 0 {
                if size == line_size {
                    out.extend_from_within(line_range.clone());
                } else {
                    let start = out.len();
                    encode::message_line(out, run.subject, id, b"", None, size);
                    line_range = start..out.len();
                    line_size = size;
                }
                out.extend_from_slice(run.bytes(entry.body));
            } else {
                let skipped = self.head(out, run, entry, id);
                out.extend_from_slice(&run.bytes(entry.body)[skipped..]);
            }
            out.extend_from_slice(b"\r\n");
        }
    }

    fn head(&self, out: &mut Vec<u8>, run: &Run<'_>, entry: &Entry, id: &[u8]) -> usize {
        let header_len = entry.header_len as usize;
        if header_len > 0
            && let Cow::Owned(headers) = nats::decode(&run.body(entry)[..header_len])
        {
            self.write_converted_head(out, run, entry, id, &headers);
            return header_len;
        }
        let skipped = if self.headers { 0 } else { header_len };
        let shown = (self.headers && header_len > 0).then_some(header_len);
        encode::message_line(
            out,
            run.subject,
            id,
            run.reply(entry),
            shown,
            entry.body.len() - skipped,
        );
        skipped
    }

    fn tail(&self) -> &'static [u8] {
        b"\r\n"
    }

    fn supports_subject_len(&self, bytes: usize) -> bool {
        let takes = bytes <= MAX_SUBJECT_BYTES.load(Ordering::Relaxed);
        if !takes {
            OVERSIZED_SUBJECTS.fetch_add(1, Ordering::Relaxed);
        }
        takes
    }
}

#[cfg(test)]
mod tests {
    use mainstem_core::Span;

    use super::*;

    #[test]
    fn each_message_gets_its_own_control_line() {
        let buffer = b"replyhhhbody";
        let entry = |reply: (usize, usize), body: (usize, usize), header_len| Entry {
            reply: Span::new(reply.0, reply.1),
            body: Span::new(body.0, body.1),
            header_len,
        };
        let entries = [
            entry((0, 0), (8, 4), 0),
            entry((0, 0), (8, 4), 0),
            entry((0, 0), (8, 0), 0),
            entry((0, 5), (5, 7), 3),
            entry((0, 0), (8, 4), 0),
        ];
        let run = Run {
            subject: b"s",
            buffer,
            reply_buffer: buffer,
            entries: &entries,
            shared: None,
        };
        let mut out = Vec::new();
        WITH_HEADERS.run(&mut out, &run, b"9");
        let plain = "MSG s 9 4\r\nbody\r\n";
        let expected = format!("{plain}{plain}MSG s 9 0\r\n\r\nHMSG s 9 reply 3 7\r\nhhhbody\r\n{plain}");
        assert_eq!(String::from_utf8_lossy(&out), expected);
        out.clear();
        WITHOUT_HEADERS.run(&mut out, &run.clone(), b"9");
        let expected = format!("{plain}{plain}MSG s 9 0\r\n\r\nMSG s 9 reply 4\r\nbody\r\n{plain}");
        assert_eq!(String::from_utf8_lossy(&out), expected);
    }
}
