//! Deadlock avoidance for streams that republish to each other in a cycle. If all of their outboxes were full, none could
//! drain.

use mainstem_record::headers;

/// The handling of a copy when the outbox is full. Format 6.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cycle {
    /// The copy comes from outside any cycle, and is refused like a publish.
    #[default]
    None,
    /// The copy reaches this stream of the cycle for the first time, and may use the outbox's reserved capacity.
    Passing,
    /// The copy has passed through this stream before, and is dropped.
    Returning,
}

impl Cycle {
    /// Classifies a republished copy by its headers (`block`), for a destination stream that is in a cycle with the sender.
    pub fn classify(destination: &str, block: &[u8]) -> Self {
        let origin = headers::value(block, "Nats-Stream-Source")
            .and_then(|value| value.split(|byte| *byte == b' ').next());
        if Self::republish_count(destination, block) > 0 || origin == Some(destination.as_bytes()) {
            Self::Returning
        } else {
            Self::Passing
        }
    }

    /// Counts how often `stream` has republished the message with this header block.
    pub fn republish_count(stream: &str, block: &[u8]) -> usize {
        headers::lines(block)
            .filter(|line| *line == (&b"Nats-Stream"[..], stream.as_bytes()))
            .count()
    }
}

#[cfg(test)]
mod tests {
    use mainstem_record::Reader;

    use super::*;
    use crate::command::{Conditions, ForwardingLink, Rollup, SourceSeq, StreamId};

    #[test]
    fn conditions_round_trip_with_each_cycle() {
        let link = ForwardingLink {
            source: StreamId(1),
            previous: SourceSeq::default(),
            seq: SourceSeq { seq: 2, stored_ns: 3 },
        };
        for cycle in [Cycle::None, Cycle::Passing, Cycle::Returning] {
            for (link, rollup) in [(None, Rollup::None), (Some(link), Rollup::All)] {
                let conditions = Conditions {
                    cycle,
                    link,
                    rollup,
                    ..Conditions::default()
                };
                let mut bytes = Vec::new();
                conditions.encode(&mut bytes);
                assert_eq!(Conditions::decode(&mut Reader::new(&bytes)), Ok(conditions));
            }
        }
    }
}
