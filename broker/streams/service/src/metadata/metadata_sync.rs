//! Applies committed metadata changes to this node's registry, and propagates this node's changes to its peers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::reconcile::start_consumers;
use crate::Streams;
use crate::command::StreamId;
use crate::handle::{StreamLocation, StreamRef};
use crate::meta::StreamRecord;
use crate::peers::{CapturePage, CapturedSubjects, PeerRequest, PeerResponse, Peers};
use crate::service::TRANSFER_RETRY_DELAY;

/// Maximum time that a response waits for peers to learn of a metadata change.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum streams per response to a client-only node's request for captured subjects.
const MAX_STREAMS_PER_CAPTURE_PAGE: usize = 1024;

impl Streams {
    /// Waits until all peers know of a change to a stream, so that a client can then use it through any node. A peer that does
    /// not confirm in time learns of it later.
    #[crate::boxed]
    pub(crate) async fn propagate(&self, stream: StreamId) {
        let Some(peers) = &self.peers else { return };
        let others = peers.transport().peers();
        let confirmed = others
            .iter()
            .map(|other| self.propagate_to(peers, other.id, stream));
        // A timeout is harmless: a lookup of an unknown stream takes a read barrier.
        let _ = tokio::time::timeout(PROPAGATION_TIMEOUT, join_all(confirmed)).await;
    }

    /// Waits until a peer knows of a change to a stream. A disconnected peer is waited for only shortly after startup, when it
    /// may be about to connect and may already serve clients.
    async fn propagate_to(&self, peers: &Peers, node: u64, stream: StreamId) {
        let request = PeerRequest::ConfirmStreams(vec![stream]);
        loop {
            let confirmed = if peers.is_connected(node) {
                peers
                    .request_with_timeout::<Vec<StreamId>>(node, &request, PROPAGATION_TIMEOUT)
                    .await
            } else if self.controller.started_recently() {
                PeerResponse::NotLeader
            } else {
                return;
            };
            if matches!(confirmed, PeerResponse::Done(_)) {
                return;
            }
            tokio::time::sleep(TRANSFER_RETRY_DELAY).await;
        }
    }

    /// Lists the captured subjects of up to `limit` streams with IDs above `after`, for a client-only node. The list is empty if
    /// the metadata is still at `version`.
    pub(crate) async fn captured_subjects(
        &self,
        version: u64,
        after: StreamId,
        limit: u64,
    ) -> PeerResponse<CapturePage> {
        if let Err(error) = self.cluster().barrier().await {
            return PeerResponse::Refused(error);
        }
        let applied = self.meta_group.metrics().applied;
        if applied == version {
            return PeerResponse::Done(CapturePage {
                version,
                ..CapturePage::default()
            });
        }
        let limit = usize::try_from(limit)
            .unwrap_or(usize::MAX)
            .min(MAX_STREAMS_PER_CAPTURE_PAGE);
        let to_captured = |record: &Arc<StreamRecord>| CapturedSubjects {
            stream: record.id,
            account: Box::from(&*record.account),
            subjects: record.config.subjects.clone(),
        };
        let streams = self
            .meta
            .with(|catalog| catalog.after(after).take(limit).map(to_captured).collect());
        PeerResponse::Done(CapturePage {
            version: applied,
            streams,
        })
    }

    /// Applies the metadata changes since the last call to the registry.
    pub(crate) fn sync_registry(&self) {
        self.sync_streams(|| self.meta.take_changed());
    }

    /// Updates the registry entries of the `changed` streams. Consumers start only once all are registered, since the streams
    /// may dead-letter to each other.
    pub(crate) fn sync_streams(&self, changed: impl FnOnce() -> BTreeSet<StreamId>) {
        // Serialized, so that a call that finds no changes returns only after a concurrent call has applied them.
        let _guard = self.metadata_sync_lock.lock();
        let new: Vec<_> = changed()
            .into_iter()
            .filter_map(|id| self.sync_stream(id))
            .collect();
        new.iter().for_each(start_consumers);
    }

    /// Applies this node's own change to one stream to the registry.
    pub(crate) fn sync_stream_now(&self, id: StreamId) {
        self.sync_streams(|| [id].into());
    }

    /// Updates one stream's registry entry from its metadata record. Returns the stream if it is new.
    fn sync_stream(&self, id: StreamId) -> Option<StreamRef> {
        let record = self.meta.with(|catalog| catalog.get(id));
        let known = self.registry.by_id(id);
        match (record, known) {
            (Some(record), None) => return self.register_idle(&record),
            (Some(record), Some(stream)) => {
                stream.reconfigure(&record.config);
                self.rebind_group(&stream, &record);
                self.announce_config(&stream, Some(&record.config));
            }
            (None, Some(stream)) => {
                self.announce_config(&stream, None);
                self.registry.remove(&stream);
            }
            (None, None) => {}
        }
        None
    }

    /// Points a stream's handle at its current group, and wakes the tasks that wait on its move. If the group is not known yet,
    /// [`register_group`](Self::register_group) repeats this later.
    fn rebind_group(&self, stream: &StreamRef, record: &StreamRecord) {
        stream.set_moving(record.moves.target_group.is_some());
        let before = stream.location();
        let ingress = self.replicas.ingress(record.group);
        if let Some(ingress) = ingress.filter(|_| before.group != record.group) {
            stream.move_to(StreamLocation {
                group: record.group,
                proposals: Arc::clone(&ingress.proposals),
                inbox: ingress.inbox.clone(),
            });
            self.leadership_changed.send_replace(());
            if let Some(replica) = self.replicas.get(before.group) {
                replica.watermarks.end(stream.id());
            }
        }
        // The old group's proposer can now redirect or retry the publishes it has buffered.
        before.proposals.wake();
        self.moves_changed.notify_waiters();
    }

    /// Registers the streams whose metadata records arrived before their group was known.
    pub(crate) fn register_group(&self, group: u32) {
        let is_in_group = |record: &&Arc<StreamRecord>| record.group == group;
        let _guard = self.metadata_sync_lock.lock();
        let record: Vec<_> = self
            .meta
            .with(|catalog| catalog.all().filter(is_in_group).cloned().collect());
        for record in record {
            match self.registry.by_id(record.id) {
                None => drop(self.register(&record)),
                Some(stream) => self.rebind_group(&stream, &record),
            }
        }
    }
}
