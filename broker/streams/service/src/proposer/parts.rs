//! Splits publishes into parts and joins them again, without copying a shared message for each of its streams.
//!
//! [Shares](crate::command::share) directly follow their publish. So only the leading shares of a part can be separated from
//! theirs, and they all have the same one. The part holds a reference to it, and must be [joined](join) before it is proposed.

use std::sync::Arc;

use super::chunk::Chunk;
use super::tickets::Publishers;
use crate::command::Share;

/// Cuts consecutive parts from a sequence of commands.
pub(super) struct Splitter<F> {
    /// Looks up a command by its index.
    command: F,
    /// The index of the next part's first command.
    next: usize,
    /// The publish that shares were last separated from.
    publish: Option<Arc<[u8]>>,
    /// The index of `publish`, or `None` if it precedes the sequence.
    publish_index: Option<usize>,
}

impl<'a, F: Fn(usize) -> Option<&'a [u8]>> Splitter<F> {
    /// Starts at index `first`. `publish` is the [`Chunk::shared_publish`] of a sequence that is itself a part.
    pub(super) fn new(first: usize, publish: Option<Arc<[u8]>>, command: F) -> Self {
        Self {
            command,
            next: first,
            publish,
            publish_index: None,
        }
    }

    /// Returns the next part, with one command for each of `publishers`.
    pub(super) fn take(&mut self, publishers: Publishers) -> Chunk {
        let first = self.next;
        self.next += publishers.len();
        let mut commands = Vec::new();
        let mut ends = Vec::new();
        for index in first..self.next {
            commands.extend_from_slice((self.command)(index).unwrap_or_default());
            ends.push(commands.len() as u32);
        }
        let mut part = Chunk::from_publishers(commands, ends, publishers);
        if let Some((_, share)) = (self.command)(first).and_then(Share::from_command) {
            let index = first.checked_sub(share.distance);
            if index != self.publish_index {
                self.publish_index = index;
                self.publish = index.and_then(&self.command).map(Arc::from);
            }
            part.shared_publish.clone_from(&self.publish);
        }
        part
    }
}

/// Concatenates the commands of consecutive parts, and returns them with their end offsets. A share at the very start becomes a
/// full publish.
pub(super) fn join<'a>(parts: impl Iterator<Item = &'a Chunk>) -> (Vec<u8>, Vec<u32>) {
    let mut commands = Vec::new();
    let mut ends = Vec::new();
    let mut publish_index = 0;
    for part in parts {
        for command in (0..part.len()).filter_map(|index| part.command(index)) {
            match Share::from_command(command) {
                None => {
                    publish_index = ends.len();
                    commands.extend_from_slice(command);
                }
                Some((stream, share)) if ends.is_empty() => {
                    // Without its publish, the command stays empty, and the state machine refuses it.
                    if let Ok(publish) = share.resolve(share.distance, |_| part.shared_publish.as_deref()) {
                        publish.encode(stream, &mut commands);
                    }
                }
                Some((stream, share)) => {
                    let distance = ends.len() - publish_index;
                    Share { distance, ..share }.encode(stream, &mut commands);
                }
            }
            ends.push(commands.len() as u32);
        }
    }
    (commands, ends)
}

#[cfg(test)]
mod tests {
    use mainstem_record::{Native, Record};
    use proptest::prelude::*;

    use super::super::tickets::Tickets;
    use super::*;
    use crate::command::share::unshared;
    use crate::command::{Conditions, Publish, StreamId};
    use crate::events::FrontId;

    const PAYLOAD_BYTES: usize = 10_000;

    /// Builds a chunk with one message for each of `widths`, published to that many streams.
    fn fan_outs(widths: &[usize]) -> Chunk {
        let mut commands = Vec::new();
        let mut ends = Vec::new();
        let mut tickets = Tickets::new(FrontId::NATS, "account".into());
        for (message, width) in widths.iter().enumerate() {
            for distance in 0..*width {
                let stream = StreamId(distance as u64);
                let subject = &[distance as u8];
                if distance == 0 {
                    let payload = &[message as u8; PAYLOAD_BYTES];
                    let record = Record::Native(Native {
                        subject,
                        payload,
                        ..Native::default()
                    });
                    Publish {
                        conditions: Conditions::default(),
                        record,
                    }
                    .encode(stream, &mut commands);
                } else {
                    Share {
                        distance,
                        subject,
                        conditions: &[],
                    }
                    .encode(stream, &mut commands);
                }
                ends.push(commands.len() as u32);
                tickets.push(stream, "S", b"");
            }
        }
        Chunk::from_publishers(commands, ends, Publishers::new(tickets))
    }

    fn publishes(chunk: &Chunk) -> Vec<Vec<u8>> {
        (0..chunk.len())
            .map(|index| unshared(index, |at| chunk.command(at)).unwrap().into_owned())
            .collect()
    }

    proptest! {
        #[test]
        fn parts_keep_their_publishes(widths in prop::collection::vec(1..16_usize, 1..5), masks: [u16; 3], cuts: u64) {
            let mut parts = vec![fan_outs(&widths)];
            let expected = publishes(&parts[0]);
            for (round, mask) in masks.into_iter().enumerate() {
                let split = parts.into_iter().flat_map(|part| part.split_by_stream(|id| mask & (1 << id.0) != 0));
                parts = split.map(|(_, part)| part).collect();
                if round == 0 {
                    prop_assert!(parts.iter().map(Chunk::bytes).sum::<usize>() < 3 * PAYLOAD_BYTES * widths.len());
                }
            }
            let mut parts = parts.into_iter().enumerate().peekable();
            let mut found = Vec::new();
            while let Some((_, first)) = parts.next() {
                let mut rest = Vec::new();
                while let Some((_, part)) = parts.next_if(|(at, part)| cuts & (1 << at) == 0 && part.continues(rest.last().unwrap_or(&first))) {
                    rest.push(part);
                }
                let joined = first.join(&rest);
                found.extend(publishes(&joined));
                prop_assert_eq!(joined.len(), joined.into_waiters().len());
            }
            prop_assert!(found == expected);
        }
    }
}
