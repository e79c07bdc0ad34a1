//! Fuzzes packet parsing: arbitrary bytes give packets, an incomplete packet or an error, and the result does not depend on how
//! the input is split.
//!
//! The first input byte selects the version and the maximum packet size; the rest is the client's data.

#![no_main]

use libfuzzer_sys::fuzz_target;
use wire_mqtt::encode::{self, Head};
use wire_mqtt::{Packet, Parsed, Properties, ProtocolError, Publish, Version, parse};

/// Maximum number of prefixes tested per packet.
const MAX_CUTS: usize = 64;

type Outcome<'a> = Result<Parsed<'a>, ProtocolError>;

fuzz_target!(|data: &[u8]| {
    let Some((&switches, mut rest)) = data.split_first() else {
        return;
    };
    let mut version = match switches & 3 {
        0 => None,
        1 => Some(Version::V3_1),
        2 => Some(Version::V3_1_1),
        _ => Some(Version::V5),
    };
    let max_packet_bytes = if switches & 4 == 0 { 1 << 20 } else { 16 };
    loop {
        let whole = parse(rest, version, max_packet_bytes);
        agrees_with_prefixes(rest, &whole, version, max_packet_bytes);
        let Ok(Parsed::Packet(packet, used)) = whole else {
            break;
        };
        assert!(0 < used && used <= rest.len().min(max_packet_bytes));
        match packet {
            Packet::Connect(connect) => {
                version = Some(connect.version);
                assert!(only_user_properties(&connect.user_properties));
            }
            Packet::Publish(message) => parses_again(&message, version.unwrap()),
            Packet::Subscribe(subscribe) => {
                assert!(subscribe.filters().count() > 0);
                assert!(only_user_properties(&subscribe.user_properties));
            }
            Packet::Unsubscribe(unsubscribe) => assert!(unsubscribe.filters().count() > 0),
            _ => {}
        }
        rest = &rest[used..];
    }
});

fn only_user_properties(properties: &Properties<'_>) -> bool {
    properties
        .iter()
        .all(|property| matches!(property, wire_mqtt::Property::User(..)))
}

/// Asserts that each prefix is incomplete or gives the same error as the full input.
fn agrees_with_prefixes(data: &[u8], whole: &Outcome<'_>, version: Option<Version>, max_packet_bytes: usize) {
    let end = match whole {
        Ok(Parsed::Packet(_, used)) => *used,
        _ => data.len(),
    };
    for cut in (0..end).step_by(end / MAX_CUTS + 1) {
        match parse(&data[..cut], version, max_packet_bytes) {
            Ok(Parsed::Incomplete { total }) => {
                assert!(total == 0 || total > cut, "no need for a byte more");
                if matches!(whole, Ok(Parsed::Packet(..))) {
                    assert!(total == 0 || total == end, "another length than the packet has");
                }
            }
            early => assert_eq!(early, *whole),
        }
    }
}

/// Asserts that a PUBLISH survives an encode/parse round trip.
fn parses_again(message: &Publish<'_>, version: Version) {
    let mut properties = Vec::new();
    if message.topic_alias > 0 {
        encode::topic_alias(&mut properties, message.topic_alias);
    }
    for property in message.properties.iter() {
        encode::property(&mut properties, &property);
    }
    let head = Head {
        dup: message.dup,
        qos: message.qos,
        retain: message.retain,
        topic: message.topic.as_bytes(),
        id: message.id,
    };
    let mut wire = Vec::new();
    encode::publish_head(&mut wire, version, &head, &properties, message.payload.len());
    wire.extend_from_slice(message.payload);
    let Ok(Parsed::Packet(Packet::Publish(again), len)) = parse(&wire, Some(version), usize::MAX) else {
        panic!("{message:?} is written as {wire:x?}");
    };
    assert_eq!(len, wire.len());
    assert!(message.properties.iter().eq(again.properties.iter()));
    let properties = message.properties;
    assert_eq!(Publish { properties, ..again }, *message);
}
