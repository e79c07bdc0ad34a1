//! Packs entries of one group into a frame.

use bytes::Bytes;

use crate::frame::{self, ENTRY_OVERHEAD, FRAME_OVERHEAD, KEY_BYTES, Parts};
use crate::log::GroupId;
use crate::segment_index::Run;

/// Maximum consecutive absent entries within a frame. A longer gap starts a new frame.
const MAX_GAP: u64 = 16;

/// A frame that is ready to be written.
pub struct NewFrame {
    pub group: GroupId,
    pub run: Run,
    pub parts: Parts,
}

impl NewFrame {
    pub fn key(&self) -> [u8; KEY_BYTES] {
        frame::key(self.run.segment, self.group, self.run.first)
    }
}

/// A frame under construction.
pub struct FrameBuilder {
    group: GroupId,
    first: u64,
    entries: Vec<Option<Bytes>>,
    bytes: usize,
}

impl FrameBuilder {
    pub fn new(group: GroupId) -> FrameBuilder {
        FrameBuilder {
            group,
            first: 0,
            entries: Vec::new(),
            bytes: 0,
        }
    }

    /// The number of absent entries between the frame's end and `index`, or `None` if `index` is before the end.
    fn gap(&self, index: u64) -> Option<u64> {
        if self.entries.is_empty() {
            return Some(0);
        }
        index.checked_sub(self.first + self.entries.len() as u64)
    }

    /// Whether the entry fits without exceeding `frame_bytes` or `MAX_GAP`. An empty frame accepts any entry.
    pub fn fits(&self, index: u64, bytes: usize, frame_bytes: usize) -> bool {
        let fits = |gap: u64| {
            gap <= MAX_GAP && self.bytes + bytes + ENTRY_OVERHEAD * (gap as usize + 1) <= frame_bytes
        };
        self.entries.is_empty() || self.gap(index).is_some_and(fits)
    }

    /// Adds an entry, which must [fit](Self::fits).
    pub fn push(&mut self, index: u64, data: Bytes) {
        debug_assert!(
            self.gap(index).is_some_and(|gap| gap <= MAX_GAP),
            "the entries of a frame must ascend without long gaps"
        );
        if self.entries.is_empty() {
            self.first = index;
        }
        let missing = self.gap(index).unwrap_or(0) as usize;
        self.entries.extend(std::iter::repeat_n(None, missing));
        self.bytes += data.len() + ENTRY_OVERHEAD * (missing + 1);
        self.entries.push(Some(data));
    }

    /// Returns the frame for `segment` unless it is empty, and resets the builder.
    pub fn finish(&mut self, segment: u64) -> Option<NewFrame> {
        let last = self.first + (self.entries.len() as u64).checked_sub(1)?;
        let parts = Parts::new(self.group, self.first, std::mem::take(&mut self.entries));
        self.bytes = 0;
        let run = Run {
            first: self.first,
            last,
            segment,
            bytes: (parts.size() + FRAME_OVERHEAD) as u64,
        };
        Some(NewFrame {
            group: self.group,
            run,
            parts,
        })
    }
}
