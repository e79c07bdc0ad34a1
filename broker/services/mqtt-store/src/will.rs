//! Will messages: authorization, encoding and conversion to a routed message.

use std::sync::Arc;

use mainstem_auth::Access;
use mainstem_core::account::Account;
use mainstem_core::address;
use mainstem_core::auth::Principal;
use mainstem_core::imports::{Mapped, seed_of};
use mainstem_core::{Forbidden, Node};
use mainstem_message::mqtt::{self, Envelope};
use mainstem_record::{Origin, Reader, Truncated, Writer};
use mainstem_routing::Message;

use wire_mqtt::QoS;

use crate::publish::{API_PREFIX, is_reserved};
use crate::record::{read_number, read_text};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Will {
    pub topic: Box<str>,
    pub payload: Box<[u8]>,
    /// The encoded header block, including the MQTT envelope.
    pub headers: Box<[u8]>,
    pub qos: QoS,
    pub retain: bool,
    pub delay_s: u32,
}

/// A will that its owner may publish now.
pub struct AuthorizedWill {
    will: Will,
    pub(crate) subject: Vec<u8>,
}

impl AuthorizedWill {
    pub fn will(&self) -> &Will {
        &self.will
    }

    pub(crate) fn message<'a>(&'a self, id: &'a [u8]) -> Message<'a> {
        Message {
            origin: Origin::MQTT,
            subject: &self.subject,
            headers: &self.will.headers,
            payload: &self.will.payload,
            id,
            at_least_once: self.will.qos != QoS::AtMostOnce,
            may_quarantine: true,
            ..Message::default()
        }
    }

    /// Publishes the will to live subscribers only, for accounts without streams.
    pub fn send_live(&self, node: &Node, account: &Arc<Account>) {
        mainstem_routing::inject(node, account, &self.message(b""));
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
    /// The subject after the account's mappings, which is the same on every node and for every attempt. `Ok(None)` if they drop
    /// the will.
    pub(crate) fn subject(&self, account: &Account) -> Result<Option<Vec<u8>>, Forbidden> {
        let mut subject = Vec::new();
        address::to_subject(self.topic.as_bytes(), &mut subject);
        match account.map(&subject, Some(seed_of(&subject) ^ seed_of(&self.payload))) {
            Mapped::Same => Ok(Some(subject)),
            Mapped::To(mapped) => Ok(Some(mapped)),
            Mapped::Dropped => Ok(None),
            Mapped::Refused => Err(Forbidden),
        }
    }

    /// Records the publisher ID in the will's headers, so that its own session's No Local subscriptions skip it.
    pub fn set_publisher(&mut self, mark: u32) {
        let [old, new] = [None, Some(mark)].map(|publisher| {
            mqtt::encode(
                Envelope {
                    qos: self.qos,
                    retain: self.retain,
                    publisher,
                },
                std::iter::empty(),
            )
        });
        if let Some(rest) = self.headers.strip_prefix(old.trim_ascii_end()) {
            self.headers = [new.trim_ascii_end(), rest].concat().into();
        }
    }

    pub fn is_permitted(&self, principal: &Principal) -> bool {
        self.permitted_subject(principal).is_ok()
    }

    fn permitted_subject(&self, principal: &Principal) -> Result<Option<Vec<u8>>, Forbidden> {
        let subject = self.subject(principal.account())?;
        let may_publish = |subject: &[u8]| {
            !is_reserved(subject) && !subject.starts_with(API_PREFIX) && principal.may_publish(subject)
        };
        let is_permitted =
            subject.as_deref().is_none_or(may_publish) && principal.check_payload(self.payload.len()).is_ok();
        is_permitted.then_some(subject).ok_or(Forbidden)
    }

    /// Checks a will that is due against its owner's current rights, and logs a refusal.
    pub fn authorize(
        self,
        access: &Access,
        account: &Arc<Account>,
        user: &str,
        client_id: Option<&str>,
    ) -> Option<AuthorizedWill> {
        let owner = access.owner_principal(user, account, client_id);
        if let Some(Ok(subject)) = owner.map(|owner| self.permitted_subject(&owner)) {
            return subject.map(|subject| AuthorizedWill { will: self, subject });
        }
        tracing::info!(
            "MQTT will to {:?} discarded: user {:?} may no longer publish it",
            self.topic,
            mainstem_auth::owner_name(user)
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
        let topic = read_text(reader)?;
        let payload = reader.bytes()?.into();
        let headers = reader.bytes()?.into();
        let bits = reader.u8()?;
        Ok(Self {
            topic,
            payload,
            headers,
            qos: QoS::from_bits(bits & 3).ok_or(Truncated)?,
            retain: bits & 4 != 0,
            delay_s: read_number(reader)?,
        })
    }
}
