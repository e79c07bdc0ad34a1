//! Wire compatibility with released versions.

use bytes::Bytes;
use proptest::prelude::*;

use crate::Message;
use crate::cluster::{Frames, Greeting, Hello, MeetRequest};

proptest! {
    #[test]
    fn greetings_round_trip(protocol: u32, cluster: String, node_id: u64, name: String, service: u32, level: u32,
                             to: u64, anywhere: bool) {
        let address = String::new();
        let greeting = Greeting { protocol, cluster, node_id, name, service, address, level, to, anywhere, owner: None };
        let sent = Frames { greeting: Some(greeting), frames: Vec::new() };
        let bytes = sent.encode_to_vec();
        prop_assert_eq!(bytes.len(), sent.encoded_len());
        prop_assert_eq!(Frames::decode(&bytes[..]).unwrap(), sent);
    }

    #[test]
    fn hellos_round_trip(cluster: String, node_id: u64, name: String, initialised: bool, address: String,
                         extra: Vec<u8>, anywhere: bool) {
        let extra = Bytes::from(extra);
        let hello = Hello { cluster, node_id, name, initialised, address, extra, anywhere, ..Hello::default() };
        prop_assert_eq!(Hello::decode(&hello.encode_to_vec()[..]).unwrap(), hello);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        let _ = Frames::decode(&bytes[..]);
        let _ = Hello::decode(&bytes[..]);
        let _ = MeetRequest::decode(&bytes[..]);
    }
}

#[test]
fn greeting_has_the_standard_protobuf_encoding() {
    let greeting = Greeting {
        protocol: 1,
        cluster: "c".into(),
        node_id: 300,
        name: String::new(),
        service: 2,
        address: String::new(),
        level: 0,
        to: 0,
        anywhere: false,
        owner: None,
    };
    let sent = Frames {
        greeting: Some(greeting),
        frames: Vec::new(),
    };
    let bytes = [0x0a, 10, 0x08, 1, 0x12, 1, b'c', 0x18, 0xac, 0x02, 0x28, 2];
    assert_eq!(sent.encode_to_vec(), bytes);
    // A node that predates format versions sends these same bytes.
    assert_eq!(Frames::decode(&bytes[..]).unwrap(), sent);
}

#[test]
fn unknown_fields_are_skipped() {
    let newer = [0x08, 1, 0x38, 2, 0x78, 9];
    let known = Greeting {
        protocol: 1,
        level: 2,
        ..Greeting::default()
    };
    assert_eq!(Greeting::decode(&newer[..]).unwrap(), known);
}
