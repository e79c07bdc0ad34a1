//! Fuzzes the parser: any input is frames, an incomplete frame or an error, and parsed methods and properties survive
//! re-encoding.
//!
//! The first input byte selects the maximum frame size. The rest is the client's bytes after the protocol header.

#![no_main]

use std::collections::HashMap;

use libfuzzer_sys::fuzz_target;
use wire_amqp::{Expected, Frame, FrameKind, Method, Parsed, Part, Properties, ProtocolError, encode, parse};

/// Maximum number of prefixes tried for one frame.
const MAX_CUTS: usize = 64;

fuzz_target!(|data: &[u8]| {
    let Some((&switches, mut rest)) = data.split_first() else {
        return;
    };
    let max_payload_bytes = if switches & 1 == 0 { 1 << 20 } else { 30 };
    let mut channels: HashMap<u16, Expected> = HashMap::new();
    loop {
        let whole = parse(rest, max_payload_bytes);
        agrees_with_prefixes(rest, &whole, max_payload_bytes);
        let Ok(Parsed::Frame(frame, used)) = whole else {
            return;
        };
        assert!(frame.payload.len() <= max_payload_bytes && used <= rest.len());
        let is_heart_beat = frame.kind == FrameKind::HeartBeat;
        if !is_heart_beat && read(channels.entry(frame.channel).or_default(), &frame).is_err() {
            return;
        }
        rest = &rest[used..];
    }
});

fn agrees_with_prefixes(data: &[u8], whole: &Result<Parsed<'_>, ProtocolError>, max_payload_bytes: usize) {
    let end = match whole {
        Ok(Parsed::Frame(_, used)) => *used,
        _ => data.len(),
    };
    for cut in (0..end).step_by(end / MAX_CUTS + 1) {
        match parse(&data[..cut], max_payload_bytes) {
            Ok(Parsed::Incomplete { total }) => assert!(total > cut, "no need for a byte more"),
            early => assert_eq!(early, *whole),
        }
    }
}

fn read(expected: &mut Expected, frame: &Frame<'_>) -> Result<(), ProtocolError> {
    match expected.read(frame)? {
        Part::Method(method) => {
            let mut wire = Vec::new();
            encode::method(&mut wire, frame.channel, method);
            let Ok(Parsed::Frame(again, _)) = parse(&wire, usize::MAX) else {
                panic!("{method:?} is written as {wire:x?}");
            };
            // Compare debug output, because NaN is not equal to itself.
            let again = Method::parse(again.payload).expect("it was read before");
            assert_eq!(format!("{again:?}"), format!("{method:?}"));
        }
        Part::Header(header) => {
            let mut raw = Vec::new();
            encode::properties(&mut raw, &header.properties);
            let again = Properties::parse(&raw).expect("they were read before");
            assert_eq!(format!("{again:?}"), format!("{:?}", header.properties));
        }
        Part::Body(body) => assert_eq!(body, frame.payload),
    }
    Ok(())
}
