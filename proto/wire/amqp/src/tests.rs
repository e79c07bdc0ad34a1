//! Codec tests: client frames, the reply code and method of each protocol violation, and the encoding of deliveries.

use proptest::prelude::*;

use crate::*;

const PUBLISH: MethodId = MethodId {
    class: 60,
    method: 40,
};

/// Converts hex such as `"01 0001"` to bytes; parts in single quotes are literal text.
fn from_hex(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    for (at, part) in text.split('\'').enumerate() {
        if at % 2 == 1 {
            out.extend_from_slice(part.as_bytes());
            continue;
        }
        let digits: Vec<u8> = part.bytes().filter(|byte| *byte != b' ').collect();
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
        out.extend(digits.chunks(2).map(byte));
    }
    out
}

fn single_frame(wire: &[u8]) -> Frame<'_> {
    match parse(wire, 1000) {
        Ok(Parsed::Frame(frame, len)) if len == wire.len() => frame,
        other => panic!("{wire:x?} is {other:?}"),
    }
}

#[test]
fn message_split_across_body_frames() {
    let wires = [
        from_hex("01 0001 0000000F 003C 0028 0000 01'x' 05'a.b.c' 01 CE"),
        from_hex("02 0001 00000014 003C 0000 0000000000000005 9000 04'text' 02 CE"),
        from_hex("03 0001 00000003 'hel' CE"),
        from_hex("03 0001 00000002 'lo' CE"),
    ];
    let mut expected = Expected::default();
    let mut parts = wires
        .iter()
        .map(|wire| expected.read(&single_frame(wire)).unwrap());
    let Some(Part::Method(Method::BasicPublish(publish))) = parts.next() else {
        panic!()
    };
    assert_eq!(
        (publish.exchange.0, publish.routing_key.0),
        (&b"x"[..], &b"a.b.c"[..])
    );
    assert!(publish.mandatory && !publish.immediate);
    let Some(Part::Header(header)) = parts.next() else {
        panic!()
    };
    assert_eq!(header.body_bytes, 5);
    assert_eq!(header.properties.content_type, Some(ShortBytes(b"text")));
    assert_eq!(header.properties.delivery_mode, Some(2));
    assert_eq!(parts.next(), Some(Part::Body(b"hel")));
    assert_eq!(parts.next(), Some(Part::Body(b"lo")));
    drop(parts);
    assert_eq!(expected, Expected::Method);
}

#[test]
fn table_values_keep_their_types() {
    let fields = "01'a' 't'01  01'b' 'b'FF  01'c' 'B'FF  01'd' 's'FFFF  01'e' 'u'FFFF  01'f' 'I'FFFFFFFF \
                  01'g' 'i'FFFFFFFF  01'h' 'l'FFFFFFFFFFFFFFFF  01'j' 'f'3F800000  01'k' 'd'3FF0000000000000 \
                  01'm' 'D'0200000007  01'n' 'T'0000000000000001  01'o' 'S'00000001'x'  01'p' 'x'00000001 00 \
                  01'q' 'A'00000002 't'01  01'r' 'F'00000003 01's' 'V'  01'a' 'V'";
    let fields = from_hex(fields);
    let method = [
        &from_hex("0032 0032 0000 00 00 00")[..],
        &(fields.len() as u32).to_be_bytes(),
        &fields,
    ]
    .concat();
    let Method::QueueUnbind(unbind) = Method::parse(&method).unwrap() else {
        panic!()
    };
    let values: Vec<_> = unbind.arguments.iter().map(|(_, value)| value).collect();
    assert_eq!(
        values[..12],
        [
            Value::Bool(true),
            Value::I8(-1),
            Value::U8(255),
            Value::I16(-1),
            Value::U16(65_535),
            Value::I32(-1),
            Value::U32(u32::MAX),
            Value::I64(-1),
            Value::F32(1.0),
            Value::F64(1.0),
            Value::Decimal { scale: 2, value: 7 },
            Value::Timestamp(1),
        ]
    );
    assert_eq!((values[12], values[13]), (Value::Text(b"x"), Value::Bytes(b"\0")));
    let Value::Array(array) = values[14] else { panic!() };
    assert_eq!(array.iter().collect::<Vec<_>>(), [Value::Bool(true)]);
    let Value::Table(table) = values[15] else { panic!() };
    assert_eq!(table.get("s"), Some(Value::Void));
    assert_eq!(
        unbind.arguments.get("a"),
        Some(Value::Bool(true)),
        "the first counts"
    );
    let mut wire = Vec::new();
    encode::method(&mut wire, 1, unbind);
    assert_eq!(single_frame(&wire).payload, method);
}

