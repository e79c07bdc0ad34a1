//! Parser tests: valid client frames, each kind of violation, and input split at arbitrary points.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::encode;
use crate::{AckMode, HeartBeat};

const LIMITS: Limits = Limits {
    max_frame_bytes: 200,
    max_line_bytes: 60,
    max_headers: 5,
};

fn parser(version: Option<Version>) -> Parser {
    let mut parser = Parser::new(LIMITS);
    if let Some(version) = version {
        parser.on_connected(version, LIMITS);
    }
    parser
}

fn single_frame(wire: &[u8], version: Option<Version>) -> Frame<'_> {
    match parser(version).parse(wire) {
        Ok(Parsed::Frame(frame, len)) if len == wire.len() => frame,
        other => panic!("{:?} is {other:?}", String::from_utf8_lossy(wire)),
    }
}

fn headers(frame: &Frame<'_>) -> Vec<(String, String)> {
    let owned =
        |(name, value): (std::borrow::Cow<'_, str>, std::borrow::Cow<'_, str>)| (name.into(), value.into());
    frame.headers.iter().map(owned).collect()
}

#[test]
fn a_connect_of_each_version() {
    let frame = single_frame(
        b"CONNECT\r\naccept-version:1.1,1.2\r\nhost:/\r\npasscode: a\\b:c \r\nheart-beat:10,20\r\n\r\n\0",
        None,
    );
    assert_eq!(frame.version(), Some(Version::V1_2));
    assert_eq!(
        frame.headers.get("passcode").as_deref(),
        Some(" a\\b:c "),
        "neither trimmed nor unescaped"
    );
    assert_eq!(
        frame.heart_beat(),
        Ok(HeartBeat {
            send_interval_ms: 10,
            receive_interval_ms: 20
        })
    );
    assert_eq!(frame.receipt(), None);

    let frame = single_frame(b"CONNECT\nlogin: guest\npasscode: guest\n\n\0", None);
    assert_eq!(frame.version(), Some(Version::V1_0));
    assert_eq!(
        frame.headers.get("login").as_deref(),
        Some("guest"),
        "blanks are padding in 1.0"
    );
    assert_eq!(frame.heart_beat(), Ok(HeartBeat::default()));

    let frame = single_frame(b"STOMP\naccept-version:2.0\n\n\0", None);
    assert_eq!((frame.command, frame.version()), (Command::Stomp, None));
}

#[test]
fn headers_of_each_version() {
    let wire = b"SEND\ndestination: /queue/a\\c\na\\cb:c:d\nfoo:World\nfoo:Hello\n\nhello\0";
    let value = |version, name| {
        single_frame(wire, Some(version))
            .headers
            .get(name)
            .map(String::from)
    };
    assert_eq!(
        value(Version::V1_0, "destination").as_deref(),
        Some("/queue/a\\c")
    );
    assert_eq!(value(Version::V1_1, "destination").as_deref(), Some(" /queue/a:"));
    assert_eq!(value(Version::V1_2, "a:b").as_deref(), Some("c:d"));
    assert_eq!(value(Version::V1_0, "a:b"), None);
    assert_eq!(
        value(Version::V1_2, "foo").as_deref(),
        Some("World"),
        "the first counts"
    );
    let frame = single_frame(wire, Some(Version::V1_2));
    let expected = [("a:b", "c:d"), ("foo", "World"), ("foo", "Hello")];
    assert!(
        frame
            .message_headers()
            .eq(expected.map(|(name, value)| (name.into(), value.into())))
    );
}

#[test]
fn bodies() {
    for (wire, body) in [
        (&b"SEND\n\na\nb\0"[..], &b"a\nb"[..]),
        (b"SEND\n\n\0", b""),
        (b"SEND\ncontent-length:3\n\na\0b\0", b"a\0b"),
        (
            b"SEND\r\ncontent-length: 3 \r\ncontent-length:x\r\n\r\na\0b\0",
            b"a\0b",
        ),
        (b"SEND\ncontent-length:0\n\n\0", b""),
    ] {
        assert_eq!(single_frame(wire, Some(Version::V1_1)).body, body);
    }
}

#[test]
fn subscribe_and_ack_headers() {
    let frame = single_frame(
        b"SUBSCRIBE\nid:0\ndestination:/queue/a\nack:client\nreceipt:7\n\n\0",
        Some(Version::V1_2),
    );
    assert_eq!(frame.ack_mode(), Ok(AckMode::Client));
    assert_eq!(frame.receipt().as_deref(), Some("7"));
    assert_eq!(frame.require("id").as_deref(), Ok("0"));
    let missing = frame.require("selector").unwrap_err();
    assert_eq!(missing.to_string(), "SUBSCRIBE requires the selector header");

    let frame = single_frame(b"SUBSCRIBE\nack:never\n\n\0", Some(Version::V1_2));
    let unknown = frame.ack_mode().unwrap_err();
    assert_eq!(
        unknown.to_string(),
        "invalid ack \"never\": expected auto, client or client-individual"
    );

    let wire = b"ACK\nid:a\nmessage-id:m\n\n\0";
    assert_eq!(
        single_frame(wire, Some(Version::V1_2)).ack_id().as_deref(),
        Ok("a")
    );
    assert_eq!(
        single_frame(wire, Some(Version::V1_1)).ack_id().as_deref(),
        Ok("m")
    );
    assert_eq!(
        single_frame(wire, Some(Version::V1_0)).ack_id().as_deref(),
        Ok("m")
    );
}

