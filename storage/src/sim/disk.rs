//! An in-memory disk that loses, tears and corrupts unsynced data in a crash.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// The files of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum File {
    Log,
    State,
    Watermark,
}

/// A simulated disk. Clones share its contents.
#[derive(Clone)]
pub struct Disk(Arc<Mutex<Inner>>);

#[derive(Clone)]
struct Inner {
    files: [Content; 3],
    random: u64,
    /// Syncs report success but do nothing.
    ignores_syncs: bool,
    free_bytes: u64,
}

#[derive(Clone, Default)]
struct Content {
    synced: Vec<u8>,
    unsynced: Vec<u8>,
}

impl Disk {
    /// Creates an empty disk whose random faults are determined by `seed`.
    pub fn new(seed: u64) -> Disk {
        let random = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
        Disk(Arc::new(Mutex::new(Inner {
            files: Default::default(),
            random,
            ignores_syncs: false,
            free_bytes: u64::MAX,
        })))
    }

    /// Returns an independent copy of the disk, unsynced data included.
    pub fn fork(&self) -> Disk {
        Disk(Arc::new(Mutex::new(self.lock().clone())))
    }

    /// Makes syncs report success without doing anything, until the next crash.
    pub fn ignore_syncs(&self) {
        self.lock().ignores_syncs = true;
    }

    pub fn set_free_bytes(&self, bytes: u64) {
        self.lock().free_bytes = bytes;
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.lock().free_bytes
    }

    pub fn len(&self, file: File) -> usize {
        let inner = self.lock();
        let content = &inner.files[file as usize];
        content.synced.len() + content.unsynced.len()
    }

    pub fn is_empty(&self, file: File) -> bool {
        self.len(file) == 0
    }

    /// Simulates a power loss. Each file keeps a random prefix of its unsynced data, possibly with a flipped bit near the end.
    pub fn crash(&self) {
        let mut inner = self.lock();
        for file in 0..inner.files.len() {
            let length = inner.files[file].unsynced.len() as u64;
            let kept = inner.random_below(length + 1) as usize;
            let flipped = inner.random_below(4) == 0 && kept > 0;
            let at = inner.random_below(64.min(kept.max(1) as u64)) as usize;
            let content = &mut inner.files[file];
            content.unsynced.truncate(kept);
            if flipped {
                content.unsynced[kept - 1 - at] ^= 0x20;
            }
            content.synced.append(&mut content.unsynced);
        }
        inner.ignores_syncs = false;
    }

    /// Flips a bit in a file's synced data.
    pub fn flip_bit(&self, file: File, offset: usize) {
        let mut inner = self.lock();
        if let Some(byte) = inner.files[file as usize].synced.get_mut(offset) {
            *byte ^= 0x04;
        }
    }

    /// Truncates a file.
    pub fn truncate(&self, file: File, length: usize) {
        let mut inner = self.lock();
        inner.files[file as usize].unsynced.clear();
        inner.files[file as usize].synced.truncate(length);
    }

    pub(super) fn read(&self, file: File) -> Vec<u8> {
        let inner = self.lock();
        let content = &inner.files[file as usize];
        [&content.synced[..], &content.unsynced].concat()
    }

    pub(super) fn append(&self, file: File, bytes: &[u8]) {
        self.lock().files[file as usize].unsynced.extend_from_slice(bytes);
    }

    pub(super) fn sync(&self, file: File) {
        let mut inner = self.lock();
        if !inner.ignores_syncs {
            let content = &mut inner.files[file as usize];
            content.synced.append(&mut content.unsynced);
        }
    }

    /// Replaces a file's contents atomically and durably.
    pub(super) fn replace(&self, file: File, bytes: Vec<u8>) {
        self.lock().files[file as usize] = Content {
            synced: bytes,
            unsynced: Vec::new(),
        };
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }
}

impl Inner {
    fn random_below(&mut self, bound: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random.wrapping_mul(0x2545_F491_4F6C_DD1D) % bound.max(1)
    }
}
