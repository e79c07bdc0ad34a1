//! Starts brokers for MQTT tests, and provides a raw client that exposes every packet and can send arbitrary bytes.

mod broker;
mod login;
mod packet;
mod property;
pub mod scram;
mod wire;

pub use self::broker::{Broker, address};
pub use self::login::Login;
pub use self::packet::{Packet, Publish, frame, text};
pub use self::property::{Properties, Value, id};
pub use self::wire::Wire;

/// MQTT version. The discriminant is the protocol level in CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    V3_1 = 3,
    V3_1_1 = 4,
    V5 = 5,
}

impl Version {
    pub const ALL: [Self; 3] = [Self::V3_1, Self::V3_1_1, Self::V5];
}
