//! Waits for a stream's jobs: large removals, such as purges, that are spread over several log entries.

use std::time::Duration;

use mainstem_core::retry::Backoff;
use tokio::time::Instant;

use crate::Streams;
use crate::command::{Command, Outcome, StreamId};
use crate::error::Error;
use crate::handle::StreamRef;
use crate::machine::{StreamState, View};
use crate::metadata::cluster::LEADER_TIMEOUT;
use crate::proposer::ProposalQueue;
use crate::replica_manager::replica::Replica;

const CHECK_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));

impl Streams {
    /// Waits for the stream's unfinished removals (jobs), so that all commands applied so far have taken full effect. Returns
    /// whether there may have been a job. The caller must not hold a stream lock, which other streams share.
    pub(super) async fn finish_jobs(&self, replica: &Replica, id: StreamId) -> Result<bool, Error> {
        // After a leadership transfer, the local replica may not have applied the command yet.
        let may_lag = !replica.is_leader();
        let may_have_jobs = |view: &mut View| {
            view.has_jobs(id) || (may_lag && view.stream(id).is_some_and(StreamState::is_large))
        };
        if !replica.machine.with(may_have_jobs) {
            return Ok(false);
        }
        if let Some(stream) = self.registry.by_id(id) {
            await_jobs(&stream).await?;
        }
        Ok(true)
    }
}

/// Waits until the stream has no unfinished removals (jobs), or is deleted. Polls through the Raft log, so it works on any node,
/// and across leader changes and stream moves.
///
/// # Errors
/// [`Error::OutcomeUnknown`]: the stream's group does not respond. The jobs continue once it has a leader.
pub(crate) async fn await_jobs(stream: &StreamRef) -> Result<(), Error> {
    let check = Command::CheckJobs { stream: stream.id() };
    let mut backoff = CHECK_BACKOFF;
    let mut failing_since = None;
    loop {
        let reply = stream.with_proposals(|proposals| proposals.submit([&check]));
        match ProposalQueue::outcome(reply).await {
            Ok(Outcome::Done { .. } | Outcome::Refused(Error::StreamNotFound)) => return Ok(()),
            Ok(Outcome::Partial { .. }) => failing_since = None,
            _ if failing_since.get_or_insert_with(Instant::now).elapsed() < LEADER_TIMEOUT => {}
            _ => return Err(Error::OutcomeUnknown),
        }
        backoff.wait().await;
    }
}
