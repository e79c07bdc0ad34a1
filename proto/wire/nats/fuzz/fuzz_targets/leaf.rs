//! Fuzzes the leaf protocol's parser: a frame does not depend on how the input is split, and survives being encoded again.
//!
//! The first input byte selects the limits; the rest is the other side's data.

#![no_main]

use libfuzzer_sys::fuzz_target;
use wire_nats::leaf::{Frame, Limits, Parsed, encode, parse};

/// Maximum number of prefixes tested per frame.
const MAX_CUTS: usize = 64;

fuzz_target!(|data: &[u8]| {
    let Some((&switches, mut rest)) = data.split_first() else {
        return;
    };
    let limits = Limits {
        max_line: if switches & 1 == 0 { 64 << 10 } else { 24 },
        max_payload: if switches & 2 == 0 { 1 << 20 } else { 8 },
    };
    while let Ok(Parsed::Frame(frame, used)) = parse(rest, &limits) {
        assert_eq!(parse(&rest[..used], &limits), Ok(Parsed::Frame(frame, used)));
        for cut in (0..used).step_by(used / MAX_CUTS + 1) {
            let prefix = parse(&rest[..cut], &limits);
            assert!(matches!(prefix, Ok(Parsed::Incomplete { total }) if cut < total && total <= used));
        }
        parses_again(frame, limits);
        rest = &rest[used..];
    }
});

fn parses_again(frame: Frame<'_>, limits: Limits) {
    let mut wire = Vec::new();
    match frame {
        Frame::Message(message) => {
            assert!(encode::is_word(message.subject));
            assert!(message.reply.is_empty() || encode::is_word(message.reply));
            assert!(message.queue_names().all(encode::is_word));
            let (header_len, size) = (message.header_len, message.body.len());
            encode::message_line(
                &mut wire,
                message.subject,
                message.reply,
                message.queues,
                header_len,
                size,
            );
            wire.extend_from_slice(message.body);
            wire.extend_from_slice(b"\r\n");
        }
        Frame::Subscribe {
            subject,
            queue,
            weight: weight @ 1..,
        } => encode::interest(&mut wire, subject, queue, weight),
        Frame::Unsubscribe { subject, queue } => encode::interest(&mut wire, subject, queue, 0),
        _ => return,
    }
    let limits = Limits {
        max_line: usize::MAX,
        ..limits
    };
    assert_eq!(parse(&wire, &limits), Ok(Parsed::Frame(frame, wire.len())));
}
