//! Commands that the coordinator sends to the leaders of a share group's partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_core::auth::Principal;
use mainstem_rpc::http::Identity;
use mainstem_rpc::topics::{
    ShareAction, ShareCommand, ShareCommandsRequest, ShareCommandsResponse, ShareOutcome, ShareProgress,
};
use mainstem_streams::command::StreamId;
use mainstem_streams::share::Share;
use mainstem_streams::{Error, LeaderLocation, StreamRef};
use tokio::time::timeout;
use wire_kafka::ErrorCode;

use crate::error::{Refused, plain, refused};
use crate::groups::GroupEntry;
use crate::records::{Isolation, Seek};
use crate::service::Topics;
use crate::settings::group::{GroupSettings, OffsetReset};
use crate::topic::Topic;

/// Maximum commands in one request.
const MAX_COMMANDS: usize = 256;
/// How long a leader gets for its commands. Group maintenance repeats those that configure a consumer.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);
const CONFIGURE_TIMEOUT: Duration = Duration::from_secs(2);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct PartitionCommand {
    pub(super) group: String,
    pub(super) stream: StreamRef,
    pub(super) partition: i32,
    pub(super) action: ShareAction,
    /// Only for a reset.
    pub(super) offset: i64,
    /// Only for a creation: when the group first subscribed to the topic.
    pub(super) subscribed_ns: u64,
}

/// The result of a command. It has the progress if it described an existing consumer.
pub(super) type Outcome = Result<Option<ShareProgress>, Refused>;

/// Whether a command that failed with this error is likely to succeed soon.
pub(crate) fn is_transient(error: ErrorCode) -> bool {
    [
        ErrorCode::NOT_LEADER_OR_FOLLOWER,
        ErrorCode::REQUEST_TIMED_OUT,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ]
    .contains(&error)
}

/// One command for each existing partition of a topic.
pub(super) fn for_topic(
    store: &Topics,
    group: &GroupEntry,
    topic: &Topic,
    action: ShareAction,
) -> Vec<PartitionCommand> {
    let command = |partition| {
        Some(PartitionCommand {
            group: group.name.clone(),
            stream: topic.partition(&store.streams, group.stream.account(), partition)?,
            partition,
            action,
            offset: 0,
            subscribed_ns: 0,
        })
    };
    (0..topic.partitions as i32).filter_map(command).collect()
}

/// Runs commands on their partitions' leaders concurrently, and returns their outcomes in order.
#[crate::boxed]
pub(super) async fn run(
    store: &Topics,
    commands: Vec<PartitionCommand>,
    settings: Option<&GroupSettings>,
) -> Vec<Outcome> {
    let cluster = store.streams.cluster();
    let mut by_leader = BTreeMap::<_, Vec<usize>>::new();
    for (index, command) in commands.iter().enumerate() {
        // Partitions without a known leader are grouped by their Raft group, so that each waits only for its own election.
        let key = match cluster.leader_location(&command.stream) {
            LeaderLocation::Local => (Some(cluster.node_id()), 0),
            LeaderLocation::Remote(node) => (Some(node), 0),
            LeaderLocation::Unknown => (None, command.stream.group()),
        };
        by_leader.entry(key).or_default().push(index);
    }
    let batches: Vec<&[usize]> = by_leader
        .values()
        .flat_map(|all| all.chunks(MAX_COMMANDS))
        .collect();
    let mut calls = Vec::new();
    for batch in &batches {
        let batch: Vec<_> = batch.iter().map(|index| &commands[*index]).collect();
        let limit = match batch[0].action {
            ShareAction::Describe => DESCRIBE_TIMEOUT,
            ShareAction::Update | ShareAction::Create | ShareAction::CreateAtStart => CONFIGURE_TIMEOUT,
            ShareAction::Reset | ShareAction::Delete => CHANGE_TIMEOUT,
        };
        calls.push(timeout(limit, ask_leader(store, batch, settings)));
    }
    let no_answer = (
        ErrorCode::REQUEST_TIMED_OUT,
        "the partition's leader did not answer".to_owned(),
    );
    let mut outcomes = vec![Err(no_answer); commands.len()];
    for (batch, response) in batches.iter().zip(join_all(calls).await) {
        for (index, outcome) in batch
            .iter()
            .zip(response.ok().flatten().unwrap_or_default().outcomes)
        {
            outcomes[*index] = match outcome.error {
                0 => Ok(outcome.progress),
                error => Err((ErrorCode(error as i16), outcome.reason)),
            };
        }
    }
    outcomes
}

/// Sends commands to the leader of the first one's partition.
async fn ask_leader(
    store: &Topics,
    batch: Vec<&PartitionCommand>,
    settings: Option<&GroupSettings>,
) -> Option<ShareCommandsResponse> {
    let commands = batch.iter().map(|command| ShareCommand {
        stream: command.stream.id().0,
        group: command.group.clone(),
        action: command.action.into(),
        offset: command.offset,
        subscribed_ns: command.subscribed_ns,
    });
    let request = ShareCommandsRequest {
        commands: commands.collect(),
        settings: settings.cloned().map(Into::into),
    };
    let cluster = store.streams.cluster();
    let node = match cluster.await_leader_location(&batch[0].stream).await {
        LeaderLocation::Local => return Some(execute_all(store, request).await),
        LeaderLocation::Remote(node) => node,
        LeaderLocation::Unknown => return None,
    };
    let response = cluster.call(node, &request).await.ok()?;
    for (command, outcome) in batch.iter().zip(&response.outcomes) {
        if outcome.error == i32::from(ErrorCode::NOT_LEADER_OR_FOLLOWER.0) {
            cluster.forget_leader(command.stream.account(), command.stream.name(), node);
        }
    }
    Some(response)
}

