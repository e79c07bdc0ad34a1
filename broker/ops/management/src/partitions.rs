//! Lets a read of a topic work around the partitions that have no leader.

use std::time::Duration;

use mainstem_streams::LeaderLocation;
use mainstem_topics::records::END;
use mainstem_topics::{Scope, Topic};
use tokio::time::timeout;
use wire_kafka::ErrorCode;

use crate::{Result, Store};

/// How long a read or purge waits for an election or for a leader that hangs. It is below the default timeout of commands.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum partitions that a warning names.
const MAX_NAMED: usize = 32;

/// Like [`Scope::open_topic`], but does not wait for the leader of a complete topic's first partition.
pub(crate) async fn open_for_reading(scope: Scope<'_>, name: &str) -> Result<Topic> {
    if let Some(topic) = scope.topic(name)
        && (0..topic.partitions as i32)
            .all(|number| scope.partition(Some(&topic), number, Topic::may_read).is_ok())
    {
        return Ok(topic);
    }
    Ok(scope.open_topic(name, false).await?)
}

/// Returns a partition's end offset, or `None` if no leader answers for it.
pub(crate) async fn end_offset(
    store: &Store,
    scope: Scope<'_>,
    topic: &str,
    partition: i32,
) -> Result<Option<i64>> {
    let stream = scope.partition(scope.topic(topic).as_ref(), partition, Topic::may_read)?;
    let cluster = store.streams.cluster();
    if cluster.leader_location(&stream) == LeaderLocation::Unknown {
        // Without a majority of the replicas, there is no election to wait for.
        let (all, reachable) = cluster.replicas_of(&stream);
        if !all.is_empty() && 2 * reachable.len() <= all.len() {
            return Ok(None);
        }
    }
    match timeout(LEADER_TIMEOUT, scope.offset(topic, partition, END)).await {
        Ok(Err(error)) if is_leaderless(error) => Ok(None),
        Ok(end) => Ok(Some(end?)),
        Err(_) => Ok(None),
    }
}

pub(crate) fn is_leaderless(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::LEADER_NOT_AVAILABLE | ErrorCode::NOT_LEADER_OR_FOLLOWER
    )
}

/// Says that these partitions have no leader. Returns `None` if there are none.
pub(crate) fn describe_leaderless(partitions: &[i32]) -> Option<String> {
    let verb = if partitions.len() == 1 { "has" } else { "have" };
    Some(format!("{} {verb} no leader", name_partitions(partitions)?))
}

/// Lists partitions for a message. Returns `None` if there are none.
pub(crate) fn name_partitions(partitions: &[i32]) -> Option<String> {
    let named = Vec::from_iter(partitions.iter().take(MAX_NAMED).map(i32::to_string)).join(", ");
    match partitions.len() {
        0 => None,
        1 => Some(format!("partition {named}")),
        2..=MAX_NAMED => Some(format!("partitions {named}")),
        count => Some(format!("partitions {named} and {} more", count - MAX_NAMED)),
    }
}