#[test]
fn filler_between_frames_is_skipped() {
    for (wire, expected) in [
        (&b"\n"[..], Parsed::Blank(1)),
        (b"\0\r\n\nSEND", Parsed::Blank(4)),
        (b"\n\r", Parsed::Blank(1)),
        (b"\r", Parsed::Incomplete { total: 2 }),
        (b"", Parsed::Incomplete { total: 1 }),
    ] {
        assert_eq!(parser(None).parse(wire), Ok(expected));
    }
}

#[test]
fn violations() {
    let long = format!("SEND\n{}\n\n\0", "x".repeat(61));
    let many = format!("SEND\n{}\n\0", "a:b\n".repeat(6));
    let large = format!("SEND\n\n{}\0", "x".repeat(194));
    for (version, wire, expected) in [
        (None, &b"SEND\n"[..], "the first frame is SEND, not CONNECT"),
        (None, b"GET / HTTP/1.1\r\n", "unknown command \"GET / HTTP/1\""),
        (
            None,
            b"\x16\x03\x01\x02\0",
            "unknown command \"\\u{16}\\u{3}\\u{1}\\u{2}\"",
        ),
        (None, b"connect\n", "unknown command \"connect\""),
        (
            Some(Version::V1_2),
            b"STOMP\n",
            "unexpected STOMP: already connected",
        ),
        (Some(Version::V1_2), b"MESSAGE\n", "unknown command \"MESSAGE\""),
        (Some(Version::V1_2), b"\rSEND\n", "unknown command \"\\rSEND\""),
        (
            Some(Version::V1_2),
            b"SEND\na:b\nhello\n",
            "header 2 has no colon",
        ),
        (Some(Version::V1_2), b"SEND\n:b\n", "header 1 has no name"),
        (Some(Version::V1_2), b"SEND\na:\xff\n", "header 1 is not UTF-8"),
        (
            Some(Version::V1_2),
            b"SEND\na:\\t\n",
            "header 1 has an escape sequence that is invalid in this STOMP version",
        ),
        (
            Some(Version::V1_1),
            b"SEND\na:\\r\n",
            "header 1 has an escape sequence that is invalid in this STOMP version",
        ),
        (
            Some(Version::V1_2),
            b"SEND\na:b\rc\n",
            "header 1 has a carriage return that is not escaped as \\r",
        ),
        (
            Some(Version::V1_2),
            b"DISCONNECT\nreceipt:77\n\0",
            "the headers do not end with an empty line",
        ),
        (
            Some(Version::V1_2),
            b"SEND\ncontent-length:-1\n",
            "content-length is not a number: \"-1\"",
        ),
        (
            Some(Version::V1_2),
            b"SEND\ncontent-length:\n",
            "content-length is not a number: \"\"",
        ),
        (
            Some(Version::V1_2),
            b"SEND\ncontent-length:2\n\nabc\0",
            "missing NUL after the body (content-length is 2)",
        ),
        (
            Some(Version::V1_2),
            b"SEND\ncontent-length:99999999999999999999999\n\n",
            "the frame is longer than 200 bytes (see stomp.max_frame)",
        ),
        (
            Some(Version::V1_2),
            b"SEND\ncontent-length:175\n\n",
            "the frame is longer than 200 bytes (see stomp.max_frame)",
        ),
        (
            Some(Version::V1_2),
            long.as_bytes(),
            "header 1 is longer than 60 bytes (stomp.max_header)",
        ),
        (
            Some(Version::V1_2),
            many.as_bytes(),
            "the frame has more than 5 headers (stomp.max_headers)",
        ),
        (
            Some(Version::V1_2),
            large.as_bytes(),
            "the frame is longer than 200 bytes (see stomp.max_frame)",
        ),
    ] {
        let outcome = parser(version).parse(wire);
        let text = String::from_utf8_lossy(wire);
        assert_eq!(
            outcome.map_err(|error| error.to_string()),
            Err(expected.to_owned()),
            "{text:?}"
        );
    }
    assert!(matches!(
        parser(Some(Version::V1_2)).parse(b"SEND\ncontent-length:174\n\n"),
        Ok(Parsed::Incomplete { total: 200 })
    ));
    let longest = format!("SEND\n\n{}\0", "x".repeat(193));
    single_frame(longest.as_bytes(), Some(Version::V1_2));
}

