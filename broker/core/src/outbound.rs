//! A connection's pending output.
//!
//! Small messages are copied into a tail buffer. Large bodies, and blocks shared by many connections, are queued between such
//! buffers as reference-counted [`Bytes`]. All are sent with one vectored write.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::Bytes;

/// Size at which the tail buffer is sealed and a new one started.
const TAIL_BYTES: usize = 64 << 10;
/// Maximum slices per vectored write.
pub const MAX_SLICES: usize = 64;

/// One connection's output queue.
#[derive(Default)]
pub struct Outbound {
    sealed: VecDeque<Chunk>,
    tail: Vec<u8>,
    /// Bytes already written from the first chunk, which is the tail if nothing is sealed.
    written: usize,
    pending: usize,
}

enum Chunk {
    Owned(Vec<u8>),
    Shared(Bytes),
}

impl Chunk {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Owned(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

impl Outbound {
    /// Returns the number of bytes not yet written.
    #[inline]
    pub fn pending(&self) -> usize {
        self.pending
    }

    /// Lets `write` append to the tail buffer.
    #[inline]
    pub fn append(&mut self, pool: &mut BufferPool, write: impl FnOnce(&mut Vec<u8>)) {
        if self.tail.len() >= TAIL_BYTES {
            self.seal();
        }
        if self.tail.capacity() == 0 {
            self.tail = pool.take();
        }
        let before = self.tail.len();
        write(&mut self.tail);
        self.pending += self.tail.len() - before;
    }

    /// Appends bytes without copying them.
    pub fn append_shared(&mut self, bytes: Bytes) {
        if bytes.is_empty() {
            return;
        }
        self.seal();
        self.pending += bytes.len();
        self.sealed.push_back(Chunk::Shared(bytes));
    }

    fn seal(&mut self) {
        if self.tail.is_empty() {
            return;
        }
        // Copy a mostly empty tail, so that a few pending bytes do not pin a large buffer.
        if self.tail.len() * 4 < self.tail.capacity() && !(self.sealed.is_empty() && self.written > 0) {
            self.sealed.push_back(Chunk::Owned(self.tail.as_slice().to_vec()));
            self.tail.clear();
        } else {
            self.sealed
                .push_back(Chunk::Owned(std::mem::take(&mut self.tail)));
        }
    }

    /// Fills `slices` with the next bytes to write, and returns the number of slices used.
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>; MAX_SLICES]) -> usize {
        let mut skip = self.written;
        let mut count = 0;
        let chunks = self.sealed.iter().map(Chunk::bytes).chain([&self.tail[..]]);
        for (chunk, slice) in chunks.zip(slices.iter_mut()) {
            if chunk.len() > skip {
                *slice = IoSlice::new(&chunk[skip..]);
                count += 1;
            }
            skip = 0;
        }
        count
    }

    /// Returns the first contiguous bytes to write.
    pub fn front(&self) -> &[u8] {
        let chunk = self.sealed.front().map_or(&self.tail[..], Chunk::bytes);
        &chunk[self.written.min(chunk.len())..]
    }

    /// Consumes `count` written bytes, returning emptied buffers to the pool.
    pub fn advance(&mut self, count: usize, pool: &mut BufferPool) {
        self.pending -= count;
        self.written += count;
        while let Some(first) = self.sealed.front() {
            let len = first.bytes().len();
            if self.written < len {
                return;
            }
            self.written -= len;
            if let Some(Chunk::Owned(buffer)) = self.sealed.pop_front() {
                pool.put_back(buffer);
            }
        }
        if self.written == self.tail.len() {
            self.written = 0;
            pool.put_back(std::mem::take(&mut self.tail));
        }
        if self.sealed.is_empty() && self.sealed.capacity() > 64 {
            self.sealed = VecDeque::new();
        }
    }

    /// Discards all pending output.
    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

/// A worker's pool of output buffers. Idle connections hold no buffer, and busy ones get one that is warm in the cache.
pub struct BufferPool {
    buffers: Vec<Vec<u8>>,
    bytes: usize,
}

/// Maximum total capacity that a pool retains.
const POOL_BYTES: usize = 8 << 20;
/// Larger buffers are freed instead of pooled.
const MAX_POOLED_BUFFER_BYTES: usize = 256 << 10;

impl BufferPool {
    pub fn new() -> Self {
        Self {
            buffers: Vec::new(),
            bytes: 0,
        }
    }

    /// Returns an empty buffer, reusing a pooled one if possible.
    #[inline]
    pub fn take(&mut self) -> Vec<u8> {
        match self.buffers.pop() {
            Some(buffer) => {
                self.bytes -= buffer.capacity();
                buffer
            }
            None => Vec::with_capacity(1024),
        }
    }

    /// Returns a buffer to the pool.
    #[inline]
    pub fn put_back(&mut self, mut buffer: Vec<u8>) {
        let capacity = buffer.capacity();
        if capacity == 0 || capacity > MAX_POOLED_BUFFER_BYTES || self.bytes + capacity > POOL_BYTES {
            return;
        }
        buffer.clear();
        self.bytes += capacity;
        self.buffers.push(buffer);
    }
}

impl Default for BufferPool {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bytes_come_out_in_order(
            parts in proptest::collection::vec((0usize..90_000, any::<bool>()), 0..8),
            steps in proptest::collection::vec(1usize..100_000, 0..40),
        ) {
            let mut out = Outbound::default();
            let mut pool = BufferPool::new();
            let mut expected = Vec::new();
            let mut seen = Vec::new();
            let mut steps = steps.into_iter();
            for (index, (len, shared)) in parts.into_iter().enumerate() {
                let part = vec![index as u8; len];
                expected.extend_from_slice(&part);
                if shared {
                    out.append_shared(Bytes::from(part));
                } else {
                    out.append(&mut pool, |tail| tail.extend_from_slice(&part));
                }
                write_some(&mut out, &mut pool, &mut seen, steps.next());
            }
            while out.pending() > 0 {
                write_some(&mut out, &mut pool, &mut seen, steps.next().or(Some(usize::MAX)));
            }
            prop_assert_eq!(seen, expected);
        }
    }

    fn write_some(out: &mut Outbound, pool: &mut BufferPool, seen: &mut Vec<u8>, at_most: Option<usize>) {
        let Some(mut left) = at_most else { return };
        let before = seen.len();
        {
            let mut slices = [IoSlice::new(&[]); MAX_SLICES];
            let count = out.slices(&mut slices);
            for slice in &slices[..count] {
                let take = left.min(slice.len());
                seen.extend_from_slice(&slice[..take]);
                left -= take;
            }
        }
        out.advance(seen.len() - before, pool);
    }
}
