//! Encodes deliveries as LMSG and HMSG frames. A list of queue groups takes the place of a delivery's subscription ID.

use std::borrow::Cow;

use mainstem_core::limits::Limit;
use mainstem_core::{Encoder, Entry, Run};
use mainstem_message::{nats, reply};
use wire_nats::leaf::encode;

/// The longest line that nats-server accepts on a link by default. This node accepts at least as much.
pub(super) const MAX_LINE_BYTES: usize = 64 << 10;
/// Bytes reserved in a control line for the verb, the sizes, and a correlation ID in the reply subject.
const LINE_OVERHEAD_BYTES: usize = 512;

pub(super) struct LinkEncoder {
    headers: bool,
    /// Whether reply subjects may carry a correlation ID. False for a nats-server peer, which would not route the response.
    correlates: bool,
}

impl LinkEncoder {
    pub(super) fn get(headers: bool, is_mainstem: bool) -> &'static Self {
        const fn encoder(headers: bool, correlates: bool) -> LinkEncoder {
            LinkEncoder { headers, correlates }
        }
        static ALL: [LinkEncoder; 3] = [encoder(false, false), encoder(true, false), encoder(true, true)];
        &ALL[usize::from(headers) + usize::from(headers && is_mainstem)]
    }
}

impl Encoder for LinkEncoder {
    fn run(&self, out: &mut Vec<u8>, run: &Run<'_>, queues: &[u8]) {
        let names_len = run.subject.len() + queues.len() + LINE_OVERHEAD_BYTES;
        // Consecutive messages of equal size without a reply subject or headers have the same line, so it is copied.
        let mut line_range = 0..0;
        let mut line_size = usize::MAX;
        for entry in run.entries {
            let body = run.bytes(entry.body);
            let is_plain = entry.reply.is_empty() && entry.header_len == 0;
            out.reserve(body.len() + 64);
            let mut skipped = 0;
            if is_plain && body.len() == line_size {
                out.extend_from_within(line_range.clone());
            } else if names_len + entry.reply.len() > MAX_LINE_BYTES {
                Limit::NatsControlLine.report("dropped a message whose line is too long for a leaf link");
                continue;
            } else {
                let start = out.len();
                skipped = self.head(out, run, entry, queues);
                if is_plain {
                    line_range = start..out.len();
                    line_size = body.len();
                }
            }
            out.extend_from_slice(&body[skipped..]);
            out.extend_from_slice(b"\r\n");
        }
    }

    #[inline]
    fn head(&self, out: &mut Vec<u8>, run: &Run<'_>, entry: &Entry, queues: &[u8]) -> usize {
        let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
        let mut correlated = None;
        let mut headers = Cow::Borrowed(&block[..0]);
        if self.headers && !block.is_empty() {
            headers = nats::decode(block);
            if self.correlates && matches!(headers, Cow::Owned(_)) {
                correlated = reply::correlate(block, run.reply(entry));
            }
        }
        let reply = correlated.as_deref().unwrap_or(run.reply(entry));
        let size = headers.len() + payload.len();
        encode::message_line(out, run.subject, reply, queues, headers.len(), size);
        out.extend_from_slice(&headers);
        block.len()
    }

    fn tail(&self) -> &'static [u8] {
        b"\r\n"
    }
}

#[cfg(test)]
mod tests {
    use mainstem_core::Span;

    use super::*;

    #[test]
    fn each_message_gets_its_own_line() {
        let buffer = b"replyhhhbody";
        let entry = |reply_len, body: (usize, usize), header_len| Entry {
            reply: Span::new(0, reply_len),
            body: Span::new(body.0, body.1),
            header_len,
        };
        let plain = entry(0, (8, 4), 0);
        let run = Run {
            subject: b"s",
            buffer,
            reply_buffer: buffer,
            entries: &[plain, plain, entry(5, (5, 7), 3), plain],
            shared: None,
        };
        let encoded = |run: &Run<'_>, headers, queues: &str| {
            let mut out = Vec::new();
            LinkEncoder::get(headers, false).run(&mut out, run, queues.as_bytes());
            String::from_utf8_lossy(&out).into_owned()
        };
        let plain = "LMSG s | q 4\r\nbody\r\n";
        let expected = format!("{plain}{plain}HMSG s + reply q 3 7\r\nhhhbody\r\n{plain}");
        assert_eq!(encoded(&run, true, "q"), expected);
        assert!(encoded(&run, false, "").contains("\nLMSG s reply 4\r\nbody\r\n"));
        assert_eq!(encoded(&run, true, &"q".repeat(MAX_LINE_BYTES)), "");
    }
}