#[test]
fn no_byte_is_searched_twice() {
    let mut parser = parser(Some(Version::V1_2));
    let mut data = b"SEND\nkind:a".to_vec();
    assert_eq!(parser.parse(&data), Ok(Parsed::Incomplete { total: 12 }));
    // Plant terminators in bytes that were already scanned: the parser would find them only if it rescanned.
    data[8] = b'\n';
    data.extend_from_slice(b"\n\nbody");
    assert_eq!(parser.parse(&data), Ok(Parsed::Incomplete { total: 18 }));
    data[14] = 0;
    data.push(0);
    let Ok(Parsed::Frame(frame, 18)) = parser.parse(&data) else {
        panic!()
    };
    assert_eq!(frame.body, b"b\0dy");
}

/// Parses `wire` as the frontend would, and returns each frame and any final error as text. `read_sizes` gives the size of each
/// read, cyclically.
fn parse_all(wire: &[u8], version: Option<Version>, read_sizes: &[usize]) -> Vec<String> {
    let mut parser = parser(version);
    let mut read_sizes = read_sizes.iter().cycle();
    let mut start = 0;
    let mut end = 0;
    let mut needs = 1;
    let mut events = Vec::new();
    loop {
        while end - start < needs {
            if end == wire.len() {
                return events;
            }
            end = wire.len().min(end + read_sizes.next().unwrap());
        }
        match parser.parse(&wire[start..end]) {
            Ok(Parsed::Frame(frame, len)) => {
                events.push(format!("{frame:?}"));
                if frame.command.is_connect() {
                    parser.on_connected(frame.version().unwrap_or(Version::V1_2), LIMITS);
                }
                start += len;
            }
            Ok(Parsed::Blank(len)) => start += len,
            Ok(Parsed::Incomplete { total }) => {
                assert!(total > end - start, "no need for a byte more");
                needs = total;
                continue;
            }
            Err(error) => {
                events.push(error.to_string());
                return events;
            }
        }
        needs = 1;
    }
}

const FRAME_FRAGMENTS: [&str; 22] = [
    "CONNECT\naccept-version:1.1\n\n\0",
    "SEND\n",
    "SUBSCRIBE\r\n",
    "ACK\n",
    "content-length:3\n",
    "content-length:x\n",
    "a:b\n",
    "a:b\r\n",
    "\\c\\r:\\\\\n",
    "\r\n",
    "\n",
    "\0",
    "\r",
    "\n\nabc\0",
    "ö",
    "x",
    ":",
    "\\",
    "SEND\na:b\n\nabc\0",
    "SEND\ncontent-length:3\n\na\0b\0",
    "0123456789012345678901234567890123456789",
    "GET / HTTP/1.1\r\n",
];

proptest! {
    #[test]
    fn cuts_change_nothing(
        pieces in vec(prop::sample::select(&FRAME_FRAGMENTS[..]), 0..12),
        noise in vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
        version in prop::sample::select(&[None, Some(Version::V1_0), Some(Version::V1_1), Some(Version::V1_2)][..]),
        cuts in vec(1..20_usize, 1..5),
    ) {
        let mut wire = pieces.concat().into_bytes();
        if !wire.is_empty() {
            for (at, byte) in noise {
                *at.get_mut(&mut wire) = byte;
            }
        }
        let whole = parse_all(&wire, version, &[usize::MAX / 2]);
        prop_assert_eq!(parse_all(&wire, version, &[1]), &whole[..]);
        prop_assert_eq!(parse_all(&wire, version, &cuts), &whole[..]);
    }

    #[test]
    fn what_is_written_is_read(
        version in prop::sample::select(&Version::ALL[..]),
        written in vec(("[a-z\\\\:\n\rö]{1,5}", "[a-z\\\\:\n\rö ]{0,5}"), 0..4),
        body in vec(any::<u8>(), 0..20),
    ) {
        let mut wire = b"SEND\n".to_vec();
        let pairs = written.iter().map(|(name, value)| (&**name, &**value));
        encode::message(&mut wire, version, "/queue/a", pairs, body.len());
        wire.extend_from_slice(&body);
        wire.extend_from_slice(encode::END);
        let large = Limits { max_frame_bytes: 1000, max_headers: 10, ..LIMITS };
        let mut parser = Parser::new(large);
        parser.on_connected(version, large);
        let Ok(Parsed::Frame(frame, len)) = parser.parse(&wire) else { panic!() };
        prop_assert_eq!((frame.body, len), (&body[..], wire.len()));
        let read: Vec<_> = headers(&frame).split_off(2);
        match version {
            Version::V1_2 => prop_assert_eq!(read, written),
            // 1.1 cannot escape a carriage return, so one at the end of a value is read as part of the line end.
            Version::V1_1 => {
                let strip = |(name, value): (String, String)| (name, value.strip_suffix('\r').unwrap_or(&value).to_owned());
                prop_assert_eq!(read, written.into_iter().map(strip).collect::<Vec<_>>());
            }
            Version::V1_0 => prop_assert!(read.iter().all(|(name, _)| written.iter().any(|(other, _)| other == name))),
        }
    }
}
