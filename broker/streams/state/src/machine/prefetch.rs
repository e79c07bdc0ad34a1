//! CPU cache prefetching of the streams that an entry publishes to, for groups with many streams.

use std::hint::black_box;

use mainstem_record::{EntryReader, Record};

use super::stream::StreamState;
use super::view::View;
use crate::command::{StreamId, record_at};

/// Number of streams above which their state no longer fits in the CPU cache.
const MIN_STREAMS_TO_PREFETCH: usize = 256;

impl View {
    /// Touches the state that storing the entry's messages will need, so that the CPU overlaps the cache misses of many streams
    /// instead of stalling on each in turn.
    pub(super) fn prefetch(&self, entry: &EntryReader<'_>) {
        if self.streams.len() < MIN_STREAMS_TO_PREFETCH {
            return;
        }
        let published = (0..entry.count()).filter_map(|ordinal| publish_target(entry, ordinal));
        let streams: Vec<_> = published
            .filter_map(|(id, subject)| Some((self.streams.get(&id)?, subject)))
            .collect();
        for (stream, _) in &streams {
            black_box(stream.touch());
        }
        for (stream, subject) in &streams {
            black_box(stream.subjects.touch(subject));
        }
    }
}

fn publish_target<'a>(entry: &EntryReader<'a>, ordinal: usize) -> Option<(StreamId, &'a [u8])> {
    match record_at(entry, ordinal).ok()?? {
        (stream, Record::Native(native)) => Some((stream, native.subject)),
        _ => None,
    }
}

impl StreamState {
    /// Reads a value from each part of the state that a publish uses. The result is meaningless.
    fn touch(&self) -> u64 {
        let config = &self.config;
        let limits = config.max_msgs ^ config.max_bytes ^ config.max_msgs_per_subject;
        let newest = self.runs.tail.last().map_or(0, |run| run.index);
        let numbers =
            self.msgs ^ self.bytes ^ self.first_seq ^ self.last_seq ^ self.last_ns ^ self.num_subjects;
        let ids = self.last_msg_id.len() as u64 ^ self.change.interior_deletions;
        limits as u64 ^ u64::from(config.sealed) ^ newest ^ numbers ^ ids ^ u64::from(self.state_changed)
    }
}
