//! A forwarder's position is the committed offset of the group `mainstem.to.<topic>`, so that stock tools show its lag.

use std::sync::Arc;

use mainstem_rpc::topics::{Position, PositionRequest, PositionResponse};
use mainstem_streams::command::StreamId;
use mainstem_streams::{Error, LeaderLocation, StreamRef};
use wire_kafka::ErrorCode;

use super::rules::TO;
use crate::admin::Operation;
use crate::groups::offsets::{self, CommittedOffset};
use crate::scope::Scope;
use crate::service::Topics;
use crate::topic;

pub(crate) const GROUP_PREFIX: &str = "mainstem.to.";

/// Commits `position` if there is one, and returns the committed one.
pub(super) async fn commit_or_load(
    store: &Arc<Topics>,
    partition: &StreamRef,
    position: Option<Position>,
) -> Result<Option<Position>, Error> {
    let streams = &store.streams;
    let account = partition.account();
    let _permit = store.routes.position_requests.acquire().await;
    let table = match streams.find(account, offsets::STREAM) {
        Ok(table) => table,
        Err(_) => offsets::get_or_create_stream(streams, account).await?,
    };
    let request = PositionRequest {
        stream: partition.id().0,
        position,
    };
    let response = match streams.cluster().await_leader_location(&table).await {
        LeaderLocation::Remote(node) => streams
            .cluster()
            .call(node, &request)
            .await
            .inspect_err(|_| streams.cluster().forget_leader(account, offsets::STREAM, node))?,
        LeaderLocation::Local | LeaderLocation::Unknown => serve_position(Arc::clone(store), request)
            .await
            .ok_or(Error::NotAvailable)?,
    };
    Ok(response.position)
}

/// Handles a position request on the coordinator.
pub(crate) async fn serve_position(
    store: Arc<Topics>,
    PositionRequest { stream, position }: PositionRequest,
) -> Option<PositionResponse> {
    let source = store.streams.by_id(StreamId(stream))?;
    let partition = topic::partition_of(source.name())?;
    let group = store
        .group(source.account(), &format!("{GROUP_PREFIX}{}", partition.0))
        .await
        .ok()?;
    if let Some(Position { offset, stored_ns }) = position {
        let committed = CommittedOffset {
            offset: offset as i64,
            leader_epoch: -1,
            is_known_epoch: false,
            metadata: stored_ns.to_string(),
            sent_seq: None,
            stream,
        };
        group
            .commit(&store, [(partition, committed)].into(), u64::MAX)
            .await
            .ok()?;
        return Some(PositionResponse { position });
    }
    let mut cached = group.offsets.lock().await;
    let loaded = group.load_offsets(&store, cached.take()).await.ok()?;
    let found = cached
        .insert(loaded)
        .0
        .get(&partition)
        .filter(|(_, committed)| committed.stream == stream);
    Some(PositionResponse {
        position: found.and_then(|(_, committed)| {
            Some(Position {
                offset: committed.offset.try_into().ok()?,
                stored_ns: committed.metadata.parse().unwrap_or(0),
            })
        }),
    })
}

impl Scope<'_> {
    /// Checks that the principal may change a group's offsets, if it is a forwarder's group. Moving a forwarder's position skips
    /// or repeats records, so it requires permission to configure the topic, and forwarding must be off.
    pub fn check_forwarder_group(&self, group: &str) -> Result<(), ErrorCode> {
        let Some(name) = group.strip_prefix(GROUP_PREFIX) else {
            return Ok(());
        };
        let is_active = self
            .topic(name)
            .is_some_and(|topic| topic.config.metadata.contains_key(TO));
        if !is_active && self.may_administer(Operation::Update, &topic::stream_of(name, 0)) {
            Ok(())
        } else {
            Err(ErrorCode::GROUP_AUTHORIZATION_FAILED)
        }
    }
}
