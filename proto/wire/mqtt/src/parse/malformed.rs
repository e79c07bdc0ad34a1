//! Tests the reason code of each kind of invalid packet.

use crate::ReasonCode::{self, *};
use crate::Version::{self, *};
use crate::{Parsed, parse};

/// Converts hex such as `"30 02 0000"` to bytes.
fn from_hex(hex: &str) -> Vec<u8> {
    let digits: Vec<u8> = hex.bytes().filter(|byte| *byte != b' ').collect();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.chunks(2).map(byte).collect()
}

fn assert_reason_codes(version: Option<Version>, cases: &[(&str, ReasonCode, &str)]) {
    for (hex, code, name) in cases {
        let wire = from_hex(hex);
        match parse(&wire, version, 1000) {
            Err(error) => assert_eq!(error.code, *code, "{name} ({error}): {hex}"),
            Ok(parsed) => panic!("{name}: {hex} is {parsed:?}"),
        }
    }
}

#[test]
fn first_byte_and_length() {
    assert_reason_codes(
        None,
        &[
            ("30", PROTOCOL_ERROR, "a message before CONNECT"),
            ("47 45 54 20", PROTOCOL_ERROR, "HTTP"),
            ("16 03 01 02 00", MALFORMED_PACKET, "TLS"),
        ],
    );
    assert_reason_codes(
        Some(V5),
        &[
            ("10", PROTOCOL_ERROR, "second CONNECT"),
            ("00", PROTOCOL_ERROR, "kind 0"),
            ("20", PROTOCOL_ERROR, "CONNACK"),
            ("90", PROTOCOL_ERROR, "SUBACK"),
            ("B0", PROTOCOL_ERROR, "UNSUBACK"),
            ("D0", PROTOCOL_ERROR, "PINGRESP"),
            ("36", MALFORMED_PACKET, "QoS 3"),
            ("38", MALFORMED_PACKET, "QoS 0 with DUP"),
            ("41", MALFORMED_PACKET, "flags of PUBACK"),
            ("60", MALFORMED_PACKET, "flags of PUBREL"),
            ("80", MALFORMED_PACKET, "flags of SUBSCRIBE"),
            ("A3", MALFORMED_PACKET, "flags of UNSUBSCRIBE"),
            ("C1", MALFORMED_PACKET, "flags of PINGREQ"),
            ("E8", MALFORMED_PACKET, "flags of DISCONNECT"),
            ("F2", MALFORMED_PACKET, "flags of AUTH"),
            ("30 FFFFFFFF", MALFORMED_PACKET, "length of 5 bytes"),
            ("30 8000", MALFORMED_PACKET, "length with a byte too many"),
            ("30 E707", PACKET_TOO_LARGE, "1,002 bytes"),
        ],
    );
    assert_reason_codes(Some(V3_1_1), &[("F0", PROTOCOL_ERROR, "AUTH in 3.1.1")]);
    assert_eq!(
        parse(&from_hex("30 E507"), Some(V5), 1000),
        Ok(Parsed::Incomplete { total: 1000 })
    );
}

