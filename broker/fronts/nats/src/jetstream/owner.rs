//! Determines the owner of a push consumer, on the node that its creator is connected to.

use std::time::Duration;

use mainstem_core::Source;
use mainstem_core::subject::is_inbox;
use mainstem_streams::config::ConsumerConfig;

use super::JetStream;
use super::api::Request;
use super::json::{self, request::ConsumerCreate};
use super::subject::Op;

/// Leaves time to answer before a client's default timeout.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(2);

/// The user who asks for a consumer. Call it on the publisher's worker.
pub(super) fn requester(op: &Op<'_>, source: Source) -> Option<Box<str>> {
    match op {
        Op::ConsumerCreate(_) if source.node == 0 => mainstem_front::local_conn(source.conn)?.user(),
        _ => None,
    }
}

/// Whether the consumer needs an owner, and all nodes support owners.
pub(super) async fn should_record(jetstream: &JetStream, request: &Request) -> bool {
    let needs_owner = json::read::<ConsumerCreate>(&request.body, false).is_ok_and(|create| {
        let config = ConsumerConfig::from(create.config);
        config.is_push() && !is_inbox(config.deliver_subject.as_bytes())
    });
    let Some(streams) = jetstream.streams().filter(|_| needs_owner && request.enabled) else {
        return false;
    };
    let level = tokio::time::timeout(ACTIVATION_TIMEOUT, streams.level_4()).await;
    matches!(level, Ok(Ok(Some(_))))
}
