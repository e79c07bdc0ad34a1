//! Measures which streams have changed recently, and by how much. The meter is local to the replica, and has no effect on
//! replicated state.

use std::time::Instant;

use foldhash::HashMap;

use super::stream::StreamState;
use super::view::View;
use crate::command::StreamId;
use crate::watches::Watches;

/// A stream's last sequence and message count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Level {
    pub last_seq: u64,
    pub msgs: u64,
}

/// The messages that a stream has stored and delivered since the last call of [`View::take_turnover`].
#[derive(Clone, Copy, Debug)]
pub struct Turnover {
    pub stream: StreamId,
    /// The time since which this replica has metered without interruption.
    pub since: Instant,
    pub stored: u64,
    /// Deliveries by the stream's consumers, including redeliveries.
    pub delivered: u64,
    pub before: Level,
    pub after: Level,
}

/// A stream's message counters for the current metering interval.
#[derive(Default)]
pub(super) struct Counts {
    /// Whether the stream is in [`Meter::before`]. The counters are valid only while this is set.
    is_listed: bool,
    pub(super) stored: u64,
    pub(super) delivered: u64,
}

#[derive(Default)]
pub(super) struct Meter {
    running: Option<(Instant, Box<dyn Fn() + Send + Sync>)>,
    /// The streams that received a command in this interval, each with its last sequence and message count beforehand.
    before: HashMap<StreamId, Level>,
    /// The message counts that had not been collected when metering last stopped.
    unreported: Vec<Turnover>,
    pub(super) watches: Watches,
}

impl Meter {
    /// Records a stream's last sequence and message count once per interval. Call it before a command changes the stream.
    #[inline]
    pub(super) fn touch(&mut self, stream: &mut StreamState) {
        if !stream.counts.is_listed && self.running.is_some() {
            self.list(stream);
        }
    }

    #[cold]
    fn list(&mut self, stream: &mut StreamState) {
        if let Some((_, began)) = &self.running
            && self.before.is_empty()
        {
            began();
        }
        self.before.insert(stream.id, stream.level());
        stream.counts = Counts {
            is_listed: true,
            ..Counts::default()
        };
    }

    pub(super) fn forget(&mut self, id: StreamId) {
        self.before.remove(&id);
    }
}

impl StreamState {
    fn level(&self) -> Level {
        Level {
            last_seq: self.last_seq,
            msgs: self.msgs,
        }
    }
}

impl View {
    pub fn watches(&mut self) -> &mut Watches {
        &mut self.meter.watches
    }

    /// Starts metering. `began` is called, with the state locked, at the first command after each
    /// [`take_turnover`](View::take_turnover).
    pub fn start_metering(&mut self, now: Instant, began: impl Fn() + Send + Sync + 'static) {
        self.meter.running = Some((now, Box::new(began)));
    }

    pub fn stop_metering(&mut self) {
        self.meter.unreported = self.take_listed();
        self.meter.running = None;
    }

    /// Returns and resets the stored and delivered counts of the streams that have changed. Idle streams add no cost.
    pub fn take_turnover(&mut self) -> Vec<Turnover> {
        let mut all = std::mem::take(&mut self.meter.unreported);
        all.extend(self.take_listed());
        all
    }

    /// Returns when metering started, and the stream's last sequence and message count at the start of the current interval.
    /// Returns `None` if this replica does not meter the stream.
    pub fn metered_level(&self, id: StreamId) -> Option<(Instant, Level)> {
        let (since, _) = self.meter.running.as_ref()?;
        let stream = self.stream(id).filter(|stream| stream.is_resident())?;
        let before = self.meter.before.get(&id).copied();
        Some((*since, before.unwrap_or_else(|| stream.level())))
    }

    fn take_listed(&mut self) -> Vec<Turnover> {
        let Some((since, _)) = self.meter.running else {
            debug_assert!(
                self.meter.before.is_empty(),
                "a stopped meter must list no streams"
            );
            return Vec::new();
        };
        let listed = std::mem::take(&mut self.meter.before).into_iter();
        let turnover = listed.filter_map(|(id, before)| {
            let stream = self.streams.get_mut(&id)?;
            let counts = std::mem::take(&mut stream.counts);
            let after = stream.level();
            (counts.is_listed && (after != before || counts.delivered > 0)).then_some(Turnover {
                stream: id,
                since,
                stored: counts.stored,
                delivered: counts.delivered,
                before,
                after,
            })
        });
        turnover.collect()
    }
}
