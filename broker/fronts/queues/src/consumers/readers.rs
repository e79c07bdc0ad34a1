//! The readers of one connection, and their acknowledgements.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use mainstem_streams::{AckKind, Streams};

use crate::reader::Reader;
use crate::unconfirmed::UnconfirmedAcks;

/// A map of readers by numbers that are never reused.
pub struct Readers<R> {
    pub(super) all: BTreeMap<u32, R>,
    pub(super) last_assigned: u32,
    /// Bytes buffered for the client at the last pump, plus those delivered since.
    pub(super) buffered_bytes: usize,
    pub(super) unconfirmed: UnconfirmedAcks,
}

impl<R> Default for Readers<R> {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            last_assigned: 0,
            buffered_bytes: 0,
            unconfirmed: UnconfirmedAcks::default(),
        }
    }
}

impl<R> Deref for Readers<R> {
    type Target = BTreeMap<u32, R>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl<R> DerefMut for Readers<R> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.all
    }
}

impl<R: AsMut<Reader>> Readers<R> {
    pub fn last_number(&self) -> u32 {
        self.last_assigned
    }

    /// Settles a message, and if `is_cumulative` all earlier ones of its reader. Returns how many
    /// [confirmations](super::Event::Confirmed) will come for `frame`; `None` if the client holds no such message.
    pub fn settle(
        &mut self,
        streams: &Streams,
        (reader, message): (u32, u64),
        is_cumulative: bool,
        kind: &AckKind,
        frame: Option<u64>,
    ) -> Option<usize> {
        let reader = self.all.get_mut(&reader)?.as_mut();
        let last_assigned = reader.remove(message)?;
        let earlier = if is_cumulative {
            reader.remove_up_to(message)
        } else {
            Vec::new()
        };
        let count = earlier.len() + 1;
        // In a stream queue, an acknowledgement only grants credit, so there is nothing to confirm.
        let frame = frame.filter(|_| !reader.is_stream_queue());
        for delivery_id in earlier.into_iter().chain([last_assigned]) {
            match frame {
                Some(frame) => self
                    .unconfirmed
                    .send(streams, reader, (delivery_id, kind.clone()), frame),
                None => reader.send_ack(streams, delivery_id, kind.clone(), None),
            }
        }
        Some(frame.map_or(0, |_| count))
    }
}
