//! Records which streams of a group have changed, so that background work does not have to look at all of them.
//!
//! The records belong to one replica, and do not affect what is applied.

use std::task::{Context, Poll, Waker};

use foldhash::HashSet;

use crate::command::StreamId;

/// The streams to look at again.
#[derive(Debug, PartialEq, Eq)]
pub enum Changed {
    /// Changes were not recorded: the state is new, comes from a snapshot, or is broken.
    All,
    Streams(HashSet<StreamId>),
}

#[derive(Default)]
pub struct Watches {
    /// The streams whose next change is reported.
    watched: HashSet<StreamId>,
    /// The watched streams that have changed. `None` stands for all.
    fired: Option<HashSet<StreamId>>,
    waker: Option<Waker>,
    /// Every stream that has changed since [`take_changed`](Self::take_changed). `None` before the first call.
    changed: Option<HashSet<StreamId>>,
    /// The stream that was recorded last, which spares consecutive commands the lookups.
    last: Option<StreamId>,
}

impl Watches {
    /// Makes [`poll_watched`](Self::poll_watched) report the stream's next change, once.
    pub fn watch(&mut self, stream: StreamId) {
        self.last = None;
        self.watched.insert(stream);
    }

    /// Waits until watched streams have changed. Only one task may call it.
    pub fn poll_watched(&mut self, cx: &Context<'_>) -> Poll<Changed> {
        if self.fired.as_ref().is_some_and(HashSet::is_empty) {
            self.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(take(&mut self.fired))
    }

    /// Returns the streams that have changed since the last call, watched or not. Only one task may call it.
    pub fn take_changed(&mut self) -> Changed {
        self.last = None;
        take(&mut self.changed)
    }

    /// Records that a command may change, create or delete the stream.
    #[inline]
    pub(crate) fn record(&mut self, stream: StreamId) {
        if self.last.replace(stream) == Some(stream) {
            return;
        }
        if let Some(changed) = &mut self.changed {
            changed.insert(stream);
        }
        if self.watched.remove(&stream)
            && let Some(fired) = &mut self.fired
        {
            fired.insert(stream);
            self.wake();
        }
    }

    /// Reports all watched streams.
    pub(crate) fn fire_all(&mut self) {
        self.fired = None;
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

/// The waiting task finds the state that has replaced this one, or ends.
impl Drop for Watches {
    fn drop(&mut self) {
        self.wake();
    }
}

fn take(streams: &mut Option<HashSet<StreamId>>) -> Changed {
    streams
        .replace(HashSet::default())
        .map_or(Changed::All, Changed::Streams)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn streams<const N: usize>(ids: [u64; N]) -> Changed {
        Changed::Streams(ids.into_iter().map(StreamId).collect())
    }

    #[test]
    fn only_the_watched_streams_that_changed_are_reported() {
        let cx = Context::from_waker(Waker::noop());
        let mut watches = Watches::default();
        assert_eq!(watches.poll_watched(&cx), Poll::Ready(Changed::All));
        (1..9_000).for_each(|id| watches.watch(StreamId(id)));
        watches.record(StreamId(9_000));
        assert_eq!(watches.poll_watched(&cx), Poll::Pending);
        for _ in 0..2 {
            watches.record(StreamId(7));
            assert_eq!(watches.poll_watched(&cx), Poll::Ready(streams([7])));
            watches.record(StreamId(7));
            assert_eq!(watches.poll_watched(&cx), Poll::Pending);
            watches.watch(StreamId(7));
        }
        watches.fire_all();
        assert_eq!(watches.poll_watched(&cx), Poll::Ready(Changed::All));
    }

    #[test]
    fn changes_are_recorded_from_the_first_request_on() {
        let mut watches = Watches::default();
        watches.record(StreamId(1));
        assert_eq!(watches.take_changed(), Changed::All);
        watches.record(StreamId(1));
        assert_eq!(watches.take_changed(), streams([1]));
        assert_eq!(watches.take_changed(), streams([]));
    }
}
