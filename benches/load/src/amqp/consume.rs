//! AMQP consumers.

use anyhow::Result;
use wire_amqp::{BasicAck, BasicConsume, BasicQos, Method, Table, encode};

use crate::address::Address;
use crate::amqp::client::{CHANNEL, Client};
use crate::counters::RunCounters;
use crate::flow_runner::receive_all;
use crate::receive::ReceiverCounts;

/// Maximum unacknowledged deliveries per consumer.
pub(super) const PREFETCH: u16 = 2_000;

/// A client that consumes from one queue.
#[derive(Debug)]
pub struct Consumer {
    client: Client,
    is_auto_ack: bool,
    /// Number of deliveries so far, which is also the latest delivery tag.
    delivered: u64,
}

impl Consumer {
    /// # Errors
    /// The broker cannot be reached, or refuses.
    pub fn connect(address: &Address, queue: &str, is_auto_ack: bool) -> Result<Self> {
        let mut client = Client::open(address)?;
        client.grow_input();
        let qos = BasicQos {
            prefetch_size: 0,
            prefetch_count: PREFETCH,
            global: false,
        };
        client.call(qos, |method| matches!(method, Method::BasicQosOk(_)))?;
        let consume = BasicConsume {
            ticket: 0,
            queue,
            consumer_tag: "c",
            no_local: false,
            no_ack: is_auto_ack,
            exclusive: false,
            no_wait: false,
            arguments: Table::default(),
        };
        client.call(consume, |method| matches!(method, Method::BasicConsumeOk(_)))?;
        Ok(Self {
            client,
            is_auto_ack,
            delivered: 0,
        })
    }

    /// Reads once, acknowledges all deliveries with one frame, and returns their number.
    fn read_and_ack(&mut self) -> Result<u64> {
        let mut messages = 0;
        self.client.read(|method| {
            messages += u64::from(matches!(method, Method::BasicDeliver(_)));
            Ok(())
        })?;
        self.delivered += messages;
        if messages > 0 && !self.is_auto_ack {
            let ack = BasicAck {
                delivery_tag: self.delivered,
                multiple: true,
            };
            let mut out = Vec::with_capacity(32);
            encode::method(&mut out, CHANNEL, ack);
            self.client.write(&out)?;
        }
        Ok(messages)
    }
}

/// Consumes until everything has arrived or deliveries stall. The result counts messages per consumer.
///
/// # Errors
/// The broker closed a connection.
pub fn receive(consumers: &mut [Consumer], counters: &RunCounters) -> Result<ReceiverCounts> {
    receive_all(
        consumers,
        ("consumer", PREFETCH.into()),
        counters,
        |consumer| &consumer.client.stream,
        Consumer::read_and_ack,
    )
}