#[test]
fn uppercase_long_tag_is_rewritten_as_lowercase() {
    let payload = from_hex("0032 0032 0000 00 00 00 0000000B 01'a' 'L'FFFFFFFFFFFFFFFE");
    let method = Method::parse(&payload).unwrap();
    let mut wire = Vec::new();
    encode::method(&mut wire, 1, method);
    assert_eq!(
        single_frame(&wire).payload,
        from_hex("0032 0032 0000 00 00 00 0000000B 01'a' 'l'FFFFFFFFFFFFFFFE")
    );
}

#[test]
fn table_nesting_is_limited() {
    let nested = |depth| {
        let table = (0..depth).fold(Vec::new(), |inner: Vec<u8>, _| {
            [b"\x01aF", &(inner.len() as u32).to_be_bytes()[..], &inner].concat()
        });
        [
            &from_hex("0032 0032 0000 00 00 00")[..],
            &(table.len() as u32).to_be_bytes(),
            &table,
        ]
        .concat()
    };
    assert!(Method::parse(&nested(MAX_DEPTH)).is_ok());
    for depth in [MAX_DEPTH + 1, 10_000] {
        let error = Method::parse(&nested(depth)).unwrap_err();
        assert_eq!(error.what, "tables and arrays are nested too deeply");
    }
}

#[test]
fn malformed_methods_close_the_connection() {
    for (payload, code, id) in [
        ("003C", ReplyCode::FRAME_ERROR, (0, 0)),
        ("003C 0001", ReplyCode::NOT_IMPLEMENTED, (60, 1)),
        ("0001 0028", ReplyCode::NOT_IMPLEMENTED, (1, 40)),
        ("003C 0050 0000000000000001", ReplyCode::FRAME_ERROR, (60, 80)),
        (
            "003C 0050 0000000000000001 00 00",
            ReplyCode::FRAME_ERROR,
            (60, 80),
        ),
        ("0014 000A 01 FF", ReplyCode::FRAME_ERROR, (20, 10)),
        (
            "0032 0032 0000 00 00 00 00000003 01'aU'",
            ReplyCode::FRAME_ERROR,
            (50, 50),
        ),
        (
            "0032 0032 0000 00 00 00 00000004 01'a''S'00",
            ReplyCode::FRAME_ERROR,
            (50, 50),
        ),
        (
            "0032 0032 0000 00 00 00 00000004 01'a''V'",
            ReplyCode::FRAME_ERROR,
            (50, 50),
        ),
    ] {
        let error = Method::parse(&from_hex(payload)).unwrap_err();
        assert_eq!(
            (error.code, (error.method.class, error.method.method)),
            (code, id),
            "{payload}: {error}"
        );
        assert_eq!(code.closes(), Some(Scope::Connection));
    }
}

#[test]
fn out_of_order_and_malformed_content_frames_are_errors() {
    let publish = "003C 0028 0000 00 00 00";
    let header = "003C 0000 0000000000000002 0000";
    for (frames, code, method) in [
        (&[(2, header)][..], ReplyCode::UNEXPECTED_FRAME, MethodId::NONE),
        (&[(3, "")], ReplyCode::UNEXPECTED_FRAME, MethodId::NONE),
        (
            &[(1, publish), (1, publish)],
            ReplyCode::UNEXPECTED_FRAME,
            PUBLISH,
        ),
        (&[(1, publish), (3, "00")], ReplyCode::UNEXPECTED_FRAME, PUBLISH),
        (
            &[(1, publish), (2, "0032 0000 0000000000000002 0000")],
            ReplyCode::UNEXPECTED_FRAME,
            PUBLISH,
        ),
        (
            &[(1, publish), (2, "003C 0001 0000000000000002 0000")],
            ReplyCode::FRAME_ERROR,
            PUBLISH,
        ),
        (
            &[(1, publish), (2, "003C 0000 0000000000000002 0001")],
            ReplyCode::FRAME_ERROR,
            PUBLISH,
        ),
        (
            &[(1, publish), (2, "003C 0000 0000000000000002 8000")],
            ReplyCode::FRAME_ERROR,
            PUBLISH,
        ),
        (
            &[(1, publish), (2, "003C 0000 0000000000000002 0000 00")],
            ReplyCode::FRAME_ERROR,
            PUBLISH,
        ),
        (&[(1, publish), (2, "003C 0000")], ReplyCode::FRAME_ERROR, PUBLISH),
        (
            &[(1, publish), (2, header), (1, publish)],
            ReplyCode::UNEXPECTED_FRAME,
            PUBLISH,
        ),
        (
            &[(1, publish), (2, header), (3, "00"), (3, "0000")],
            ReplyCode::FRAME_ERROR,
            PUBLISH,
        ),
    ] {
        let mut expected = Expected::default();
        let mut read = |(kind, payload): &(u8, &str)| {
            let payload = from_hex(payload);
            let kind = match kind {
                1 => FrameKind::Method,
                2 => FrameKind::Header,
                _ => FrameKind::Body,
            };
            let frame = Frame {
                kind,
                channel: 1,
                payload: &payload,
            };
            expected.read(&frame).map(|_| ())
        };
        let (last, first) = frames.split_last().unwrap();
        assert!(first.iter().all(|frame| read(frame).is_ok()), "{frames:?}");
        let error = read(last).unwrap_err();
        assert_eq!((error.code, error.method), (code, method), "{frames:?}: {error}");
    }
}

