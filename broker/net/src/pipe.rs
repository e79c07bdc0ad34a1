//! A connection in memory, between a frontend and a client in the same process.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};

/// With this many unread bytes, a pipe is not writable.
const CAPACITY_BYTES: usize = 256 << 10;

/// One end of a pipe. Dropping it closes both directions; what it wrote can still be read.
pub struct Pipe {
    directions: Arc<[Mutex<Direction>; 2]>,
    side: usize,
}

#[derive(Default)]
struct Direction {
    bytes: BytesMut,
    reader: Option<Waker>,
    writer: Option<Waker>,
    is_closed: bool,
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl Pipe {
    pub fn pair() -> [Self; 2] {
        let directions = Arc::default();
        [0, 1].map(|side| Self {
            directions: Arc::clone(&directions),
            side,
        })
    }

    fn written_by(&self, side: usize) -> MutexGuard<'_, Direction> {
        self.directions[side].lock()
    }

    /// Reads up to `limit` bytes. An empty result means that the other end is closed.
    pub fn poll_read(&self, cx: &mut Context<'_>, limit: usize) -> Poll<BytesMut> {
        let mut incoming = self.written_by(1 - self.side);
        if incoming.bytes.is_empty() && !incoming.is_closed {
            incoming.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        wake(&mut incoming.writer);
        Poll::Ready(if incoming.bytes.len() > limit {
            incoming.bytes.split_to(limit)
        } else {
            // An idle pipe keeps no buffer.
            std::mem::take(&mut incoming.bytes)
        })
    }

    pub fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut outgoing = self.written_by(self.side);
        if outgoing.bytes.len() < CAPACITY_BYTES || outgoing.is_closed {
            return Poll::Ready(());
        }
        outgoing.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Writes everything, even beyond the capacity. The caller bounds that with [`poll_writable`](Self::poll_writable).
    pub fn write(&self, bytes: &[u8]) {
        let mut outgoing = self.written_by(self.side);
        if !outgoing.is_closed {
            outgoing.bytes.extend_from_slice(bytes);
            wake(&mut outgoing.reader);
        }
    }

    /// Writes what fits, like a nonblocking socket. After the other end has closed, everything fits and is discarded.
    pub(crate) fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let free = CAPACITY_BYTES.saturating_sub(self.written_by(self.side).bytes.len());
        if free == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut written = 0;
        for slice in slices {
            let part = &slice[..slice.len().min(free - written)];
            self.write(part);
            written += part.len();
        }
        Ok(written)
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        for side in 0..2 {
            let mut direction = self.written_by(side);
            direction.is_closed = true;
            if side != self.side {
                direction.bytes = BytesMut::new();
            }
            wake(&mut direction.reader);
            wake(&mut direction.writer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_bounded_and_readable_after_closing() {
        let [writer, reader] = Pipe::pair();
        let mut cx = Context::from_waker(Waker::noop());
        let bytes = vec![7; CAPACITY_BYTES + 1];
        assert!(reader.poll_read(&mut cx, 1).is_pending());
        assert_eq!(
            writer.try_write(&[IoSlice::new(&bytes)]).ok(),
            Some(CAPACITY_BYTES)
        );
        assert!(writer.try_write(&[IoSlice::new(&bytes)]).is_err());
        assert!(writer.poll_writable(&mut cx).is_pending());
        drop(writer);
        for length in [CAPACITY_BYTES - 1, 1, 0] {
            assert_eq!(
                reader
                    .poll_read(&mut cx, CAPACITY_BYTES - 1)
                    .map(|read| read.len()),
                Poll::Ready(length)
            );
        }
    }
}