#[test]
fn connect() {
    assert_reason_codes(
        None,
        &[
            ("10 06 0003 4D5154 04", PROTOCOL_ERROR, "another name"),
            ("10 07 0004 4D515454 06", UNSUPPORTED_PROTOCOL_VERSION, "level 6"),
            (
                "10 07 0004 4D515454 03",
                UNSUPPORTED_PROTOCOL_VERSION,
                "level 3 under the new name",
            ),
            (
                "11 0D 0004 4D515454 04 02 000A 0001 70",
                MALFORMED_PACKET,
                "flags of the first byte",
            ),
            (
                "10 0D 0004 4D515454 04 03 000A 0001 70",
                MALFORMED_PACKET,
                "reserved flag",
            ),
            (
                "10 0D 0004 4D515454 04 0A 000A 0001 70",
                MALFORMED_PACKET,
                "will QoS without will",
            ),
            (
                "10 0D 0004 4D515454 04 22 000A 0001 70",
                MALFORMED_PACKET,
                "will retain without will",
            ),
            (
                "10 13 0004 4D515454 04 1E 000A 0001 70 0001 70 0001 70",
                MALFORMED_PACKET,
                "will QoS 3",
            ),
            (
                "10 12 0004 4D515454 04 06 000A 0001 70 0000 0001 70",
                PROTOCOL_ERROR,
                "will without topic",
            ),
            (
                "10 13 0004 4D515454 04 06 000A 0001 70 0001 23 0001 70",
                MALFORMED_PACKET,
                "will to a wildcard",
            ),
            (
                "10 10 0004 4D515454 04 42 000A 0001 70 0001 70",
                MALFORMED_PACKET,
                "password without user",
            ),
            (
                "10 0D 0004 4D515454 04 82 000A 0001 70",
                MALFORMED_PACKET,
                "user missing",
            ),
            (
                "10 10 0004 4D515454 04 02 000A 0001 70 0001 70",
                MALFORMED_PACKET,
                "trailing bytes",
            ),
            (
                "10 0A 0004 4D515454 04 02 000A",
                MALFORMED_PACKET,
                "client id missing",
            ),
            (
                "10 0C 0004 4D515454 04 00 000A 0000",
                CLIENT_IDENTIFIER_NOT_VALID,
                "session without client id",
            ),
            (
                "10 0E 0006 4D5149736470 03 02 000A 0000",
                CLIENT_IDENTIFIER_NOT_VALID,
                "3.1 without client id",
            ),
            (
                "10 11 0004 4D515454 05 02 000A 03 210000 0001 70",
                PROTOCOL_ERROR,
                "receive maximum 0",
            ),
            (
                "10 13 0004 4D515454 05 02 000A 05 2700000000 0001 70",
                PROTOCOL_ERROR,
                "packet size 0",
            ),
            (
                "10 10 0004 4D515454 05 02 000A 02 1702 0001 70",
                PROTOCOL_ERROR,
                "problem information 2",
            ),
            (
                "10 12 0004 4D515454 05 02 000A 04 16000170 0001 70",
                PROTOCOL_ERROR,
                "data without method",
            ),
            (
                "10 11 0004 4D515454 05 02 000A 03 230001 0001 70",
                MALFORMED_PACKET,
                "topic alias",
            ),
        ],
    );
}

#[test]
fn connect_errors_carry_the_version() {
    let broken = |hex| parse(&from_hex(hex), None, 1000).unwrap_err();
    let error = broken("10 0C 0004 4D515454 04 00 000A 0000");
    assert_eq!((error.version, error.connack_v3()), (Some(V3_1_1), Some(2)));
    let error = broken("10 07 0004 4D515454 06");
    assert_eq!((error.version, error.connack_v3()), (None, Some(1)));
    let error = broken("10 0E 0004 4D515454 05 03 000A 00 0001 70");
    assert_eq!((error.version, error.connack_v3()), (Some(V5), None));
}

#[test]
fn publish() {
    assert_reason_codes(
        Some(V5),
        &[
            ("30 00", MALFORMED_PACKET, "no topic length"),
            ("30 02 0000", MALFORMED_PACKET, "no properties"),
            ("30 03 0000 00", PROTOCOL_ERROR, "neither topic nor alias"),
            ("30 04 0001 2B 00", MALFORMED_PACKET, "topic with +"),
            ("30 04 0001 23 00", MALFORMED_PACKET, "topic with #"),
            ("30 04 0001 00 00", MALFORMED_PACKET, "topic with U+0000"),
            (
                "30 06 0003 EDA080 00",
                MALFORMED_PACKET,
                "topic that is not UTF-8",
            ),
            ("32 06 0001 70 0000 00", PROTOCOL_ERROR, "packet id 0"),
            ("32 04 0001 70 00", MALFORMED_PACKET, "half a packet id"),
            ("30 07 0001 70 03 230000", TOPIC_ALIAS_INVALID, "alias 0"),
            ("30 0A 0001 70 06 230001 230001", PROTOCOL_ERROR, "alias twice"),
            ("30 06 0001 70 02 0102", PROTOCOL_ERROR, "payload format 2"),
            ("30 06 0001 70 02 0B01", PROTOCOL_ERROR, "subscription id"),
            (
                "30 08 0001 70 04 08000123",
                PROTOCOL_ERROR,
                "response topic with #",
            ),
            ("30 07 0001 70 03 080000", PROTOCOL_ERROR, "empty response topic"),
            ("30 09 0001 70 05 1100000001", MALFORMED_PACKET, "session expiry"),
            ("30 06 0001 70 02 0401", MALFORMED_PACKET, "unknown property"),
            ("30 05 0001 70 01 02", MALFORMED_PACKET, "property without value"),
            (
                "30 05 0001 70 02 01",
                MALFORMED_PACKET,
                "properties longer than the packet",
            ),
            (
                "30 0A 0001 70 06 26 0001 00 0000",
                MALFORMED_PACKET,
                "user property with U+0000",
            ),
        ],
    );
    assert_reason_codes(Some(V3_1_1), &[("30 02 0000", PROTOCOL_ERROR, "no topic")]);
}

