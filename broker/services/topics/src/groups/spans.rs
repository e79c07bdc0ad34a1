//! Makes the `ack` spans of an offset commit. Only the node that delivered a record knows its trace, and any replica may have done
//! so. The coordinator therefore announces each commit in a traced topic to all connected nodes, without waiting for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use mainstem_core::telemetry::{self, DropReason};
use mainstem_rpc::topics::{TraceCommitRequest, TraceCommitResponse};
use tokio::sync::Semaphore;

use super::offsets::{CommittedOffset, Partition};
use crate::records::spans::{is_traced, trace_offset_commit};
use crate::scope::Scope;
use crate::service::Topics;

/// Limits the announcements in flight. A client's next commit covers the records of one that was left out.
static ANNOUNCEMENTS: Semaphore = Semaphore::const_new(1024);

/// An offset commit in progress that includes a traced topic.
pub(super) struct TracedCommit {
    request: TraceCommitRequest,
    started_ns: u64,
}

impl TracedCommit {
    pub(super) fn start(
        scope: &Scope<'_>,
        group: &str,
        commits: &BTreeMap<Partition, CommittedOffset>,
    ) -> Option<Self> {
        if !telemetry::is_enabled() {
            return None;
        }
        let mut request = TraceCommitRequest {
            group: group.to_owned(),
            protocol: scope.client.protocol.to_owned(),
            client_id: scope.client.id.to_owned(),
            ..TraceCommitRequest::default()
        };
        let mut topics = BTreeMap::new();
        for ((name, _), commit) in commits {
            if *topics
                .entry(name)
                .or_insert_with(|| scope.topic(name).is_some_and(|topic| is_traced(&topic)))
            {
                request.offsets.insert(commit.stream, commit.offset);
            }
        }
        if request.offsets.is_empty() {
            return None;
        }
        Some(Self {
            request,
            started_ns: telemetry::now(),
        })
    }

    /// Makes the spans on all nodes, once the offsets are stored.
    pub(super) fn finish(self, store: &Topics) {
        let mut request = self.request;
        request.duration_ns = telemetry::now().saturating_sub(self.started_ns);
        trace_offset_commit(store, &request);
        let streams = Arc::clone(&store.streams);
        let peers = streams.cluster().connected_peers();
        if peers.is_empty() {
            return;
        }
        let Ok(permit) = ANNOUNCEMENTS.try_acquire() else {
            return DropReason::FanOut.report_with(1, Some("too many offset commits wait for other nodes"));
        };
        tokio::spawn(async move {
            let mut calls = Vec::new();
            for (node, _) in peers {
                calls.push(streams.cluster().call(node, &request));
            }
            join_all(calls).await;
            drop(permit);
        });
    }
}

pub(crate) async fn serve(store: Arc<Topics>, request: TraceCommitRequest) -> Option<TraceCommitResponse> {
    trace_offset_commit(&store, &request);
    Some(TraceCommitResponse {})
}
