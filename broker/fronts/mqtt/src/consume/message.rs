//! Stored messages as PUBLISH packets.

use std::sync::Arc;

use mainstem_core::auth::Principal;
use mainstem_mqtt_store::message::{Message, Undeliverable};
use mainstem_streams::TrustedClock;
use wire_mqtt::{Property, QoS, Version, encode};

use crate::consume::shared::SharedDelivery;
use crate::session::client::Alias;

/// The options with which a message is delivered to one client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeliveryOptions {
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) subscription_ids: Vec<u32>,
    /// Set for a shared subscription's message, which must be acknowledged to the group's consumer.
    pub(crate) share: Option<Box<SharedDelivery>>,
    /// The share name, which permissions treat as a queue group.
    pub(crate) group: Option<Arc<[u8]>>,
}

pub(crate) trait Encode {
    /// Appends the PUBLISH, if `principal` may receive it. Every delivery of a stored message goes through here.
    fn encode(
        &self,
        clock: &TrustedClock,
        principal: &Principal,
        out: &mut Vec<u8>,
        format: (Version, Alias),
        delivery: &DeliveryOptions,
        packet: (u16, bool),
    ) -> Result<(), Undeliverable>;
}

impl Encode for Message {
    fn encode(
        &self,
        clock: &TrustedClock,
        principal: &Principal,
        out: &mut Vec<u8>,
        (version, alias): (Version, Alias),
        delivery: &DeliveryOptions,
        (id, dup): (u16, bool),
    ) -> Result<(), Undeliverable> {
        self.check_deliverable(principal, delivery.group.as_deref())?;
        let head = encode::Head {
            dup,
            qos: delivery.qos,
            retain: delivery.retain,
            topic: alias.topic(&self.topic),
            id,
        };
        let mut properties = Vec::new();
        alias.encode(&mut properties);
        if version == Version::V5 {
            for &id in &delivery.subscription_ids {
                encode::subscription_id(&mut properties, id);
            }
            if let Some(at_ms) = self.expires_at_ms {
                let left_s = ((at_ms.saturating_sub(clock.wall_ms()) + 500) / 1_000).max(1);
                let left_s = u32::try_from(left_s).unwrap_or(u32::MAX);
                encode::property(&mut properties, &Property::ExpiryS(left_s));
            }
            properties.extend_from_slice(&self.properties);
        }
        encode::publish_head(out, version, &head, &properties, self.payload.len());
        out.extend_from_slice(&self.payload);
        Ok(())
    }
}
