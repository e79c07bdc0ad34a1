//! MQTT 5 implementation of the test client. A durable destination is a persistent session.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::message::HeaderNames;
use super::{Client, Endpoint, Message, Property, Protocol, block_on, none_on_timeout, unique_name};
use crate::mqtt::{Login, Publish, Value, Wire, id};

pub(super) const PROPERTY_HEADERS: HeaderNames = &[
    (Property::MessageId, "message-id"),
    (Property::Key, "Kafka-Key"),
    (Property::UserId, "user-id"),
];
const NATIVE_PROPERTY_IDS: [(Property, u8); 3] = [
    (Property::ContentType, id::CONTENT_TYPE),
    (Property::CorrelationId, id::CORRELATION_DATA),
    (Property::ReplyTo, id::RESPONSE_TOPIC),
];
const FIRST_ERROR_CODE: u8 = 0x80;
const DISCONNECT_WITH_WILL: u8 = 0x04;

pub struct Mqtt {
    endpoint: Endpoint,
    wire: Wire,
    qos: u8,
    retain: bool,
}

impl Mqtt {
    pub fn connect(endpoint: &Endpoint) -> Result<Self> {
        Self::login(endpoint, Login::v5(&unique_name()))
    }

    /// Starts or resumes a persistent session.
    pub fn session(endpoint: &Endpoint, name: &str) -> Result<Self> {
        Self::login(endpoint, Login::v5(name).persistent_for(u32::MAX))
    }

    pub fn with_will(endpoint: &Endpoint, subject: &str, message: &Message) -> Result<Self> {
        let will = Publish::new(&topic(subject), &message.body).qos(1);
        Self::login(endpoint, Login::v5(&unique_name()).will(will))
    }

    fn login(endpoint: &Endpoint, login: Login) -> Result<Self> {
        let login = login.user(&endpoint.user, &endpoint.password).keep_alive(0);
        Ok(Self {
            wire: block_on(endpoint.timeout, login.connect(endpoint.address(Protocol::Mqtt)))?,
            endpoint: endpoint.clone(),
            qos: 1,
            retain: false,
        })
    }

    /// Sets the QoS of publishes and subscriptions, which is 1 by default.
    #[must_use]
    pub fn qos(self, qos: u8) -> Self {
        Self { qos, ..self }
    }

    #[must_use]
    pub fn retaining(self) -> Self {
        Self { retain: true, ..self }
    }

    /// Disconnects, and asks the broker to publish the will.
    pub fn disconnect(self) -> Result<()> {
        block_on(
            self.endpoint.timeout,
            self.wire.disconnect_with(&[DISCONNECT_WITH_WILL]),
        )
    }
}

impl Client for Mqtt {
    fn publish(&mut self, subject: &str, message: &Message) -> Result<()> {
        self.send(&topic(subject), message)
    }

    fn subscribe(&mut self, filter: &str) -> Result<()> {
        let code = block_on(
            self.endpoint.timeout,
            self.wire.subscribe(&topic(filter), self.qos),
        )?;
        ensure!(code < FIRST_ERROR_CODE, "SUBACK {code:#x}");
        Ok(())
    }

    fn create_durable(self: Box<Self>, name: &str, filter: &str) -> Result<()> {
        let mut session = Self::session(&self.endpoint, name)?;
        session.subscribe(filter)?;
        session.disconnect()
    }

    fn resume(&mut self, name: &str, _filter: &str) -> Result<()> {
        *self = Self::session(&self.endpoint, name)?;
        ensure!(self.wire.session_present, "session {name} is gone");
        Ok(())
    }

    fn poll(&mut self, wait: Duration) -> Result<Option<Message>> {
        let Some(publish) = none_on_timeout(block_on(wait, self.wire.message()))? else {
            return Ok(None);
        };
        // Ignore a failed acknowledgement: the message has been received, and the next poll reports the broken connection.
        let _ = block_on(self.endpoint.timeout, self.wire.acknowledge(&publish));
        let mut message = Message::new(publish.payload_text());
        message.subject = publish.topic.replace('/', ".");
        message.redelivered = publish.dup;
        for (property, id) in NATIVE_PROPERTY_IDS {
            if let Some(value) = publish.properties.bytes(id) {
                message.set(property, value);
            }
        }
        if let Some(seconds) = publish.properties.number(id::MESSAGE_EXPIRY) {
            message.set(Property::Expiry, format!("{seconds}000"));
        }
        for value in publish.properties.all(id::USER_PROPERTY) {
            if let Value::Pair(name, value) = value {
                message.add_wire_header(PROPERTY_HEADERS, name, value.as_bytes());
            }
        }
        Ok(Some(message))
    }

    fn inbox(&mut self) -> Result<String> {
        let inbox = format!("replies/{}", unique_name());
        self.subscribe(&inbox)?;
        Ok(inbox)
    }

    fn send(&mut self, address: &str, message: &Message) -> Result<()> {
        let mut publish = Publish::new(address, &message.body).qos(self.qos);
        publish.retain = self.retain;
        for (property, id) in NATIVE_PROPERTY_IDS {
            if let Some(value) = message.properties.get(&property) {
                publish = publish.with(id, &value[..]);
            }
        }
        if let Some(ms) = message.get(Property::Expiry) {
            publish = publish.with(id::MESSAGE_EXPIRY, ms.parse::<u32>()? / 1000);
        }
        for header in message.text_headers(PROPERTY_HEADERS)? {
            publish = publish.with(id::USER_PROPERTY, header);
        }
        let code = block_on(self.endpoint.timeout, self.wire.publish(&publish))?;
        ensure!(code < FIRST_ERROR_CODE, "publish refused with {code:#x}");
        if self.qos == 0 {
            block_on(self.endpoint.timeout, self.wire.round_trip())?;
        }
        Ok(())
    }
}

fn topic(subject: &str) -> String {
    subject.replace('.', "/").replace('>', "#")
}