#[test]
fn acknowledgements() {
    assert_reason_codes(
        Some(V5),
        &[
            ("40 01 01", MALFORMED_PACKET, "half a packet id"),
            ("40 02 0000", PROTOCOL_ERROR, "packet id 0"),
            ("40 03 0001 FF", PROTOCOL_ERROR, "unknown code"),
            ("40 03 0001 92", PROTOCOL_ERROR, "a code of PUBREL"),
            ("70 03 0001 80", PROTOCOL_ERROR, "a code of PUBREC"),
            ("50 05 0001 00 00 00", MALFORMED_PACKET, "trailing byte"),
            ("62 06 0001 00 02 0101", MALFORMED_PACKET, "payload format"),
            ("C0 01 00", MALFORMED_PACKET, "PINGREQ with a byte"),
            ("E0 01 05", PROTOCOL_ERROR, "unknown code of DISCONNECT"),
            ("E0 03 00 01 11", MALFORMED_PACKET, "session expiry without value"),
            ("F0 00", PROTOCOL_ERROR, "AUTH without method"),
            (
                "F0 02 18 00",
                PROTOCOL_ERROR,
                "AUTH without method, with properties",
            ),
            (
                "F0 06 00 04 15000161",
                PROTOCOL_ERROR,
                "AUTH with the server's code",
            ),
        ],
    );
    assert_reason_codes(
        Some(V3_1_1),
        &[
            ("40 03 0001 00", MALFORMED_PACKET, "PUBACK with a code"),
            ("E0 01 00", MALFORMED_PACKET, "DISCONNECT with a code"),
        ],
    );
}

#[test]
fn subscribe_and_unsubscribe() {
    assert_reason_codes(
        Some(V5),
        &[
            ("82 07 0000 00 0001 70 00", MALFORMED_PACKET, "packet id 0"),
            ("82 03 0001 00", PROTOCOL_ERROR, "no filter"),
            ("82 06 0001 00 0001 70", MALFORMED_PACKET, "no options"),
            ("82 06 0001 00 0000 00", MALFORMED_PACKET, "empty filter"),
            ("82 08 0001 00 0002 7023 00", MALFORMED_PACKET, "p#"),
            ("82 07 0001 00 0001 70 03", PROTOCOL_ERROR, "QoS 3"),
            ("82 07 0001 00 0001 70 30", PROTOCOL_ERROR, "retain handling 3"),
            ("82 07 0001 00 0001 70 40", MALFORMED_PACKET, "reserved bit"),
            (
                "82 09 0001 02 0B00 0001 70 00",
                PROTOCOL_ERROR,
                "subscription id 0",
            ),
            (
                "82 0B 0001 04 0B010B01 0001 70 00",
                PROTOCOL_ERROR,
                "two subscription ids",
            ),
            (
                "82 0C 0001 05 1100000001 0001 70 00",
                MALFORMED_PACKET,
                "session expiry",
            ),
            (
                "82 0E 0001 00 0008 2473686172652F70 00",
                PROTOCOL_ERROR,
                "$share/p",
            ),
            (
                "82 10 0001 00 000A 2473686172652F702F70 04",
                PROTOCOL_ERROR,
                "$share/p/p with no local",
            ),
            ("A2 03 0001 00", PROTOCOL_ERROR, "no filter to unsubscribe"),
            (
                "A2 05 0001 00 0000",
                MALFORMED_PACKET,
                "empty filter to unsubscribe",
            ),
            (
                "A2 08 0001 02 0B01 0001 70",
                MALFORMED_PACKET,
                "subscription id in UNSUBSCRIBE",
            ),
        ],
    );
    assert_reason_codes(
        Some(V3_1_1),
        &[(
            "82 06 0001 0001 70 04",
            MALFORMED_PACKET,
            "options of 5.0 in 3.1.1",
        )],
    );
}
