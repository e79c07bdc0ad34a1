//! Reading ahead: streams that an entry publishes to, where there are so many that they are far away in memory.

use std::hint::black_box;

use mainstem_record::{EntryReader, Record};

use super::stream::StreamState;
use super::view::View;
use crate::command::{StreamId, record_in};

/// So many streams do not stay in the processor's cache.
const MANY: usize = 256;

impl View {
    /// Looks at what storing the entry's messages will need, and does nothing with it: so the processor fetches it for many
    /// streams at the same time. In between the work on each, it would wait for every one of them.
    pub(super) fn read_ahead(&self, entry: &EntryReader<'_>) {
        if self.streams.len() < MANY {
            return;
        }
        let published = (0..entry.count()).filter_map(|ordinal| published(entry, ordinal));
        let streams: Vec<_> = published
            .filter_map(|(id, subject)| Some((self.streams.get(&id)?, subject)))
            .collect();
        for (stream, _) in &streams {
            black_box(stream.glance());
        }
        for (stream, subject) in &streams {
            black_box(stream.subjects.glance(subject));
        }
    }
}

fn published<'a>(entry: &EntryReader<'a>, ordinal: usize) -> Option<(StreamId, &'a [u8])> {
    match record_in(entry, ordinal).ok()?? {
        (stream, Record::Native(native)) => Some((stream, native.subject)),
        _ => None,
    }
}

impl StreamState {
    /// Something of each part that a publish needs.
    fn glance(&self) -> u64 {
        let config = &self.config;
        let limits = config.max_msgs ^ config.max_bytes ^ config.max_msgs_per_subject;
        let newest = self.runs.tail.last().map_or(0, |run| run.index);
        let numbers =
            self.msgs ^ self.bytes ^ self.first_seq ^ self.last_seq ^ self.last_ns ^ self.num_subjects;
        let ids = self.last_msg_id.len() as u64 ^ self.change.removed_inside;
        limits as u64 ^ u64::from(config.sealed) ^ newest ^ numbers ^ ids ^ u64::from(self.state_changed)
    }
}
