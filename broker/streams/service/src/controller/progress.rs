//! Measures how much data a drain has yet to copy. Each leader knows that for its own groups.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_rpc::drain::{ProgressRequest, ProgressResponse};

use super::Controller;
use super::reassign::ClusterSurvey;
use crate::Streams;
use crate::replica_manager::replica::Replica;

/// Timeout for the other nodes' responses.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);

impl Controller {
    /// Answers other nodes' requests for the bytes that a drain has yet to copy.
    pub(crate) fn serve_progress(service: &Arc<Streams>) {
        service
            .cluster()
            .serve_call(service, |streams, request: ProgressRequest| async move {
                let bytes_left = streams.controller.bytes_left_in_led_groups(request.node);
                Some(ProgressResponse { bytes_left })
            });
    }

    /// Estimates the bytes left to copy before `node` is drained; `None` if a connected node does not respond.
    pub(super) async fn bytes_left(&self, node: u64, survey: &ClusterSurvey) -> Option<u64> {
        let service = self.service().ok()?;
        let request = ProgressRequest { node };
        let others = survey.connected.iter().filter(|id| **id != self.node_id());
        let calls = join_all(others.map(|id| service.cluster().call(*id, &request)));
        let responses = tokio::time::timeout(PROGRESS_TIMEOUT, calls).await.ok()?;
        let mut bytes = self.bytes_left_in_led_groups(node);
        for response in responses {
            bytes = bytes.saturating_add(response.ok()?.bytes_left);
        }
        Some(bytes)
    }

    fn bytes_left_in_led_groups(&self, node: u64) -> u64 {
        let replicas = self.replicas.all();
        let leading = replicas.iter().filter(|replica| replica.is_leader());
        leading.map(|replica| self.bytes_left_in(replica, node)).sum()
    }

    fn bytes_left_in(&self, replica: &Replica, node: u64) -> u64 {
        let group = &replica.group;
        let record = self
            .meta
            .with_members(|members| members.group(replica.number()).cloned());
        let voters = group.members().voters;
        let Some(record) = record.filter(|record| record.members.contains(&node) || voters.contains(&node))
        else {
            return 0;
        };
        let stored: u64 = replica
            .machine
            .with(|view| view.streams().map(|stream| stream.bytes).sum());
        if record.members.contains(&node) {
            return stored;
        }
        let lags = group.lag();
        let end = group.metrics().last_index;
        let lacking = |id: &u64| match lags.get(id).copied().flatten() {
            Some(lag) => replica.log.bytes(group.id(), end.saturating_sub(lag)..end),
            None => stored.saturating_sub(group.snapshot_sent_bytes()),
        };
        let new_members = record.members.difference(&voters);
        new_members.map(lacking).max().unwrap_or(0).min(stored)
    }
}
