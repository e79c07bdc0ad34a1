//! Fuzzes frame parsing: arbitrary bytes give frames, an incomplete frame or an error, and the result does not depend on how the
//! input is split.
//!
//! The first input byte selects the version and limits, and the second the read size; the rest is the client's data.

#![no_main]

use libfuzzer_sys::fuzz_target;
use wire_stomp::{Command, Frame, Limits, Parsed, Parser, Version, encode};

const LARGE: Limits = Limits {
    max_frame_bytes: 1 << 20,
    max_line_bytes: 1 << 10,
    max_headers: 100,
};

const SMALL: Limits = Limits {
    max_frame_bytes: 60,
    max_line_bytes: 20,
    max_headers: 2,
};

fuzz_target!(|data: &[u8]| {
    let [switches, step, wire @ ..] = data else {
        return;
    };
    let version = match switches & 3 {
        0 => None,
        version => Some(Version::ALL[usize::from(version) - 1]),
    };
    let limits = if switches & 4 == 0 { LARGE } else { SMALL };
    let whole = parse_all(wire, version, limits, wire.len().max(1));
    assert_eq!(parse_all(wire, version, limits, usize::from(*step) + 1), whole);
});

/// Feeds `wire` to a parser `step` bytes at a time, and returns each frame and any final error as text.
fn parse_all(wire: &[u8], version: Option<Version>, limits: Limits, step: usize) -> Vec<String> {
    let mut parser = Parser::new(limits);
    let mut agreed = version;
    if let Some(version) = version {
        parser.on_connected(version, limits);
    }
    let mut parsed = Vec::new();
    let mut start = 0;
    let mut end = 0;
    loop {
        match parser.parse(&wire[start..end]) {
            Ok(Parsed::Frame(frame, len)) => {
                assert!(0 < len && len <= limits.max_frame_bytes.min(end - start));
                parsed.push(format!("{frame:?}"));
                if matches!(frame.command, Command::Connect | Command::Stomp) {
                    let version = frame.version().unwrap_or(Version::V1_2);
                    parser.on_connected(version, limits);
                    agreed = Some(version);
                } else if agreed == Some(Version::V1_2) {
                    reads_again(&frame);
                }
                start += len;
            }
            Ok(Parsed::Blank(len)) => start += len,
            Ok(Parsed::Incomplete { total }) => {
                assert!(total > end - start, "no need for a byte more");
                if end == wire.len() {
                    return parsed;
                }
                end = wire.len().min(end + step);
            }
            Err(error) => {
                parsed.push(error.to_string());
                return parsed;
            }
        }
    }
}

/// Asserts that headers survive an encode/parse round trip. Only for 1.2: older versions treat a carriage return at the end of a
/// value as part of the line end.
fn reads_again(frame: &Frame<'_>) {
    let version = Version::V1_2;
    let headers: Vec<_> = frame.message_headers().collect();
    let mut wire = b"SEND\n".to_vec();
    let pairs = headers.iter().map(|(name, value)| (&**name, &**value));
    encode::message(&mut wire, version, "/queue/a", pairs, frame.body.len());
    wire.extend_from_slice(frame.body);
    wire.extend_from_slice(encode::END);
    let limits = Limits {
        max_frame_bytes: usize::MAX,
        max_line_bytes: usize::MAX,
        max_headers: usize::MAX,
    };
    let mut parser = Parser::new(limits);
    parser.on_connected(version, limits);
    let Ok(Parsed::Frame(again, len)) = parser.parse(&wire) else {
        panic!("{frame:?} is written as {wire:x?}");
    };
    assert_eq!((again.body, len), (frame.body, wire.len()));
    assert!(again.message_headers().eq(headers));
}
