//! A connection's pending output.
//!
//! Small messages are copied into a tail buffer. Large bodies, and blocks shared by many connections, are queued between such
//! buffers as reference-counted blocks. All are sent with one vectored write.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::io::IoSlice;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::config::allowances::BUFFER_POOL_PER_WORKER;
use crate::output_budget::{OutputBudget, OutputReservation};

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
    total_written: u64,
    /// The capacity of the owned chunks in `sealed`.
    sealed_capacity: usize,
    /// The number of leading chunks that [`reserve_shared`](Self::reserve_shared) has seen.
    reserved_chunks: usize,
}

enum Chunk {
    Owned(Vec<u8>),
    Shared(Rc<SharedBlock>, Range<usize>),
}

/// Output that several connections of a worker reference. It counts against the output budget once, from when it first becomes
/// part of a backlog.
pub(crate) struct SharedBlock {
    bytes: Bytes,
    /// The part of `bytes` that is sent. The rest belongs to other messages.
    used_bytes: usize,
    reservation: OnceCell<OutputReservation>,
}

impl SharedBlock {
    pub(crate) fn new(bytes: Bytes, used_bytes: usize) -> Rc<Self> {
        Rc::new(Self {
            bytes,
            used_bytes,
            reservation: OnceCell::new(),
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }
}

impl Chunk {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Owned(bytes) => bytes,
            Self::Shared(block, range) => &block.bytes[range.clone()],
        }
    }
}

impl Outbound {
    /// Returns the number of bytes not yet written.
    #[inline]
    pub fn pending(&self) -> usize {
        self.pending
    }

    /// Returns the number of bytes written since the connection opened.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.total_written
    }

    /// Returns the memory of the buffers that no other connection shares.
    pub(crate) fn owned_bytes(&self) -> usize {
        self.sealed_capacity + self.sealed.capacity() * size_of::<Chunk>() + self.tail.capacity()
    }

    /// Counts the shared blocks against the budget, unless another connection has done so.
    pub(crate) fn reserve_shared(&mut self, budget: &Arc<OutputBudget>) {
        for chunk in self.sealed.range(self.reserved_chunks..) {
            if let Chunk::Shared(block, _) = chunk {
                block.reservation.get_or_init(|| budget.reserve(block.used_bytes));
            }
        }
        self.reserved_chunks = self.sealed.len();
    }

    /// Lets `write` append to the tail buffer.
    #[inline]
    pub fn append(&mut self, pool: &mut BufferPool, write: impl FnOnce(&mut Vec<u8>)) {
        if self.tail.len() >= TAIL_BYTES {
            self.tail.shrink_to_fit();
            self.seal();
        }
        if self.tail.capacity() == 0 {
            self.tail = pool.take();
        }
        let before = self.tail.len();
        write(&mut self.tail);
        self.pending += self.tail.len() - before;
    }

    /// Appends a part of a block without copying it.
    pub(crate) fn append_shared(&mut self, block: &Rc<SharedBlock>, range: Range<usize>) {
        if range.is_empty() {
            return;
        }
        self.seal();
        self.pending += range.len();
        self.sealed.push_back(Chunk::Shared(Rc::clone(block), range));
    }

    fn seal(&mut self) {
        if self.tail.is_empty() {
            return;
        }
        // Copy a mostly empty tail, so that a few pending bytes do not pin a large buffer.
        let is_mostly_empty = self.tail.len() * 4 < self.tail.capacity();
        let buffer = if is_mostly_empty && !(self.sealed.is_empty() && self.written > 0) {
            let copy = self.tail.as_slice().to_vec();
            self.tail.clear();
            copy
        } else {
            std::mem::take(&mut self.tail)
        };
        self.sealed_capacity += buffer.capacity();
        self.sealed.push_back(Chunk::Owned(buffer));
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
        self.total_written += count as u64;
        while let Some(first) = self.sealed.front() {
            let len = first.bytes().len();
            if self.written < len {
                return;
            }
            self.written -= len;
            self.reserved_chunks = self.reserved_chunks.saturating_sub(1);
            if let Some(Chunk::Owned(buffer)) = self.sealed.pop_front() {
                self.sealed_capacity -= buffer.capacity();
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
        if capacity == 0
            || capacity > MAX_POOLED_BUFFER_BYTES
            || self.bytes + capacity > BUFFER_POOL_PER_WORKER.limit()
        {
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
                    out.append_shared(&SharedBlock::new(Bytes::from(part), len), 0..len);
                } else {
                    out.append(&mut pool, |tail| tail.extend_from_slice(&part));
                }
                write_some(&mut out, &mut pool, &mut seen, steps.next());
            }
            while out.pending() > 0 {
                write_some(&mut out, &mut pool, &mut seen, steps.next().or(Some(usize::MAX)));
            }
            prop_assert_eq!(seen, expected);
            prop_assert_eq!(out.sealed_capacity, 0);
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
