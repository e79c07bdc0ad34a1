//! MQTT: a broker to test, and a client that shows every packet and sends any bytes.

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

/// A version of the protocol, with the number that CONNECT has for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    V3_1 = 3,
    V3_1_1 = 4,
    V5 = 5,
}

impl Version {
    pub const ALL: [Self; 3] = [Self::V3_1, Self::V3_1_1, Self::V5];
}