pub(crate) async fn serve(
    store: Arc<Topics>,
    request: ShareCommandsRequest,
) -> Option<ShareCommandsResponse> {
    Some(execute_all(&store, request).await)
}

async fn execute_all(store: &Topics, request: ShareCommandsRequest) -> ShareCommandsResponse {
    let settings = GroupSettings::from(request.settings.unwrap_or_default());
    let mut calls = Vec::new();
    for command in &request.commands {
        calls.push(execute(store, command, &settings));
    }
    let outcomes = join_all(calls).await.into_iter().map(|outcome| match outcome {
        Ok(progress) => ShareOutcome {
            progress,
            ..ShareOutcome::default()
        },
        Err((error, reason)) => ShareOutcome {
            error: error.0.into(),
            reason,
            progress: None,
        },
    });
    ShareCommandsResponse {
        outcomes: outcomes.collect(),
    }
}

#[crate::boxed]
async fn execute(store: &Topics, command: &ShareCommand, settings: &GroupSettings) -> Outcome {
    let streams = &store.streams;
    let stream = streams
        .by_id(StreamId(command.stream))
        .ok_or(refused(Error::StreamNotFound))?;
    if streams.cluster().leader_location(&stream) != LeaderLocation::Local {
        return Err(refused(Error::NotAvailable));
    }
    let (account, name) = (stream.account(), stream.name());
    let share = Share::new(stream.clone(), &command.group);
    let consumers = streams.consumers();
    if command.action() != ShareAction::Describe {
        // A new leader may not have applied an earlier command yet.
        streams.reads().catch_up(account, name).await.map_err(refused)?;
    }
    let bounds = streams.reads().bounds(account, name).map_err(refused)?;
    let exists = consumers.share_config(&share).is_some();
    let start_seq = match command.action() {
        ShareAction::Describe => {
            let status = consumers.share_status(&share).await.map_err(refused)?;
            return Ok(status.map(|status| ShareProgress {
                start_offset: status.start_seq.max(bounds.start_seq) - 1,
                end_offset: bounds.last_seq.max(status.start_seq - 1),
                lag: status.unfinished,
                in_flight: status.locked,
                redelivered: status.redelivered,
                awaiting_dead_letter: status.dead,
            }));
        }
        ShareAction::Delete => {
            return consumers
                .delete_share(&share)
                .await
                .map(|()| None)
                .map_err(refused);
        }
        ShareAction::Reset => {
            let offsets = bounds.start_seq as i64 - 1..=bounds.last_seq as i64;
            if !offsets.contains(&command.offset) {
                let reason = format!("the offset must be from {} to {}", offsets.start(), offsets.end());
                return Err((ErrorCode::OFFSET_OUT_OF_RANGE, reason));
            }
            Some(command.offset as u64 + 1)
        }
        ShareAction::CreateAtStart if !exists => Some(bounds.start_seq),
        ShareAction::Create if !exists => match settings.offset_reset() {
            OffsetReset::Earliest => Some(bounds.start_seq),
            // The partition may have had no leader at the time, and records that were produced since must not be skipped.
            OffsetReset::Latest => {
                let seq = streams.reads().seq_at(account, name, command.subscribed_ns).await;
                Some(seq.map_err(refused)?.min(bounds.stable_seq + 1))
            }
            OffsetReset::ByDuration(age) => Some(
                first_seq_within(store, &stream, age)
                    .await?
                    .unwrap_or(bounds.stable_seq + 1),
            ),
        },
        _ => None,
    };
    let config = settings.to_consumer_config(&command.group);
    let mut stored = consumers.put_share(&share, config, start_seq).await;
    if stored.is_ok() && command.action() == ShareAction::Reset {
        stored = consumers.reset_share(&share, command.offset as u64 + 1).await;
    }
    match stored {
        Ok(()) => Ok(None),
        // An earlier attempt has created the consumer meanwhile.
        Err(Error::ConsumerNameInUse) => Err(refused(Error::NotAvailable)),
        Err(error @ (Error::MaximumConsumers | Error::InvalidStream(_))) => {
            Err((ErrorCode::INVALID_REQUEST, error.to_string()))
        }
        Err(error) => Err(refused(error)),
    }
}

/// The sequence of the first record whose timestamp is at most `age` ago.
async fn first_seq_within(store: &Topics, stream: &StreamRef, age: Duration) -> Result<Option<u64>, Refused> {
    let identity = Identity {
        account: stream.account().to_string(),
        user: None,
    };
    let principal: Principal = store
        .routes
        .principal(&identity)
        .ok_or(refused(Error::NotAvailable))?;
    let scope = store.scope(&principal);
    let (topic, partition) = scope.topic_of(stream).ok_or(refused(Error::StreamNotFound))?;
    let since_ms = store
        .now_ms()
        .saturating_sub(age.as_millis().try_into().unwrap_or(i64::MAX));
    let seek = Seek::Timestamp(since_ms.max(0));
    let found = scope
        .find_offset(Some(&topic), partition, seek, Isolation::ReadCommitted)
        .await;
    let (offset, _) = found.map_err(plain)?;
    Ok(u64::try_from(offset).ok().map(|offset| offset + 1))
}
