//! Proposes an entry that contains [counter](crate::counter) increments. No other entry is proposed until it completes.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::{EntryBuilder, EntryReader};
use tokio::sync::oneshot;

use super::route::{LeaderRoute, LocalState, ProposalFailure, ProposalResult};
use crate::command::share::unshared;
use crate::command::{Outcome, PublishGroup, Storable, publish_target};
use crate::counter::{self, STALE_TOTAL_ERROR};
use crate::error::Error;

/// Number of retries without progress after which one stream's increments stay refused, so that the other streams can continue.
const MAX_STALLS: usize = 3;

/// Makes a proposal with counter increments run alone, because its totals are computed from the applied state.
#[derive(Default)]
pub(super) struct CounterGate {
    /// The number of the last proposal with increments. Proposals are numbered from 1.
    proposal: u64,
    /// The sender that is dropped to let that proposal start.
    start: Option<oneshot::Sender<()>>,
}

impl CounterGate {
    /// Registers a proposal with increments. The returned receiver resolves once no earlier proposal is in flight.
    pub(super) fn enter(&mut self, proposal: u64, has_in_flight: bool) -> oneshot::Receiver<()> {
        debug_assert!(
            self.start.is_none(),
            "only one counter proposal may wait to start"
        );
        let (start, may_start) = oneshot::channel();
        self.proposal = proposal;
        if has_in_flight {
            self.start = Some(start);
        }
        may_start
    }

    /// Whether a proposal with increments is still in flight, so that no other proposal may start.
    pub(super) fn is_blocking(&self, completed_count: u64) -> bool {
        completed_count < self.proposal
    }

    /// Starts the waiting proposal if it is the only one left in flight.
    pub(super) fn on_completed(&mut self, in_flight: usize) {
        if in_flight == 1 {
            self.start = None;
        }
    }
}

impl LocalState {
    /// Proposes the entry, and then retries the increments that were refused because they were computed from an outdated total.
    pub(super) async fn propose_increments(
        self: Arc<Self>,
        route: Arc<LeaderRoute>,
        term: u64,
        data: Bytes,
    ) -> ProposalResult {
        let entry = EntryReader::new(&data).map_err(|_| ProposalFailure::Refused(Error::BadRequest))?;
        let mut outcomes = self.propose_once(&route, term, data.clone()).await?;
        let streams = counter::counter_streams_in(&self.machine, &data);
        let stream_at = |ordinal: usize| entry.command(ordinal).and_then(publish_target);
        // `open` holds the ordinals of the commands that may need a retry: at first, all publishes to counter streams.
        let mut open: Vec<usize> = (0..outcomes.len())
            .filter(|ordinal| stream_at(*ordinal).is_some_and(|stream| streams.contains(&stream)))
            .collect();
        let mut stalls = 0;
        for round in 1..timestamps_to_reserve(&data) {
            // Keep only the commands that were refused because of an outdated total.
            let before = open.len();
            let mut is_any_stale = false;
            open.retain(|ordinal| match &outcomes[*ordinal] {
                // A forwarded message is refused if its predecessor was.
                Outcome::Refused(Error::WrongLastSequence { .. }) => is_any_stale,
                outcome => {
                    let is_stale = *outcome == Outcome::Refused(STALE_TOTAL_ERROR);
                    is_any_stale |= is_stale;
                    is_stale
                }
            });
            // After too many rounds without progress, give up on the stream of the first remaining command.
            stalls = if open.len() < before { 0 } else { stalls + 1 };
            if stalls >= MAX_STALLS
                && let Some(&first) = open.first()
            {
                open.retain(|ordinal| stream_at(*ordinal) != stream_at(first));
                stalls = 0;
            }
            if open.is_empty() {
                break;
            }
            // Propose the remaining commands with the next reserved timestamp, and replace their outcomes.
            let (retry, ordinals) = build_retry_entry(&entry, &open, entry.timestamp_ns() + round);
            let retried = match self.propose_once(&route, term, retry).await {
                // The rest of an atomic batch cannot follow its stream to another data group, so it stays refused.
                Ok(retried) => retried
                    .into_iter()
                    .map(|outcome| {
                        if route.may_have_moved(&outcome) {
                            Outcome::Refused(STALE_TOTAL_ERROR)
                        } else {
                            outcome
                        }
                    })
                    .collect(),
                Err(ProposalFailure::Unknown) => {
                    vec![Outcome::Refused(Error::OutcomeUnknown); ordinals.len()]
                }
                Err(ProposalFailure::NotLeader | ProposalFailure::Refused(_)) => break,
            };
            for (ordinal, outcome) in ordinals.into_iter().zip(retried) {
                outcomes[ordinal] = outcome;
            }
        }
        Ok(outcomes)
    }

    /// Computes the totals of the entry's increments, proposes the result, and adds the totals to the outcomes.
    async fn propose_once(&self, route: &LeaderRoute, term: u64, data: Bytes) -> ProposalResult {
        let machine = Arc::clone(&self.machine);
        let resolved = self.readers.run(move || counter::resolve(&machine, &data)).await;
        let resolved = resolved
            .map_err(ProposalFailure::Refused)?
            .map_err(ProposalFailure::Refused)?;
        if route.has_peers() && route.term() != term {
            return Err(ProposalFailure::NotLeader);
        }
        let mut outcomes = route.propose(resolved.entry).future.await?;
        for (ordinal, total) in resolved.totals {
            if let Some(&Outcome::Stored { seq }) = outcomes.get(ordinal) {
                outcomes[ordinal] = Outcome::Counted { seq, total };
            }
        }
        Ok(outcomes)
    }
}

/// Number of timestamps to reserve for an entry and its retries, because no two entries may share a timestamp.
pub(super) fn timestamps_to_reserve(entry: &[u8]) -> u64 {
    EntryReader::new(entry).map_or(0, |entry| (entry.count() * (MAX_STALLS + 1)) as u64)
}

/// Builds an entry of the commands at the ordinals `open`, with the counts in their `Group` headers adjusted. Also returns each
/// command's original ordinal.
fn build_retry_entry(entry: &EntryReader<'_>, open: &[usize], timestamp_ns: u64) -> (Bytes, Vec<usize>) {
    let mut out = EntryBuilder::new(timestamp_ns).stepped(entry.is_stepped());
    let mut ordinals = Vec::new();
    for ordinal in 0..entry.count() {
        if let Some((stream, group)) = entry.command(ordinal).and_then(PublishGroup::from_command) {
            let up_to = |end: usize| open.partition_point(|at| *at <= end);
            let count = (up_to(ordinal + group.count as usize) - up_to(ordinal)) as u32;
            if count > 0 {
                out.push_with(|out| PublishGroup { count, ..group }.encode_for(stream, out));
                ordinals.push(ordinal);
            }
        } else if open.binary_search(&ordinal).is_ok()
            && let Some(command) = unshared(ordinal, |at| entry.command(at))
        {
            out.push(&command);
            ordinals.push(ordinal);
        }
    }
    (out.finish(), ordinals)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_is_stepped_like_its_original() {
        for is_stepped in [false, true] {
            let mut original = EntryBuilder::new(1).stepped(is_stepped);
            original.push(b"command");
            let original = original.finish();
            let (retry, _) = build_retry_entry(&EntryReader::new(&original).unwrap(), &[0], 2);
            assert_eq!(EntryReader::new(&retry).unwrap().is_stepped(), is_stepped);
        }
    }
}
