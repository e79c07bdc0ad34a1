//! Leader epochs (KIP-320), by which clients detect stale metadata and truncation. -1 stands for an unknown epoch.

use mainstem_streams::{StreamRef, Streams};
use wire_kafka::ErrorCode;

use super::convert::offset_of;
use crate::error::kafka_code;
use crate::scope::Scope;
use crate::topic::Topic;

/// A partition's epochs.
#[derive(Default)]
pub struct Epochs {
    current: Option<i32>,
    /// Each epoch that has records, with its first offset.
    starts: Vec<(i32, i64)>,
    end_offset: i64,
}

pub(crate) fn current_epoch(streams: &Streams, stream: &StreamRef) -> Option<i32> {
    streams.cluster().leader_and_epoch(stream).1?.try_into().ok()
}

impl Epochs {
    pub(super) fn read(streams: &Streams, stream: &StreamRef, last_seq: u64) -> Result<Self, ErrorCode> {
        let starts = streams
            .reads()
            .leader_epochs(stream)
            .map_err(|error| kafka_code(&error))?
            .into_iter();
        Ok(Self {
            current: current_epoch(streams, stream),
            starts: starts
                .map(|(epoch, seq)| (epoch as i32, offset_of(seq)))
                .collect(),
            end_offset: offset_of(last_seq) + 1,
        })
    }

    /// The epoch in which an offset was or will be written.
    pub fn at_offset(&self, offset: i64) -> i32 {
        let epoch = if offset < self.end_offset {
            self.starts
                .iter()
                .rfind(|(_, start)| *start <= offset)
                .map(|(epoch, _)| *epoch)
        } else {
            self.current
        };
        // Disaster recovery resets the current epoch, and clients would wait for it to catch up.
        epoch.filter(|_| epoch <= self.current).unwrap_or(-1)
    }

    /// Whether the offset may have been written before format 5, without validation. `None` without epochs, as in memory streams.
    pub(super) fn predates_validation(&self, offset: i64) -> Option<bool> {
        match self.starts.first() {
            Some((_, start)) => Some(offset < *start),
            None => self.current.map(|_| true),
        }
    }

    /// The latest known epoch up to `epoch`, and the offset after its last record.
    pub fn end_of(&self, epoch: i32) -> (i32, i64) {
        match self.current {
            Some(current) if !(0..=current).contains(&epoch) => (-1, -1),
            Some(current) if epoch < current => {
                let (earlier, later) = self
                    .starts
                    .split_at(self.starts.partition_point(|(at_offset, _)| *at_offset <= epoch));
                let next = later.first().filter(|(at_offset, _)| *at_offset <= current);
                (
                    earlier.last().map_or(epoch, |(at_offset, _)| *at_offset),
                    next.map_or(self.end_offset, |(_, start)| *start),
                )
            }
            _ => (epoch, self.end_offset),
        }
    }
}

impl Scope<'_> {
    /// Rejects a client whose metadata is older or newer than this node's.
    pub fn check_epoch(&self, topic: Option<&Topic>, partition: i32, epoch: i32) -> Result<(), ErrorCode> {
        if epoch < 0 {
            return Ok(());
        }
        match current_epoch(
            &self.store.streams,
            &self.partition(topic, partition, Topic::may_read)?,
        ) {
            Some(current) if epoch < current => Err(ErrorCode::FENCED_LEADER_EPOCH),
            Some(current) if epoch > current => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
            _ => Ok(()),
        }
    }

    /// The epochs of a partition that this node leads, as recent as a preceding [`find_offset`](Self::find_offset).
    pub fn epochs(&self, topic: Option<&Topic>, partition: i32) -> Result<Epochs, ErrorCode> {
        let (stream, ends) = self.led_partition(topic, partition)?;
        Epochs::read(&self.store.streams, &stream, ends.last_seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_ends_where_the_next_begins() {
        let mut epochs = Epochs {
            current: Some(6),
            starts: vec![(2, 5), (4, 10)],
            end_offset: 20,
        };
        assert_eq!(
            [-1, 4, 5, 9, 10, 20].map(|offset| epochs.at_offset(offset)),
            [-1, -1, 2, 2, 4, 6]
        );
        assert_eq!(
            [1, 2, 3, 5, 6, 7].map(|epoch| epochs.end_of(epoch)),
            [(1, 5), (2, 10), (2, 10), (4, 20), (6, 20), (-1, -1)]
        );
        assert_eq!(
            [4, 5].map(|offset| epochs.predates_validation(offset)),
            [Some(true), Some(false)]
        );
        assert_eq!(Epochs::default().predates_validation(0), None);
        // Disaster recovery has reset the current epoch.
        epochs.current = Some(3);
        assert_eq!((epochs.at_offset(10), epochs.end_of(2)), (-1, (2, 20)));
    }
}
