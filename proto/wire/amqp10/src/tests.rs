use proptest::prelude::*;

use crate::*;

fn parse(mut bytes: &[u8]) -> Result<Value<'_>> {
    Value::parse(&mut bytes)
}

fn nested_lists(depth: usize) -> Encoded {
    (1..depth).fold(Encoded::list([]), |inner, _| Encoded::list([inner.value()]))
}

#[test]
fn nesting_is_limited() {
    assert!(parse(nested_lists(MAX_DEPTH).as_bytes()).is_ok());
    let too_deep = Err(DecodeError::Malformed("values are nested too deeply"));
    assert_eq!(parse(nested_lists(MAX_DEPTH + 1).as_bytes()), too_deep);
    let descriptors = [vec![0x00; 100_000], vec![0x40; 100_001]].concat();
    assert_eq!(parse(&descriptors), too_deep);
}

#[test]
fn a_count_cannot_exceed_what_the_size_holds() {
    let nulls = b"\xf0\x00\x00\x00\x05\xff\xff\xff\xff\x40";
    let longs = b"\xf0\x00\x00\x00\x05\xff\xff\xff\xff\x81";
    let list = b"\xd0\x00\x00\x00\x05\xff\xff\xff\xff\x40";
    for bytes in [nulls, longs, list] {
        assert!(parse(bytes).is_err(), "{bytes:x?}");
    }
    let three = parse(b"\xe0\x02\x03\x41").unwrap();
    assert_eq!(three.multiple().collect::<Vec<_>>(), [Value::Bool(true); 3]);
}

#[test]
fn malformed_values_are_refused() {
    for bytes in [
        &b""[..],
        b"\x3f",
        b"\x57\x00",
        b"\xa1\x02a",
        b"\xa1\x01\xff",
        b"\x73\x00\x00\xd8\x00",
        b"\xc1\x02\x01\x40",
        b"\xc0\x03\x01\x40\x40",
        b"\xc0\x00",
        b"\xe0\x06\x01\x00\xc0\x01\x00\x40",
    ] {
        assert!(parse(bytes).is_err(), "{bytes:x?}");
    }
}

#[test]
fn symbolic_descriptors_short_lists_and_single_symbols_are_accepted() {
    let mut open =
        &b"\x00\xa3\x0eamqp:open:list\xd0\x00\x00\x00\x10\x00\x00\x00\x08\xa1\x01c@@@@@@\xa3\x01x"[..];
    let Ok(Performative::Open(open)) = Performative::parse(&mut open) else {
        panic!("not an open");
    };
    assert_eq!((open.container_id, open.hostname), ("c", None));
    assert!(open.offered_capabilities.contains("x"));
    assert!(open.properties.is_empty());
}

#[test]
fn a_missing_mandatory_field_is_named() {
    let error = Performative::parse(&mut &b"\x00\x53\x16\x45"[..]).unwrap_err();
    let text = "field handle of amqp:detach:list is missing or has the wrong type";
    assert_eq!(error.to_string(), text);
}

#[test]
fn invalid_frame_headers_are_refused() {
    for header in [
        b"\x00\x00\x00\x07\x02\x00\x00\x00",
        b"\x00\x00\x00\x08\x01\x00\x00\x00",
        b"\x00\x00\x00\x08\x03\x00\x00\x00",
        b"\x00\x00\x00\x08\x02\x02\x00\x00",
        b"\x00\x00\x02\x01\x02\x00\x00\x00",
    ] {
        assert!(Frame::parse(header, 512).is_err(), "{header:x?}");
    }
    let extended = b"\x00\x00\x00\x0d\x03\x00\x00\x07....x";
    assert_eq!(Frame::parse(&extended[..12], 512), Ok(Parsed::Incomplete(13)));
    let frame = Frame {
        kind: FrameKind::Amqp,
        channel: 7,
        body: b"x",
    };
    assert_eq!(Frame::parse(extended, 512), Ok(Parsed::Frame(frame, 13)));
}

#[test]
fn sections_must_be_in_order() {
    let header = &b"\x00\x53\x70\x45"[..];
    let data = &b"\x00\x53\x75\xa0\x01x"[..];
    let value = &b"\x00\x53\x77\xa1\x01x"[..];
    for invalid in [
        [data, header],
        [header, header],
        [value, value],
        [data, value],
        [data, b"\x40"],
    ] {
        assert!(Message::parse(&invalid.concat()).is_err(), "{invalid:x?}");
    }
    let twice = [data, data].concat();
    assert_eq!(Message::parse(&twice).unwrap().body, Body::Sections(&twice));
    assert_eq!(Message::parse(data).unwrap().body, Body::data(b"x"));
    assert_eq!(Message::parse(header).unwrap().body, Body::Missing);
}

#[test]
fn a_body_is_not_expanded_and_keeps_its_encoding() {
    let huge_array = &b"\x00\x53\x77\xf0\x00\x00\x00\x05\xff\xff\xff\xff\x40"[..];
    let wide_string = b"\x00\xa3\x11amqp:amqp-value:*\xb1\x00\x00\x00\x01x";
    for encoded in [huge_array, wide_string] {
        let mut written = Vec::new();
        Message::parse(encoded).unwrap().body.write(&mut written);
        assert_eq!(written, encoded);
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(prop_oneof![any::<u8>(), 0..4_u8, Just(0x53), 0x70..0x79_u8], 0..40)) {
        let _ = Message::parse(&bytes);
        let _ = Performative::parse(&mut &*bytes);
        let _ = Frame::parse(&bytes, 512);
    }

    #[test]
    fn transfers_fit_the_frame_size_and_join_to_the_payload(len in 0..3000_usize, max_bytes in 512..700_usize) {
        let payload: Vec<u8> = (0..len).map(|at| at as u8).collect();
        let mut joined = Vec::new();
        loop {
            let mut out = Vec::new();
            let written = write_transfer(&mut out, 1, Transfer::default(), &payload[joined.len()..], max_bytes);
            let Ok(Parsed::Frame(mut frame, _)) = Frame::parse(&out, max_bytes) else { panic!("no frame") };
            let Ok(Performative::Transfer(transfer)) = Performative::parse(&mut frame.body) else { panic!("no transfer") };
            prop_assert_eq!(frame.body.len(), written);
            joined.extend_from_slice(frame.body);
            prop_assert_eq!(transfer.more, joined.len() < len);
            if !transfer.more {
                break;
            }
        }
        prop_assert_eq!(joined, payload);
    }
}
