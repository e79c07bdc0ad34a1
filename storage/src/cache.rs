//! Cache of log frames read from disk, and of the locations of frames in blobs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::blob::Listed;
use crate::frame::Frame;
use crate::log::GroupId;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Frames,
    Extents,
}

/// Kind, group, segment, the group's truncation generation, and the first frame's first index.
type Key = (Kind, GroupId, u64, u64, u64);

/// A cache limited in bytes, with second-chance (CLOCK) eviction.
pub struct FrameCache {
    max_bytes: usize,
    frames: Mutex<Frames>,
}

#[derive(Default)]
struct Frames {
    by_key: BTreeMap<Key, Cached>,
    eviction_queue: VecDeque<Key>,
    bytes: usize,
}

struct Cached {
    contents: Contents,
    bytes: usize,
    used: bool,
}

enum Contents {
    /// Ascending frames that were read together. They share a buffer, so they are evicted together.
    Frames(Vec<Frame>),
    /// The locations of consecutive frames in a blob.
    Extents(Arc<[Listed]>),
}

impl FrameCache {
    pub fn new(max_bytes: usize) -> FrameCache {
        FrameCache {
            max_bytes,
            frames: Mutex::default(),
        }
    }

    pub fn max_bytes(&self) -> usize {
        self.max_bytes
    }

    pub fn bytes(&self) -> usize {
        self.lock().bytes
    }

    /// Returns the cached frame that covers `index` in this segment and truncation generation.
    pub fn get(&self, group: GroupId, segment: u64, generation: u64, index: u64) -> Option<Frame> {
        let mut cache = self.lock();
        let Contents::Frames(frames) =
            cache.at_or_before((Kind::Frames, group, segment, generation, index))?
        else {
            return None;
        };
        let at = frames.partition_point(|frame| frame.next() <= index);
        frames.get(at).filter(|frame| frame.covers(index)).cloned()
    }

    /// Returns cached locations of consecutive frames, of which one covers `index`.
    pub fn extents(
        &self,
        group: GroupId,
        segment: u64,
        generation: u64,
        index: u64,
    ) -> Option<Arc<[Listed]>> {
        match self
            .lock()
            .at_or_before((Kind::Extents, group, segment, generation, index))?
        {
            Contents::Extents(extents) if index < extents.last()?.next() => Some(Arc::clone(extents)),
            _ => None,
        }
    }

    pub fn put_extents(&self, segment: u64, generation: u64, extents: &Arc<[Listed]>) {
        let Some(first) = extents.first() else { return };
        let key = (Kind::Extents, first.group, segment, generation, first.first);
        let bytes = size_of_val(&**extents) + size_of::<(Key, Key, Cached)>();
        self.insert(key, Contents::Extents(Arc::clone(extents)), bytes);
    }

    pub fn put(&self, group: GroupId, segment: u64, generation: u64, frame: Frame) {
        let bytes = frame.size();
        self.put_together(group, segment, generation, vec![frame], bytes);
    }

    /// Caches ascending frames that keep `bytes` in memory.
    pub fn put_together(
        &self,
        group: GroupId,
        segment: u64,
        generation: u64,
        frames: Vec<Frame>,
        bytes: usize,
    ) {
        let Some(first) = frames.first() else { return };
        let key = (Kind::Frames, group, segment, generation, first.first());
        self.insert(key, Contents::Frames(frames), bytes);
    }

    fn insert(&self, key: Key, contents: Contents, bytes: usize) {
        if bytes > self.max_bytes {
            return;
        }
        let cached = Cached {
            contents,
            bytes,
            used: false,
        };
        let mut frames = self.lock();
        match frames.by_key.insert(key, cached) {
            Some(old) => frames.bytes -= old.bytes,
            None => frames.eviction_queue.push_back(key),
        }
        frames.bytes += bytes;
        while frames.bytes > self.max_bytes {
            frames.evict();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Frames> {
        self.frames.lock()
    }
}

impl Frames {
    /// Returns the contents that start last at or before the key's index, and marks them as used.
    fn at_or_before(&mut self, key @ (kind, group, segment, generation, _): Key) -> Option<&Contents> {
        let (_, cached) = self
            .by_key
            .range_mut((kind, group, segment, generation, 0)..=key)
            .next_back()?;
        cached.used = true;
        Some(&cached.contents)
    }

    fn evict(&mut self) {
        debug_assert_eq!(
            self.eviction_queue.len(),
            self.by_key.len(),
            "each cached frame must be queued for eviction once"
        );
        debug_assert_eq!(
            self.bytes == 0,
            self.by_key.is_empty(),
            "only cached frames may count towards the size"
        );
        let Some(key) = self.eviction_queue.pop_front() else {
            return;
        };
        match self.by_key.get_mut(&key) {
            Some(cached) if cached.used => {
                cached.used = false;
                self.eviction_queue.push_back(key);
            }
            Some(_) => {
                if let Some(old) = self.by_key.remove(&key) {
                    self.bytes -= old.bytes;
                }
            }
            None => (),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::frame;

    fn frame(first: u64) -> Frame {
        let mut value = Vec::new();
        frame::encode(GroupId(1), first, &[Some(Bytes::from(vec![0; 100]))], &mut value);
        Frame::decode(GroupId(1), first, value.into()).unwrap()
    }

    #[test]
    fn consecutive_frames_are_found_and_evicted_together() {
        let cache = FrameCache::new(1_000);
        cache.put_together(GroupId(1), 1, 0, (3..6).map(frame).collect(), 900);
        let first_of = |index| cache.get(GroupId(1), 1, 0, index).map(|frame| frame.first());
        assert_eq!([2, 3, 5, 6].map(first_of), [None, Some(3), Some(5), None]);
        for first in [10, 11] {
            cache.put(GroupId(1), 1, 0, frame(first));
        }
        assert_eq!([3, 5, 11].map(first_of), [None, None, Some(11)]);
    }

    #[test]
    fn evicts_unused_frames_to_stay_within_its_limit() {
        let cache = FrameCache::new(4 * frame(0).size());
        for first in 0..4 {
            cache.put(GroupId(1), 1, 0, frame(first));
        }
        assert!(cache.get(GroupId(1), 1, 0, 0).is_some());
        cache.put(GroupId(1), 1, 0, frame(4));
        cache.put(GroupId(1), 1, 0, frame(5));
        assert!(cache.get(GroupId(1), 1, 0, 0).is_some());
        assert!(cache.get(GroupId(1), 1, 0, 1).is_none());
        assert!(cache.get(GroupId(1), 1, 1, 0).is_none());
        assert!(cache.lock().bytes <= cache.max_bytes);
    }
}
