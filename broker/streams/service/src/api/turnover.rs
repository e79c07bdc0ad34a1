//! Recent message counts (stored, delivered and read) of the streams that this node leads, for the admin API's history.

use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Streams;
use crate::command::StreamId;
use crate::machine::{Level, Turnover, View};
use crate::replica_manager::replica::Replica;

/// Metering skips a Raft group whose state stays locked for this long, so that it does not delay the other groups.
const LOCK_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(crate) struct Metering {
    began: Arc<Notify>,
    /// Messages that were read without a consumer, by stream.
    reads: Mutex<HashMap<StreamId, u64>>,
}

impl Streams {
    /// The notifier that fires when there are new [message counts](Self::take_turnover) or [reads](Self::take_reads) to collect.
    pub fn turnover_began(&self) -> &Arc<Notify> {
        &self.metering.began
    }

    /// Takes each changed stream's counts of messages stored and delivered since the last call.
    pub fn take_turnover(&self) -> Vec<Turnover> {
        let mut all = Vec::new();
        let stalled = self.cluster().apply_stalled_groups();
        for replica in self.replicas.all() {
            let is_stalled = stalled.contains(&replica.number());
            let timeout = if is_stalled { Duration::ZERO } else { LOCK_TIMEOUT };
            match replica.machine.try_with(timeout, View::take_turnover) {
                Some(turnover) => all.extend(turnover),
                None => self.metering.began.notify_one(),
            }
        }
        all
    }

    /// Returns when this node began to lead a stream, and its last sequence and message count at the last `take_turnover`.
    pub fn metered_level(&self, id: StreamId) -> Option<(Instant, Level)> {
        let replica = self.replicas.get(self.by_id(id)?.group())?;
        replica
            .machine
            .try_with(LOCK_TIMEOUT, |view| view.metered_level(id))?
    }

    /// Counts messages that a client has [fetched](crate::Reads::fetch).
    pub fn count_read(&self, id: StreamId, messages: u64) {
        let mut reads = self.metering.reads.lock();
        if reads.is_empty() {
            self.metering.began.notify_one();
        }
        *reads.entry(id).or_default() += messages;
    }

    pub fn take_reads(&self) -> HashMap<StreamId, u64> {
        std::mem::take(&mut self.metering.reads.lock())
    }

    /// Starts counting a group's messages. Only the leader counts: a follower applies entries late, or in bursts.
    pub(crate) fn start_metering(&self, replica: &Replica) {
        let began = Arc::clone(&self.metering.began);
        replica
            .machine
            .with(|view| view.start_metering(Instant::now(), move || began.notify_one()));
    }
}
