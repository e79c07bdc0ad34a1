#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::ProtocolError;

const LIMITS: Limits = Limits {
    max_line: 200,
    max_payload: 64,
};

fn frame(wire: &str) -> Frame<'_> {
    match parse(wire.as_bytes(), &LIMITS) {
        Ok(Parsed::Frame(frame, len)) if len == wire.len() => frame,
        other => panic!("{wire:?}: {other:?}"),
    }
}

#[test]
fn a_message_names_its_reply_subject_and_queue_groups() {
    for (wire, reply, queues, header_len) in [
        ("LMSG a.1 2\r\nhi\r\n", "", "", 0),
        ("LMSG a.1 r 2\r\nhi\r\n", "r", "", 0),
        ("LMSG a.1 | q 7 2\r\nhi\r\n", "", "q,7", 0),
        ("lmsg\ta.1  +  r  q1\tq2  2 \nhi\r\n", "r", "q1,q2", 0),
        ("HMSG a.1 1 2\r\nhi\r\n", "", "", 1),
        ("HMSG a.1 + $JS.ACK.S@x q 2 2\r\nhi\r\n", "$JS.ACK.S@x", "q", 2),
    ] {
        let Frame::Message(message) = frame(wire) else {
            panic!("{wire:?}");
        };
        let names = message.queue_names().collect::<Vec<_>>().join(&b',');
        assert_eq!((message.subject, message.body), (&b"a.1"[..], &b"hi"[..]));
        assert_eq!(
            (message.reply, &names[..], message.header_len),
            (reply.as_bytes(), queues.as_bytes(), header_len)
        );
    }
}

#[test]
fn control_frames_are_parsed() {
    assert_eq!(frame("CONNECT{\"a\":1}\r\n"), Frame::Connect(b"{\"a\":1}"));
    assert_eq!(frame("INFO {} \r\n"), Frame::Info(b"{}"));
    assert_eq!(frame("-ERR 'Loop detected'\r\n"), Frame::Error(b"Loop detected"));
    assert_eq!(
        [frame("ping\r\n"), frame("PONG\n"), frame("+OK\r\n")],
        [Frame::Ping, Frame::Pong, Frame::Ok]
    );
}

#[test]
fn an_oversized_message_is_reported_before_its_body_arrives() {
    let (subject, size) = (&b"a"[..], 65);
    assert_eq!(frame("LMSG a r 65\r\n"), Frame::Oversized { subject, size });
}

#[test]
fn invalid_frames_are_refused() {
    for wire in [
        "\r\n",
        "PUB a 0\r\n\r\n",
        "RS+ A a\r\n",
        "LMSG 1\r\nx\r\n",
        "LMSG a -1\r\n",
        "LMSG a 1234567890\r\n",
        "LMSG a r q 1\r\nx\r\n",
        "LMSG a 1\r\nxy\r\n",
        "HMSG a 2 1\r\nx\r\n",
        "HMSG a 1\r\nx\r\n",
        "LS+\r\n",
        "LS+ a q\r\n",
        "LS+ a q x\r\n",
        "LS- a q 1\r\n",
    ] {
        assert!(parse(wire.as_bytes(), &LIMITS).is_err(), "{wire:?}");
    }
    assert_eq!(parse(&[b'C'; 200], &LIMITS), Err(ProtocolError::ControlLine));
}

/// Asserts that `wire` parses as one frame and that no shorter prefix does. Returns the frame.
fn parse_whole(wire: &[u8]) -> Frame<'_> {
    for cut in 0..wire.len() {
        let parsed = parse(&wire[..cut], &LIMITS);
        assert!(matches!(parsed, Ok(Parsed::Incomplete { total }) if cut < total && total <= wire.len()));
    }
    frame_of(parse(wire, &LIMITS), wire.len())
}

fn frame_of(parsed: Result<Parsed<'_>, ProtocolError>, len: usize) -> Frame<'_> {
    match parsed {
        Ok(Parsed::Frame(frame, used)) if used == len => frame,
        other => panic!("{other:?}"),
    }
}

const WORD: &str = "[a-c0-9.*>+|{]{1,8}";

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7422), ..ProptestConfig::default() })]

    #[test]
    fn messages_round_trip(
        subject in WORD,
        reply in prop::option::of(WORD),
        queues in prop::collection::vec(WORD, 0..4),
        body in prop::collection::vec(any::<u8>(), 0..64),
        header_len in 0..64_usize,
    ) {
        let (reply, queues) = (reply.unwrap_or_default(), queues.join(" "));
        let message = Message {
            subject: subject.as_bytes(),
            reply: reply.as_bytes(),
            queues: queues.as_bytes(),
            header_len: header_len.min(body.len()),
            body: &body,
        };
        let mut wire = Vec::new();
        encode::message_line(&mut wire, message.subject, message.reply, message.queues, message.header_len, body.len());
        wire.extend_from_slice(&body);
        wire.extend_from_slice(b"\r\n");
        prop_assert_eq!(parse_whole(&wire), Frame::Message(message));
    }

    #[test]
    fn interest_round_trips(subject in WORD, queue in prop::option::of(WORD), weight in 0..1000_u32) {
        let (subject, queue) = (subject.as_bytes(), queue.as_deref().map(str::as_bytes));
        let mut wire = Vec::new();
        encode::interest(&mut wire, subject, queue, weight);
        let expected = match (weight, queue) {
            (0, _) => Frame::Unsubscribe { subject, queue },
            (_, None) => Frame::Subscribe { subject, queue, weight: 1 },
            _ => Frame::Subscribe { subject, queue, weight },
        };
        prop_assert_eq!(parse_whole(&wire), expected);
    }

    #[test]
    fn a_frame_does_not_depend_on_what_follows(text in "(LMSG |HMSG |LS[+-] |PING)?[a12+| \t\r\n]{0,24}") {
        if let Ok(Parsed::Frame(frame, used)) = parse(text.as_bytes(), &LIMITS) {
            prop_assert_eq!(parse_whole(&text.as_bytes()[..used]), frame);
        }
    }
}