#[test]
fn protocol_error_is_encoded_as_connection_close() {
    let error = Method::parse(&from_hex("003C 0001")).unwrap_err();
    let mut wire = Vec::new();
    encode::close(&mut wire, &error);
    let close = ConnectionClose {
        reply_code: 540,
        reply_text: "NOT_IMPLEMENTED - unknown method",
        class_id: 60,
        method_id: 1,
    };
    assert_eq!(Method::parse(single_frame(&wire).payload), Ok(close.into()));
}

#[test]
fn short_strings_are_truncated_at_character_boundaries() {
    let long = "x".to_owned() + &"ö".repeat(200);
    let mut wire = Vec::new();
    encode::method(&mut wire, 0, ConnectionBlocked { reason: &long });
    let blocked = Method::parse(single_frame(&wire).payload);
    assert_eq!(blocked, Ok(ConnectionBlocked { reason: &long[..255] }.into()));
    encode::method(&mut wire, 0, ConnectionBlocked { reason: &long[1..] });
    assert!(wire.ends_with("ö\u{ce}".as_bytes()) || wire.ends_with(b"\xb6\xce"));
}

#[test]
fn heartbeat_frame_parses() {
    assert_eq!(single_frame(encode::HEART_BEAT).kind, FrameKind::HeartBeat);
}

proptest! {
    #[test]
    fn a_delivery_is_split_by_frame_max(
        body in proptest::collection::vec(any::<u8>(), 0..100),
        max_frame_bytes in prop_oneof![Just(0), 9..120_usize],
    ) {
        let deliver = BasicDeliver {
            consumer_tag: "c",
            delivery_tag: 7,
            redelivered: true,
            exchange: ShortBytes(b""),
            routing_key: ShortBytes(b"q"),
        };
        let properties = Properties { priority: Some(3), ..Properties::default() };
        let mut raw = Vec::new();
        encode::properties(&mut raw, &properties);
        let mut wire = Vec::new();
        encode::content(&mut wire, 5, deliver, &raw, body.len());
        for (head, payload) in encode::body(5, &body, max_frame_bytes) {
            prop_assert!(max_frame_bytes == 0 || payload.len() + FRAME_OVERHEAD_BYTES <= max_frame_bytes);
            wire.extend_from_slice(&head);
            wire.extend_from_slice(payload);
            wire.extend_from_slice(encode::END);
        }

        let mut expected = Expected::default();
        let mut rest = &wire[..];
        let mut received = Vec::new();
        while !rest.is_empty() {
            let Ok(Parsed::Frame(frame, len)) = parse(rest, 1000) else { panic!() };
            rest = &rest[len..];
            prop_assert_eq!(frame.channel, 5);
            match expected.read(&frame).unwrap() {
                Part::Method(method) => prop_assert_eq!(method, deliver.into()),
                Part::Header(header) => prop_assert_eq!(header.properties, properties),
                Part::Body(piece) => received.extend_from_slice(piece),
            }
        }
        prop_assert_eq!(expected, Expected::Method);
        prop_assert_eq!(received, body);
    }
}
