//! Which streams have changed recently, and by how much. This is local to the leader, and has no effect on replicated state.

use std::time::Instant;

use foldhash::HashMap;

use super::stream::StreamState;
use super::view::View;
use crate::command::StreamId;

/// A stream's end and size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Level {
    pub last_seq: u64,
    pub msgs: u64,
}

/// What has happened to a stream since its turnover was last taken.
#[derive(Clone, Copy, Debug)]
pub struct Turnover {
    pub stream: StreamId,
    /// Since when this replica has metered without interruption.
    pub since: Instant,
    pub stored: u64,
    /// Deliveries by its consumers, including repeated ones.
    pub delivered: u64,
    pub before: Level,
    pub after: Level,
}

/// A stream's part of the meter.
#[derive(Default)]
pub(super) struct Counts {
    /// Whether the stream is in [`Meter::before`]. Otherwise the counts are meaningless.
    is_listed: bool,
    pub(super) stored: u64,
    pub(super) delivered: u64,
}

#[derive(Default)]
pub(super) struct Meter {
    running: Option<(Instant, Box<dyn Fn() + Send + Sync>)>,
    /// The streams that have had a command, with their level before the first.
    before: HashMap<StreamId, Level>,
    /// What had not been taken when metering last stopped.
    unreported: Vec<Turnover>,
}

impl Meter {
    /// Called before a command can change the stream.
    #[inline]
    pub(super) fn touch(&mut self, stream: &mut StreamState) {
        if !stream.counts.is_listed && self.running.is_some() {
            self.list(stream);
        }
    }

    #[cold]
    fn list(&mut self, stream: &mut StreamState) {
        if let Some((_, began)) = self.running.as_ref().filter(|_| self.before.is_empty()) {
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
    /// Starts metering. `began` is called, with the state locked, at the first command after each
    /// [`take_turnover`](View::take_turnover).
    pub fn start_metering(&mut self, now: Instant, began: impl Fn() + Send + Sync + 'static) {
        self.meter.running = Some((now, Box::new(began)));
    }

    pub fn stop_metering(&mut self) {
        self.meter.unreported = self.take_listed();
        self.meter.running = None;
    }

    /// Takes the turnover of the streams that have changed. Its cost does not depend on the others.
    pub fn take_turnover(&mut self) -> Vec<Turnover> {
        let mut all = std::mem::take(&mut self.meter.unreported);
        all.extend(self.take_listed());
        all
    }

    /// Since when a stream has been metered, and its level when turnover was last taken. `None` if it is not metered here.
    pub fn metered_level(&self, id: StreamId) -> Option<(Instant, Level)> {
        let (since, _) = self.meter.running.as_ref()?;
        let stream = self.stream(id).filter(|stream| stream.is_resident())?;
        let before = self.meter.before.get(&id).copied();
        Some((*since, before.unwrap_or_else(|| stream.level())))
    }

    fn take_listed(&mut self) -> Vec<Turnover> {
        let Some((since, _)) = self.meter.running else {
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
