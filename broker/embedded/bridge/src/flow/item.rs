//! A message in transit through the bridge.

use std::time::Instant;

use bytes::Bytes;
use front_mqtt::{BridgeStore, Property, StoreError};
use rumqttc::v5::mqttbytes::QoS;

use crate::wire::Publish;

pub(crate) struct FlowMessage {
    /// The message as the receiver will get it.
    pub(crate) message: Publish,
    pub(crate) source_topic: Bytes,
    /// The QoS at which the message arrived, which decides the acknowledgement that its sender expects. Messages that the bridge
    /// generates have QoS 0 here, and no packet ID yet.
    pub(super) source_qos: QoS,
    received: Instant,
    /// Sequence number within the flow.
    pub(super) number: u64,
    pub(super) refusals: u32,
}

impl FlowMessage {
    pub(crate) fn new(message: Publish, received: Instant) -> Self {
        Self {
            source_topic: message.topic.clone(),
            source_qos: message.qos,
            message,
            received,
            number: 0,
            refusals: 0,
        }
    }

    /// Creates a retained message that the bridge itself sends to bring one broker's retained value in line with the other's. It
    /// uses QoS 1, so that a refusal is noticed.
    pub(crate) fn repair(message: Publish, topic: String) -> Self {
        let mut item = Self::new(message, Instant::now());
        (item.message.topic, item.message.qos, item.message.retain) = (topic.into(), QoS::AtLeastOnce, true);
        item
    }

    /// Removes the trace context if the message fits only without it, because a broker may have added it.
    pub(super) fn drop_trace_context_to_fit(&mut self, max_bytes: usize) {
        if self.message.size() <= max_bytes {
            return;
        }
        let mut smaller = self.message.clone();
        if let Some(all) = &mut smaller.properties {
            all.user_properties
                .retain(|(name, _)| !matches!(name.as_str(), "traceparent" | "tracestate"));
        }
        if smaller.size() <= max_bytes {
            self.message = smaller;
        }
    }

    pub(super) fn retains(&self, topic: &Bytes) -> bool {
        self.message.retain && self.message.topic == *topic
    }

    /// The packet to send now; `None` if the message has expired while it waited.
    pub(super) fn to_packet(&self) -> Option<Publish> {
        let mut message = self.message.clone();
        if let Some(remaining) = message
            .properties
            .as_mut()
            .and_then(|all| all.message_expiry_interval.as_mut())
            && let waited @ 1.. = self.received.elapsed().as_secs()
        {
            *remaining = remaining
                .checked_sub(waited.try_into().ok()?)
                .filter(|remaining| *remaining > 0)?;
        }
        Some(message)
    }

    pub(crate) async fn store_undeliverable(
        &self,
        store: &BridgeStore,
        reason: &str,
    ) -> Result<(), StoreError> {
        let mut properties = Vec::new();
        if let Some(all) = &self.message.properties {
            properties.extend(all.content_type.as_deref().map(Property::ContentType));
            properties.extend(all.response_topic.as_deref().map(Property::ResponseTopic));
            properties.extend(all.correlation_data.as_deref().map(Property::CorrelationData));
            properties.extend(
                all.user_properties
                    .iter()
                    .map(|(name, value)| Property::User(name, value)),
            );
        }
        let topic = String::from_utf8_lossy(&self.source_topic);
        store
            .quarantine(reason, &topic, properties, &self.message.payload)
            .await
    }
}
