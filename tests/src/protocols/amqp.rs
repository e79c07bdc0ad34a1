//! AMQP with publisher confirms. Subscriptions are queues bound to `amq.topic`.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use tokio::net::TcpStream;

use super::message::HeaderNames;
use super::{Client, Endpoint, Message, Property, Protocol, block_on, text, unique_name};
use crate::amqp::{self, Delivery, Event, Login, write_long_string, write_short_string};
use crate::cursor::Cursor;

const PROPERTY_HEADERS: HeaderNames = &[(Property::Key, "Kafka-Key")];
/// Maps flag bit positions in a content header to properties.
const PROPERTY_FLAG_BITS: [(u16, Property); 6] = [
    (15, Property::ContentType),
    (10, Property::CorrelationId),
    (9, Property::ReplyTo),
    (8, Property::Expiry),
    (7, Property::MessageId),
    (4, Property::UserId),
];
const HEADER_TABLE: u16 = 13;
const DELIVERY_MODE: u16 = 12;
const PRIORITY: u16 = 11;
const TIMESTAMP: u16 = 6;
const DURABLE: u8 = 0b10;
const NO_ACK: u8 = 0b10;

pub struct Amqp {
    client: amqp::Client,
    timeout: Duration,
    pending: VecDeque<Delivery>,
    acknowledges: bool,
}

impl Amqp {
    pub fn connect(endpoint: &Endpoint) -> Result<Self> {
        block_on(endpoint.timeout, async {
            let stream = TcpStream::connect(endpoint.address(Protocol::Amqp)).await?;
            stream.set_nodelay(true)?;
            let mut client =
                amqp::Client::login(stream, Login::Plain(&endpoint.user, &endpoint.password)).await?;
            client.enable_confirms().await?;
            Ok(Self {
                client,
                timeout: endpoint.timeout,
                pending: VecDeque::new(),
                acknowledges: false,
            })
        })
    }

    /// Declares a durable queue, and returns its length.
    pub fn declare_queue(&mut self, name: &str, arguments: &[(&str, &str)]) -> Result<u32> {
        block_on(self.timeout, self.client.declare_with(name, arguments))
    }

    pub fn declare_exchange(&mut self, name: &str, kind: &str, arguments: &[(&str, &str)]) -> Result<()> {
        self.call((40, 10), &[name, kind], DURABLE, arguments)
    }

    pub fn bind_queue(&mut self, queue: &str, exchange: &str, filter: &str) -> Result<()> {
        self.call((50, 20), &[queue, exchange, &filter.replace('>', "#")], 0, &[])
    }

    pub fn bind_exchange(&mut self, destination: &str, source: &str, filter: &str) -> Result<()> {
        self.call(
            (40, 30),
            &[destination, source, &filter.replace('>', "#")],
            0,
            &[],
        )
    }

    /// Consumes without acknowledgements.
    pub fn consume(&mut self, queue: &str) -> Result<()> {
        self.call((60, 20), &[queue, &unique_name()], NO_ACK, &[])
    }

    /// Returns the body of the first message by `basic.get`. The queue must not be empty.
    pub fn get(&mut self, queue: &str) -> Result<String> {
        block_on(self.timeout, async {
            self.client
                .call((60, 70), &encode_method_prefix(&[queue], 1), (60, 71))
                .await?;
            Ok(self.client.read_content().await?.1)
        })
    }

    pub fn publish_to(&mut self, exchange: &str, key: &str, message: &Message) -> Result<()> {
        block_on(self.timeout, async {
            self.client
                .publish_with(exchange, key, &encode_properties(message), &message.body)
                .await?;
            loop {
                match self.client.next().await? {
                    Event::Delivery(delivery) => self.pending.push_back(delivery),
                    Event::Confirm { is_stored, .. } => {
                        ensure!(is_stored, "basic.nack");
                        return Ok(());
                    }
                    _ => {}
                }
            }
        })
    }

    fn call(&mut self, id: (u16, u16), names: &[&str], flags: u8, arguments: &[(&str, &str)]) -> Result<()> {
        let mut method = encode_method_prefix(names, flags);
        encode_table(&mut method, arguments);
        block_on(self.timeout, self.client.call(id, &method, (id.0, id.1 + 1))).map(drop)
    }
}

impl Client for Amqp {
    fn publish(&mut self, subject: &str, message: &Message) -> Result<()> {
        self.publish_to("amq.topic", subject, message)
    }

    fn subscribe(&mut self, filter: &str) -> Result<()> {
        let queue = self.inbox()?;
        self.bind_queue(&queue, "amq.topic", filter)
    }

