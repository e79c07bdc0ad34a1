//! Publisher confirms of one channel. Each publish has a sequence number, and is acked or nacked exactly once.

use std::collections::BTreeSet;

use wire_amqp::{BasicAck, BasicNack, encode};

#[derive(Default)]
pub(crate) struct Confirms {
    last_sequence: u64,
    /// Publishes without an outcome.
    pending: BTreeSet<u64>,
    /// Sequence numbers of stored publishes whose ack has not been sent yet. `failed` holds those that await a nack.
    stored: Vec<u64>,
    failed: Vec<u64>,
}

impl Confirms {
    /// Registers a publish and returns its sequence number.
    pub(crate) fn register_publish(&mut self) -> u64 {
        self.last_sequence += 1;
        self.pending.insert(self.last_sequence);
        self.last_sequence
    }

    pub(crate) fn pending_count(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn record_outcome(&mut self, number: u64, is_failed: bool) {
        if self.pending.remove(&number) {
            if is_failed {
                self.failed.push(number)
            } else {
                self.stored.push(number)
            }
        }
    }

    /// Writes the unsent acks and nacks in as few frames as possible.
    pub(crate) fn write(&mut self, out: &mut Vec<u8>, channel: u16) {
        for delivery_tag in self.failed.drain(..) {
            let nack = BasicNack {
                delivery_tag,
                multiple: false,
                requeue: false,
            };
            encode::method(out, channel, nack);
        }
        self.stored.sort_unstable();
        // One `multiple` ack covers everything before the first pending publish, since the failures have already been nacked.
        let first_pending = self.pending.first().copied().unwrap_or(u64::MAX);
        let below = self.stored.partition_point(|&number| number < first_pending);
        let (batched, single) = self.stored.split_at(below);
        let batched = batched.last().map(|&last_sequence| (last_sequence, below > 1));
        let single = single.iter().map(|&number| (number, false));
        for (delivery_tag, multiple) in batched.into_iter().chain(single) {
            encode::method(
                out,
                channel,
                BasicAck {
                    delivery_tag,
                    multiple,
                },
            );
        }
        self.stored.clear();
    }
}

#[cfg(test)]
mod tests {
    use wire_amqp::{Expected, Method, Parsed, Part, parse};

    use super::*;

    fn written_confirms(confirms: &mut Confirms) -> Vec<(u64, bool, bool)> {
        let mut out = Vec::new();
        let mut frames = Vec::new();
        confirms.write(&mut out, 1);
        let mut rest = &out[..];
        while let Ok(Parsed::Frame(frame, len)) = parse(rest, 4096) {
            match Expected::default().read(&frame) {
                Ok(Part::Method(Method::BasicAck(ack))) => {
                    frames.push((ack.delivery_tag, ack.multiple, true))
                }
                Ok(Part::Method(Method::BasicNack(nack))) => {
                    frames.push((nack.delivery_tag, nack.multiple, false));
                }
                other => panic!("{other:?}"),
            }
            rest = &rest[len..];
        }
        frames
    }

    #[test]
    fn each_publish_is_confirmed_once() {
        let mut confirms = Confirms::default();
        (1..=6).for_each(|number| assert_eq!(confirms.register_publish(), number));
        confirms.record_outcome(2, false);
        confirms.record_outcome(5, false);
        assert_eq!(
            written_confirms(&mut confirms),
            [(2, false, true), (5, false, true)]
        );
        confirms.record_outcome(3, true);
        confirms.record_outcome(1, false);
        confirms.record_outcome(4, false);
        confirms.record_outcome(4, false);
        assert_eq!(
            written_confirms(&mut confirms),
            [(3, false, false), (4, true, true)]
        );
        assert!(written_confirms(&mut confirms).is_empty());
        confirms.record_outcome(6, false);
        assert_eq!(written_confirms(&mut confirms), [(6, false, true)]);
    }
}
