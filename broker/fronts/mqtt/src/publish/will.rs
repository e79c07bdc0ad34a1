//! What a client wants to be said when it is gone.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::Node;
use mainstem_core::account::Account;
use mainstem_core::auth::{Access, Principal};
use mainstem_front::address;
use mainstem_message::mqtt::{self, Envelope};
use mainstem_record::{Origin, Reader, Truncated, Writer};
use mainstem_routing::{Message, Routes};
use mainstem_streams::Error;
use wire_mqtt::QoS;

use crate::publish::{API_PREFIX, is_reserved};
use crate::session::record::{number, text};

/// Retries while a destination of a will is unavailable.
const RETRIES: usize = 60;
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Will {
    pub(crate) topic: Box<str>,
    pub(crate) payload: Box<[u8]>,
    /// As they go out, with what the core and streams need to know.
    pub(crate) headers: Box<[u8]>,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) delay_s: u32,
}

/// A will that its owner may publish now.
pub(crate) struct Authorized(Will);

impl Authorized {
    pub(crate) fn will(&self) -> &Will {
        &self.0
    }

    fn message<'a>(&'a self, subject: &'a [u8], id: &'a [u8]) -> Message<'a> {
        Message {
            origin: Origin::MQTT,
            subject,
            headers: &self.0.headers,
            payload: &self.0.payload,
            id,
            at_least_once: self.0.qos != QoS::AtMostOnce,
            ..Message::default()
        }
    }

    /// Publishes it where there are no streams.
    pub(crate) fn send_live(&self, node: &Node, account: &Arc<Account>) {
        mainstem_routing::inject(node, account, &self.message(&self.0.subject(), b""));
    }

    /// Publishes it once per `id`. Returns false if a destination stays unavailable.
    pub(crate) async fn publish(&self, routes: &Arc<Routes>, id: &[u8]) -> bool {
        let subject = self.0.subject();
        let message = self.message(&subject, id);
        let is_final = |outcome| {
            !matches!(
                outcome,
                Err(Error::NotAvailable | Error::OutcomeUnknown | Error::Moving | Error::TooManyRequests)
            )
        };
        let mut publication = routes.send(&message);
        let mut is_done = !message.at_least_once || is_final(publication.stored().await);
        publication.publish_live();
        for _ in 0..RETRIES {
            if is_done {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
            is_done = is_final(routes.send(&message).stored().await);
        }
        is_done
    }
}

impl From<&wire_mqtt::Will<'_>> for Will {
    fn from(will: &wire_mqtt::Will<'_>) -> Self {
        let envelope = Envelope {
            qos: will.qos,
            retain: will.retain,
            publisher: None,
        };
        Self {
            topic: will.topic.into(),
            payload: will.payload.into(),
            headers: mqtt::encode(envelope, will.properties.iter()).into(),
            qos: will.qos,
            retain: will.retain,
            delay_s: will.delay_s,
        }
    }
}

impl Will {
    pub(crate) fn subject(&self) -> Vec<u8> {
        let mut subject = Vec::new();
        address::to_subject(self.topic.as_bytes(), &mut subject);
        subject
    }

    pub(crate) fn is_permitted(&self, principal: &Principal) -> bool {
        let subject = self.subject();
        !is_reserved(&subject)
            && !subject.starts_with(API_PREFIX)
            && principal.may_publish(&subject)
            && principal.check_payload(self.payload.len()).is_ok()
    }

    /// Checks a will that is due against its owner's current rights, and logs a refusal.
    pub(crate) fn authorize(
        self,
        access: &Access,
        account: &Arc<Account>,
        user: &str,
        client_id: Option<&str>,
    ) -> Option<Authorized> {
        let owner = access.owner(user, account, client_id);
        if owner.is_some_and(|owner| self.is_permitted(&owner)) {
            return Some(Authorized(self));
        }
        tracing::info!(
            "MQTT will to {:?} discarded: user {user:?} may no longer publish it",
            self.topic
        );
        None
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_bytes(self.topic.as_bytes());
        out.put_bytes(&self.payload);
        out.put_bytes(&self.headers);
        out.put_u8(self.qos as u8 | u8::from(self.retain) << 2);
        out.put_varint(u64::from(self.delay_s));
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Truncated> {
        let (topic, payload, headers) = (text(reader)?, reader.bytes()?.into(), reader.bytes()?.into());
        let bits = reader.u8()?;
        Ok(Self {
            topic,
            payload,
            headers,
            qos: QoS::from_bits(bits & 3).ok_or(Truncated)?,
            retain: bits & 4 != 0,
            delay_s: number(reader)?,
        })
    }
}
