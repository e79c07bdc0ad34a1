//! Resolves the unknown outcome of publishes whose leader was lost.
//!
//! A proposal with publishes has a [tag](ProposalTag), and its group keeps the outcomes. If the response is lost, the node sends a
//! fence to the current leader. That returns the outcomes, or ensures that the proposal is never applied. Its publishes are then
//! [buffered](super::buffered) and sent again, like those that reached a non-leader.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use mainstem_record::EntryBuilder;
use tokio::time::{Instant, sleep, timeout};

use super::chunk::Chunk;
use super::route::{Leader, LeaderRoute, ProposalFailure, ProposalFuture, ProposalResult};
use super::run::{LEADER_WAIT_NS, Proposer};
use crate::command::{Outcome, ProposalId, ProposalTag, TagKind};
use crate::error::Error;
use crate::peers::read_receipt;
use crate::queue::Queue;
use crate::trusted_time::TrustedClock;

/// Time after which an outcome stays unknown, even though the group has a leader.
const FENCE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Interval at which a fence that waits for a leader checks for a shutdown.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The state from which a proposer makes its tags.
pub(super) struct Numbering {
    incarnation: u64,
    /// The number of the last proposal that had a tag.
    last_tagged: u64,
}

impl Numbering {
    pub(super) fn new() -> Self {
        Self {
            incarnation: RandomState::new().hash_one(()),
            last_tagged: 0,
        }
    }
}

impl Proposer {
    /// Returns the tag for the next proposal, or `None` on a standalone node.
    pub(super) fn next_tag(&mut self, kind: TagKind) -> Option<ProposalTag> {
        let id = ProposalId {
            node: self.route.tagging_node()?,
            incarnation: self.numbering.incarnation,
            number: self.started_count + 1,
        };
        self.numbering.last_tagged = id.number;
        Some(ProposalTag {
            id,
            completed: self.completed_count,
            kind,
        })
    }

    /// Like [`next_tag`](Self::next_tag), for `count` forwarded commands. They must not overtake publishes in flight, which a
    /// broken connection may have lost.
    pub(super) fn next_header(&mut self, count: usize) -> Option<ProposalTag> {
        let last = self.numbering.last_tagged;
        self.next_tag(TagKind::Header {
            count: count as u32,
            predecessor: if last > self.completed_count { last } else { 0 },
            refusals: Box::default(),
        })
    }

    /// Follows a tagged proposal with a fence if its outcome is unknown. It stays in flight meanwhile, so later publishes wait in
    /// the proposal queue, which applies backpressure.
    pub(super) fn with_fence(&self, proposal: ProposalFuture, tag: ProposalTag) -> ProposalFuture {
        let has_header = tag.kind != TagKind::Trailer;
        let fence = Fence {
            tag: ProposalTag {
                kind: TagKind::Fence,
                ..tag
            },
            route: Arc::clone(&self.route),
            queue: Arc::clone(&self.queue),
            clock: Arc::clone(&self.clock),
        };
        Box::pin(async move {
            match proposal.await {
                Ok(mut outcomes) if has_header && !outcomes.is_empty() => match outcomes.remove(0) {
                    Outcome::Refused(_) => Err(ProposalFailure::NotLeader),
                    _ => Ok(outcomes),
                },
                Err(ProposalFailure::Unknown) => {
                    let resolved = Box::pin(timeout(FENCE_TIMEOUT, fence.resolve())).await;
                    resolved.unwrap_or(Err(ProposalFailure::Unknown))
                }
                result => result,
            }
        })
    }
}

struct Fence {
    tag: ProposalTag,
    route: Arc<LeaderRoute>,
    queue: Arc<Queue<Chunk>>,
    clock: Arc<TrustedClock>,
}

impl Fence {
    /// Proposes the fence until it is applied. Gives up at shutdown, or if the group stays without a leader.
    async fn resolve(self) -> ProposalResult {
        let mut leader_seen_at = Instant::now();
        loop {
            if let Some(proposal) = self.propose() {
                match proposal.await.as_deref() {
                    Ok([Outcome::Receipt(receipt)]) => {
                        return read_receipt(receipt).ok_or(ProposalFailure::Unknown);
                    }
                    Ok([Outcome::Refused(Error::NotAvailable)]) => return Err(ProposalFailure::NotLeader),
                    // A leader that refuses a fence cannot write, and counts as none.
                    Ok(_) | Err(ProposalFailure::Refused(_) | ProposalFailure::NotLeader) => {}
                    Err(ProposalFailure::Unknown) => leader_seen_at = Instant::now(),
                }
            }
            if self.queue.is_closed() || leader_seen_at.elapsed() >= Duration::from_nanos(LEADER_WAIT_NS) {
                return Err(ProposalFailure::Unknown);
            }
            sleep(RETRY_DELAY).await;
            let _ = timeout(SHUTDOWN_POLL_INTERVAL, self.route.wait_for_leader()).await;
        }
    }

    /// Sends the fence to the leader, if there is one. It bypasses the local queue, which waits for its outcome.
    fn propose(&self) -> Option<ProposalFuture> {
        let command = self.tag.encode();
        match self.route.leader() {
            Leader::Local => {
                let mut entry = EntryBuilder::new(self.clock.wall_ns()).stepped(true);
                entry.push(&command);
                Some(self.route.propose(entry.finish()).future)
            }
            Leader::Remote(node) => {
                let ends = vec![command.len() as u32];
                Some(self.route.forward(node, false, command, ends, 0).future)
            }
            Leader::Unknown => None,
        }
    }
}
