//! Loop detection. A bridge stamps what it forwards with a user property: `BRIDGE/DIRECTION/TOPIC/PAYLOAD`, the last two as checksums.
//! Applications copy user properties into replies, so a stamp counts only on the message that it was made for.

use crc_fast::crc32_iscsi;

use crate::topics::FlowDirection;
use crate::wire::Publish;

const VIA_PROPERTY: &str = "Bridge-Via";

/// Whether a message has passed through this bridge before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PriorPassage {
    Never,
    /// The message passed before under the same local topic, so both brokers already have it.
    Unchanged,
    /// The message passed before in the same direction under another topic: a ring of bridges keeps renaming it.
    Renamed,
}

/// A bridge's identity, the same on all nodes of its cluster.
pub(crate) struct Via(pub(crate) String);

impl Via {
    /// Adds this bridge's loop-detection property to a message, and removes those that were copied from a different message.
    /// Returns whether the message has passed through this bridge before.
    pub(crate) fn stamp(
        &self,
        direction: FlowDirection,
        local_topic: &str,
        message: &mut Publish,
    ) -> PriorPassage {
        let own = self.stamp_value(direction, local_topic, &message.payload);
        let properties = &mut message.properties.get_or_insert_default().user_properties;
        let mut passed = PriorPassage::Never;
        properties.retain(|(name, stamp_value)| {
            let stamps = (name == VIA_PROPERTY)
                .then(|| stamp_fields(stamp_value).zip(stamp_fields(&own)))
                .flatten();
            let Some((old, new)) = stamps else { return true };
            let [same_payload, same_topic, same_direction, same_bridge] =
                std::array::from_fn(|at| old[at] == new[at]);
            if same_payload && same_bridge && same_topic {
                passed = PriorPassage::Unchanged;
                return false;
            }
            if same_payload && same_bridge && same_direction && passed == PriorPassage::Never {
                passed = PriorPassage::Renamed;
            }
            same_payload
        });
        properties.push((VIA_PROPERTY.to_owned(), own));
        passed
    }

    /// Whether a local message came from this bridge's peer. Earlier releases stamped only the bridge's identity.
    pub(crate) fn is_from_peer(&self, topic: &str, message: &Publish) -> bool {
        let properties = message.properties.iter().flat_map(|all| &all.user_properties);
        let last = properties.rev().find(|(name, _)| name == VIA_PROPERTY);
        last.is_some_and(|(_, stamp_value)| {
            *stamp_value == self.0
                || *stamp_value == self.stamp_value(FlowDirection::In, topic, &message.payload)
        })
    }

    fn stamp_value(&self, direction: FlowDirection, topic: &str, payload: &[u8]) -> String {
        let direction = if direction == FlowDirection::In {
            "in"
        } else {
            "out"
        };
        format!(
            "{}/{direction}/{:x}/{:x}",
            self.0,
            crc32_iscsi(topic.as_bytes()),
            crc32_iscsi(payload)
        )
    }
}

/// Splits a stamp into its fields, in reverse order.
fn stamp_fields(stamp: &str) -> Option<[&str; 4]> {
    let mut parts = stamp.rsplitn(4, '/');
    Some([parts.next()?, parts.next()?, parts.next()?, parts.next()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_stamped_message_is_a_loop() {
        let via = Via("a/b.1".into());
        let mut request = Publish {
            payload: "x".into(),
            ..Publish::default()
        };
        assert_eq!(
            via.stamp(FlowDirection::In, "request", &mut request),
            PriorPassage::Never
        );
        assert!(via.is_from_peer("request", &request) && !via.is_from_peer("reply", &request));
        for (direction, topic, payload, expected) in [
            (FlowDirection::Out, "request", "x", PriorPassage::Unchanged),
            (FlowDirection::In, "request", "x", PriorPassage::Unchanged),
            (FlowDirection::In, "ring/request", "x", PriorPassage::Renamed),
            (FlowDirection::Out, "reply", "x", PriorPassage::Never),
            (FlowDirection::Out, "request", "y", PriorPassage::Never),
        ] {
            let mut next = Publish {
                payload: payload.into(),
                ..request.clone()
            };
            assert_eq!(
                Via("other".into()).stamp(direction, topic, &mut next),
                PriorPassage::Never
            );
            assert_eq!(
                via.stamp(direction, topic, &mut next),
                expected,
                "{direction:?} {topic} {payload}"
            );
        }
    }
}
