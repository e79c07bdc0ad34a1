//! Feeds arbitrary bytes to the parsers. They must not panic, and what they accept must survive being encoded again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use wire_amqp10::{Encoded, Frame, Message, Parsed, Performative, Value};

fuzz_target!(|data: &[u8]| {
    if let Ok(value) = Value::parse(&mut &*data) {
        let encoded = Encoded::new(&value);
        let again = Value::parse(&mut encoded.as_bytes()).expect("an encoded value is valid");
        assert_eq!(Encoded::new(&again), encoded);
    }
    if let Ok(message) = Message::parse(data) {
        let mut bare = message.encoded_properties.to_vec();
        message.body.write(&mut bare);
        bare.extend_from_slice(message.footer);
        assert!(data.ends_with(&bare));
        let _ = message.body.value();
    }
    if let Ok(Parsed::Frame(mut frame, _)) = Frame::parse(data, 1 << 16)
        && let Ok(performative) = Performative::parse(&mut frame.body)
    {
        let encoded = Encoded::new(&performative);
        let again = Performative::parse(&mut encoded.as_bytes()).expect("an encoded performative is valid");
        assert_eq!(Encoded::new(&again), encoded);
    }
});
