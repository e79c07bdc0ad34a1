//! The client protocols that can be benchmarked.

use anyhow::Result;

use crate::address::Address;
use crate::amqp;
use crate::connection::Connection;
use crate::kafka;
use crate::mqtt::{Client, client_id};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Nats,
    Mqtt,
    Amqp,
    Kafka,
}

impl Protocol {
    /// Opens and closes one connection, to check that the broker is up.
    ///
    /// # Errors
    /// The broker is unreachable, or refuses.
    pub fn probe(self, address: &Address) -> Result<()> {
        match self {
            Self::Nats => Connection::open(address, b"").map(drop),
            Self::Mqtt => Client::open(address, &client_id("g", 0)).map(drop),
            Self::Amqp => amqp::Client::open(address).map(drop),
            Self::Kafka => kafka::Client::open(address).map(drop),
        }
    }
}