    fn create_durable(mut self: Box<Self>, name: &str, filter: &str) -> Result<()> {
        self.declare_queue(name, &[])?;
        self.bind_queue(name, "amq.topic", filter)
    }

    fn resume(&mut self, name: &str, _filter: &str) -> Result<()> {
        self.acknowledges = true;
        block_on(self.timeout, self.client.consume(name, 100))
    }

    fn poll(&mut self, wait: Duration) -> Result<Option<Message>> {
        block_on(wait + self.timeout, async {
            let delivery = match self.pending.pop_front() {
                Some(delivery) => delivery,
                None if self.client.is_silent(wait).await? => return Ok(None),
                None => self.client.next_delivery().await?,
            };
            if self.acknowledges {
                // Ignore a failed acknowledgement: the message has been received, and the next poll reports the broken
                // connection.
                let _ = self.client.ack(delivery.tag, false).await;
            }
            decode(delivery).map(Some)
        })
    }

    fn inbox(&mut self) -> Result<String> {
        let queue = unique_name();
        self.call((50, 10), &[&queue], 0, &[])?;
        self.consume(&queue)?;
        Ok(queue)
    }

    fn send(&mut self, address: &str, message: &Message) -> Result<()> {
        self.publish_to("", address, message)
    }
}

/// Encodes the fields that most methods start with: a reserved short, names and flags.
fn encode_method_prefix(names: &[&str], flags: u8) -> Vec<u8> {
    let mut out = vec![0, 0];
    names.iter().for_each(|name| write_short_string(&mut out, name));
    out.push(flags);
    out
}

fn encode_table(out: &mut Vec<u8>, entries: &[(&str, impl AsRef<[u8]>)]) {
    let mut table = Vec::new();
    for (name, value) in entries {
        write_short_string(&mut table, name);
        let mut field = Vec::new();
        // These two headers are arrays of routing keys.
        let is_array = matches!(*name, "CC" | "BCC");
        field.push(b'S');
        write_long_string(&mut field, value.as_ref());
        if is_array {
            table.push(b'A');
            write_long_string(&mut table, &field);
        } else {
            table.extend(field);
        }
    }
    write_long_string(out, &table);
}

fn property_for_flag_bit(flag: u16) -> Option<Property> {
    PROPERTY_FLAG_BITS
        .iter()
        .find(|field| field.0 == flag)
        .map(|field| field.1)
}

fn encode_properties(message: &Message) -> Vec<u8> {
    let mut flags = 0_u16;
    let mut out = Vec::new();
    for flag in (0..16).rev() {
        match (
            flag,
            property_for_flag_bit(flag).and_then(|property| message.properties.get(&property)),
        ) {
            (HEADER_TABLE, _) => encode_table(&mut out, &message.wire_headers(PROPERTY_HEADERS)),
            (DELIVERY_MODE, _) => out.push(2),
            (_, Some(value)) => out.extend([value.len() as u8].iter().chain(value)),
            _ => continue,
        }
        flags |= 1 << flag;
    }
    [&flags.to_be_bytes()[..], &out].concat()
}

fn decode(delivery: Delivery) -> Result<Message> {
    let mut message = Message::new(delivery.body).with(Property::Exchange, delivery.exchange);
    message.subject = delivery.routing_key;
    message.redelivered = delivery.redelivered;
    let mut input = Cursor(&delivery.properties);
    let flags = input.number(2)?;
    for flag in (0..16).rev().filter(|flag| flags >> flag & 1 == 1) {
        let value = match flag {
            HEADER_TABLE => input.bytes(4)?,
            DELIVERY_MODE | PRIORITY => input.take(1)?,
            TIMESTAMP => input.take(8)?,
            _ => input.bytes(1)?,
        };
        if flag == HEADER_TABLE {
            decode_headers(Cursor(value), &mut message)?;
        } else if let Some(property) = property_for_flag_bit(flag) {
            message.set(property, value);
        }
    }
    Ok(message)
}

fn decode_headers(mut table: Cursor, message: &mut Message) -> Result<()> {
    while !table.0.is_empty() {
        let name = text(table.bytes(1)?);
        let value = match table.take(1)? {
            b"S" | b"x" | b"A" | b"F" => table.bytes(4)?,
            b"t" => table.take(1)?,
            b"I" => table.take(4)?,
            b"l" | b"T" => table.take(8)?,
            kind => bail!("header {name} has the unexpected type {}", text(kind)),
        };
        message.add_wire_header(PROPERTY_HEADERS, &name, value);
    }
    Ok(())
}
