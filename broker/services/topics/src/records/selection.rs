//! The partitions that a periodic job concerns. All streams are searched only after a stream's definition has changed.

use mainstem_streams::command::StreamId;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{StreamRef, Streams};

/// Searches after each change. A stream is registered after it is defined, so the first one can miss it.
const SEARCHES_PER_CHANGE: u8 = 2;

pub(crate) struct Selection {
    is_wanted: fn(&StreamConfig) -> bool,
    version: Option<u64>,
    searches_left: u8,
    partitions: Vec<StreamId>,
}

impl Selection {
    pub(crate) fn new(is_wanted: fn(&StreamConfig) -> bool) -> Self {
        Self {
            is_wanted,
            version: None,
            searches_left: 0,
            partitions: Vec::new(),
        }
    }

    pub(crate) fn current(&mut self, streams: &Streams) -> Vec<StreamRef> {
        let version = streams.definitions_version();
        if self.version.replace(version) != Some(version) {
            self.searches_left = SEARCHES_PER_CHANGE;
        }
        if self.searches_left > 0 {
            self.searches_left -= 1;
            self.partitions = streams.select(self.is_wanted).iter().map(StreamRef::id).collect();
        }
        self.partitions
            .iter()
            .filter_map(|id| streams.by_id(*id))
            .collect()
    }
}
