//! Replication of one group's entries to one peer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{Either, ready};
use futures_util::{Stream, StreamExt, stream};
use openraft::LogIdOptionExt;
use openraft::error::RPCError;
use openraft::raft::AppendResult;
use tokio::time::Instant;

use crate::codec::entry_bytes;
use crate::network::Network;
use crate::peer::{Peer, append_bounds, to_append_result, unreachable};
use crate::types::Types;
use crate::window::Window;
use crate::wire::{AppendRequest, AppendResponse};

/// Maximum append requests of one group in flight to one peer.
const MAX_IN_FLIGHT: usize = 32;
/// Time without progress after which an append fails. It is long because a peer's disk may stall for seconds, and resending
/// entries only makes it slower.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which an unanswered append of an in-memory group checks whether it delays a purge.
const PURGE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum delay of a commit-only request while waiting for entries. Only reads on followers notice it.
const COMMIT_DELAY: Duration = Duration::from_millis(2);
/// Size from which a pipeline's first request is preceded by a probe for whether the peer needs it.
const PROBE_BYTES: usize = 128 << 10;

type Outcome = Result<AppendResult<Types>, RPCError<Types>>;

struct Pipeline {
    peer: Peer,
    network: Arc<Network>,
    window: Arc<Window>,
    /// A request failed without being sent, so later ones could only conflict.
    has_failed: AtomicBool,
}

/// Sends requests without waiting for earlier responses, until one fails.
pub fn run<S>(peer: Peer, network: Arc<Network>, input: S) -> impl Stream<Item = Outcome> + Send
where
    S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
{
    let window = network.window(peer.target);
    let pipeline = Arc::new(Pipeline {
        peer,
        network,
        window,
        has_failed: AtomicBool::new(false),
    });
    let sent = coalesce_commits(input)
        .enumerate()
        .then(move |(number, append)| pipeline.clone().send(append, number == 0));
    until_error(sent.buffered(MAX_IN_FLIGHT))
}

impl Pipeline {
    /// Returns when the request is sent, with a future for its outcome.
    async fn send(
        self: Arc<Self>,
        append: AppendRequest,
        is_first: bool,
    ) -> impl Future<Output = Outcome> + Send {
        let bounds = append_bounds(&append);
        let bytes = append.entries.iter().map(entry_bytes).sum();
        let is_withheld = self.is_withheld(&append) || self.has_failed.load(Ordering::Relaxed);
        // A new leader's first request guesses the peer's position, and must get its response even if no entries are sent.
        let probed = if is_first && (is_withheld || bytes >= PROBE_BYTES) {
            self.probe(&append).await.transpose()
        } else {
            None
        };
        let withheld = || is_withheld.then(|| Err(unreachable("the replica needs a snapshot").into()));
        if let Some(response) = probed.or_else(withheld) {
            self.has_failed.store(
                !response.as_ref().is_ok_and(AppendResponse::is_success),
                Ordering::Relaxed,
            );
            return Either::Left(ready(
                response.and_then(|response| to_append_result(response, bounds)),
            ));
        }
        let permit = self.window.acquire(bytes).await;
        let response = self.peer.append(&self.network, &append, APPEND_TIMEOUT);
        let next = append.prev_log_id.next_index();
        Either::Right(async move {
            let response = self.unless_purging(next, response).await?;
            permit.on_response();
            to_append_result(response, bounds)
        })
    }

    /// Awaits the response to an append from index `next`. An in-memory group gives up once those entries are to be purged,
    /// because the open pipeline would keep its whole log in memory until the append times out.
    async fn unless_purging(
        &self,
        next: u64,
        response: impl Future<Output = Result<AppendResponse, RPCError<Types>>>,
    ) -> Result<AppendResponse, RPCError<Types>> {
        let shared = self
            .network
            .members()
            .get(&self.peer.group.group)
            .filter(|member| member.log.durability() == mainstem_storage::Durability::Memory)
            .map(|member| member.shared.clone());
        let Some(shared) = shared else {
            return response.await;
        };
        let mut response = std::pin::pin!(response);
        loop {
            if let Ok(response) = tokio::time::timeout(PURGE_CHECK_INTERVAL, &mut response).await {
                return response;
            }
            if next < shared.purge_target() {
                return Err(unreachable("the replica needs a snapshot").into());
            }
        }
    }

    /// Whether the entries are about to be purged, or would not fit on the peer's disk. Openraft purges nothing that an open
    /// pipeline has yet to send, so a slow replica could otherwise fill this node's disk.
    fn is_withheld(&self, append: &AppendRequest) -> bool {
        let group = self.peer.group.group;
        let next = append.prev_log_id.next_index();
        let members = self.network.members();
        let Some(member) = members.get(&group) else {
            return false;
        };
        let is_purging = next < member.shared.purge_target();
        if append.entries.is_empty() {
            // A pipeline that has reached a damaged entry sends only empty requests.
            return is_purging && next < member.shared.followers.min_floor();
        }
        is_purging
            || self
                .network
                .exceeds_spare_space(self.peer.target, group, member, next)
    }

    /// Tries to determine a request's response with two empty appends. That works if the peer already has the entries or cannot
    /// append them, which is common while a new leader searches for the end of a follower's log, and after a lost response.
    async fn probe(&self, append: &AppendRequest) -> Result<Option<AppendResponse>, RPCError<Types>> {
        let (prev, last) = append_bounds(append);
        let [has_prev, has_last] = [prev, last].map(|prev_log_id| {
            let empty = AppendRequest {
                vote: append.vote,
                prev_log_id,
                entries: Vec::new(),
                leader_commit: append.leader_commit,
            };
            self.peer.append(&self.network, &empty, APPEND_TIMEOUT)
        });
        let has_prev = has_prev.await?;
        if !has_prev.is_success() {
            return Ok(Some(has_prev));
        }
        Ok(Some(has_last.await?).filter(AppendResponse::is_success))
    }
}

/// Drops a commit-only request if entries follow within `COMMIT_DELAY`, since they carry the commit index too. Otherwise each
/// entry would cost two requests.
fn coalesce_commits<S>(input: S) -> impl Stream<Item = AppendRequest> + Send
where
    S: Stream<Item = AppendRequest> + Send + Unpin,
{
    stream::unfold(input.fuse(), |mut input| async {
        let mut append = input.next().await?;
        let until = Instant::now() + COMMIT_DELAY;
        while append.entries.is_empty()
            && let Ok(Some(next)) = tokio::time::timeout_at(until, input.next()).await
        {
            append = next;
        }
        Some((append, input))
    })
}

/// Ends the stream after the first error or rejection, which invalidates all later responses.
fn until_error<S>(stream: S) -> impl Stream<Item = S::Item> + Send
where
    S: Stream<Item = Outcome> + Send,
{
    stream::unfold(Some(Box::pin(stream)), |stream| async {
        let mut stream = stream?;
        let item = stream.next().await?;
        let succeeded = matches!(item, Ok(Ok(_)));
        Some((item, succeeded.then_some(stream)))
    })
}
