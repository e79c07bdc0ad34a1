//! An instance's fetch positions, seeks and offset commits.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use mainstem_topics::records::{BEGINNING, END};
use mainstem_topics::{Scope, Topic};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{CommitPartition, CommitTopic, FoundOffset, OffsetCommitRequest, OffsetsTopic};

use super::instance::{Instance, State};
use super::stored::{Partition, Position, Reset};
use crate::rest::error::{Code, Error, Result};

/// Maximum number of concurrent offset lookups.
const MAX_CONCURRENT_LOOKUPS: usize = 64;

pub(crate) struct Commit {
    pub(crate) partition: Partition,
    pub(crate) offset: i64,
    pub(crate) metadata: Option<String>,
}

pub(crate) enum SeekTarget {
    Offset(i64),
    /// A timestamp or sentinel, as accepted by [`Scope::offset`].
    Time(i64),
}

/// Converts a partition's error. An unknown partition gets its own code, because on an instance's routes the usual one means
/// "instance not found".
pub(crate) fn partition_error(error: ErrorCode) -> Error {
    match error {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {
            Code::PARTITION_NOT_FOUND.with_message("unknown topic or partition")
        }
        error => error.into(),
    }
}

impl State {
    /// Returns the partition's position if it is verified and its topic has not been recreated. Only such positions are read
    /// from or committed.
    pub(super) fn position(&self, scope: Scope<'_>, partition: &Partition) -> Option<&Position> {
        let position = self
            .stored
            .positions
            .get(partition)
            .filter(|position| position.is_verified)?;
        (scope.topic(&partition.0)?.id == position.topic_id).then_some(position)
    }

    /// Records that the client has processed its last poll.
    pub(super) fn confirm_last_poll(&mut self) {
        for position in self.stored.positions.values_mut() {
            position.unconfirmed = None;
        }
    }

    /// Returns the uncommitted positions, including those of the last poll.
    pub(crate) fn uncommitted(&self, scope: Scope<'_>) -> Vec<Commit> {
        self.pending_commits(scope, |position| position.offset)
    }

    fn pending_commits(&self, scope: Scope<'_>, offset: fn(&Position) -> i64) -> Vec<Commit> {
        let commit = |partition: &Partition| {
            let position = self
                .position(scope, partition)
                .filter(|position| offset(position) >= 0 && offset(position) != position.committed)?;
            Some(Commit {
                partition: partition.clone(),
                offset: offset(position),
                metadata: None,
            })
        };
        self.stored.positions.keys().filter_map(commit).collect()
    }
}

impl Instance {
    pub(crate) async fn fetch_committed(
        &self,
        scope: Scope<'_>,
        partitions: Vec<Partition>,
        must_be_stable: bool,
    ) -> Result<BTreeMap<Partition, FoundOffset>> {
        let wanted = partitions
            .into_iter()
            .map(|(name, partition)| OffsetsTopic {
                name,
                partitions: vec![partition],
            })
            .collect();
        let topics = scope
            .fetch_committed_offsets(&self.definition.group, Some(wanted), must_be_stable)
            .await?;
        Ok(topics
            .into_iter()
            .filter_map(|mut topic| {
                topic
                    .partitions
                    .pop()
                    .map(|found| ((topic.name, found.partition), found))
            })
            .collect())
    }

    pub(crate) async fn commit(
        &self,
        scope: Scope<'_>,
        state: &mut State,
        commits: Vec<Commit>,
    ) -> Result<()> {
        if state.assigned.is_none() {
            return Err(ErrorCode::REBALANCE_IN_PROGRESS.into());
        } else if commits.is_empty() {
            return Ok(());
        }
        let (member, generation) = state.membership.clone().unwrap_or((String::new(), -1));
        let mut request = OffsetCommitRequest {
            group: self.definition.group.clone(),
            generation,
            member,
            ..OffsetCommitRequest::default()
        };
        request.topics.extend(commits.iter().map(|commit| CommitTopic {
            name: commit.partition.0.clone(),
            partitions: vec![CommitPartition {
                partition: commit.partition.1,
                offset: commit.offset,
                metadata: commit.metadata.clone(),
                ..CommitPartition::default()
            }],
        }));
        let response = scope.serving("http", &self.definition.name).commit(request).await;
        let mut outcome = Ok(());
        let mut moved_backwards = false;
        for (commit, result) in commits
            .iter()
            .zip(response.topics.iter().flat_map(|topic| &topic.partitions))
        {
            if !result.error.is_none() {
                outcome = Err(partition_error(result.error));
            } else if let Some(position) = state
                .stored
                .positions
                .get_mut(&commit.partition)
                .filter(|position| position.is_verified)
            {
                moved_backwards |= commit.offset < position.committed;
                position.committed = commit.offset;
                position.unconfirmed = position.unconfirmed.and(Some(commit.offset));
            }
        }
        // Persist the positions after committing a lower offset. Otherwise a later commit could equal the stored `committed`
        // again, and a resumed instance would treat its outdated stored position as valid.
        if moved_backwards {
            self.save(&state.stored).await?;
        }
        outcome
    }

    /// Commits the polls that the client has confirmed. After a failure, the next call tries again.
    pub(super) async fn auto_commit(&self, scope: Scope<'_>, state: &mut State) {
        if self.definition.auto_commit {
            let commits = state.pending_commits(scope, Position::confirmed_offset);
            if let Err(error) = self.commit(scope, state, commits).await {
                tracing::debug!(group = ?self.definition.group, "REST auto-commit failed: {}", error.message);
            }
        }
    }

    /// Initializes missing positions of the assigned partitions. Skips, for now, partitions without a leader or with offsets
    /// pending in a transaction.
    pub(super) async fn init_positions(&self, scope: Scope<'_>, state: &mut State) -> Result<()> {
        let missing: Vec<_> = state
            .assigned
            .iter()
            .flatten()
            .filter(|partition| state.position(scope, partition).is_none())
            .cloned()
            .collect();
        if missing.is_empty() {
            return Ok(());
        }
        let found = Vec::from_iter(self.fetch_committed(scope, missing, true).await?);
        let mut was_reset = false;
        for chunk in found.chunks(MAX_CONCURRENT_LOOKUPS) {
            let mut lookups = Vec::new();
            for (partition, found) in chunk {
                lookups.push(self.initial_position(
                    scope,
                    partition,
                    found,
                    state.stored.positions.get(partition).copied(),
                ));
            }
            for (position, (partition, _)) in join_all(lookups).await.into_iter().zip(chunk) {
                was_reset |= position.is_some_and(|position| position.committed < 0);
                state
                    .stored
                    .positions
                    .extend(position.map(|position| (partition.clone(), position)));
            }
        }
        // Persist the reset: resolving `latest` again after a restart would skip records.
        if was_reset && self.definition.reset == Reset::Latest {
            self.save(&state.stored).await?;
        }
        Ok(())
    }

    async fn initial_position(
        &self,
        scope: Scope<'_>,
        (name, partition): &Partition,
        found: &FoundOffset,
        before: Option<Position>,
    ) -> Option<Position> {
        let topic_id = scope.topic(name).filter(|_| found.error.is_none())?.id;
        let committed = found.offset;
        let offset = match (before, self.definition.reset) {
            (Some(before), _) if (before.topic_id, before.committed) == (topic_id, committed) => {
                return Some(Position {
                    is_verified: true,
                    ..before
                });
            }
            _ if committed >= 0 => committed,
            (_, Reset::None) => -1,
            (None, Reset::Latest) => scope.offset(name, *partition, END).await.ok()?,
            _ => scope.offset(name, *partition, BEGINNING).await.ok()?,
        };
        Some(Position {
            topic_id,
            offset,
            committed,
            is_verified: true,
            unconfirmed: None,
        })
    }

    /// Returns the replacement for an out-of-range offset. An offset below the log start resets to the oldest record.
    pub(super) async fn reset_offset(
        &self,
        scope: Scope<'_>,
        name: &str,
        partition: i32,
        offset: i64,
    ) -> Result<i64> {
        let first = scope
            .offset(name, partition, BEGINNING)
            .await
            .map_err(partition_error)?;
        match self.definition.reset {
            Reset::None => Err(Code::ILLEGAL_STATE.with_message(format!(
                "{name}-{partition} has no valid offset, and auto.offset.reset is none"
            ))),
            Reset::Latest if offset >= first => {
                scope.offset(name, partition, END).await.map_err(partition_error)
            }
            _ => Ok(first),
        }
    }

    /// Moves the positions to `targets` atomically.
    pub(crate) async fn seek(&self, scope: Scope<'_>, targets: Vec<(Partition, SeekTarget)>) -> Result<()> {
        let mut state = self.lock_after_rebalance().await?;
        self.init_positions(scope, &mut state).await?;
        let assigned = state.assigned.as_ref().ok_or(ErrorCode::REBALANCE_IN_PROGRESS)?;
        let mut stored = state.stored.clone();
        for (key, target) in BTreeMap::from_iter(targets) {
            let name = &key.0;
            let partition = key.1;
            if !assigned.contains(&key) {
                return Err(Code::ILLEGAL_STATE
                    .with_message(format!("{name}-{partition} is not assigned to this instance")));
            }
            scope
                .partition(scope.topic(name).as_ref(), partition, Topic::may_read)
                .map_err(partition_error)?;
            let offset = match target {
                SeekTarget::Offset(offset @ 0..) => offset,
                SeekTarget::Offset(_) => {
                    return Err(Code::UNPROCESSABLE.with_message("offset must not be negative"));
                }
                SeekTarget::Time(time) => {
                    // Get the end offset first, so that a record that arrives between the two lookups is not skipped.
                    let end = scope
                        .offset(name, partition, END)
                        .await
                        .map_err(partition_error)?;
                    Some(
                        scope
                            .offset(name, partition, time)
                            .await
                            .map_err(partition_error)?,
                    )
                    .filter(|offset| *offset >= 0)
                    .unwrap_or(end)
                }
            };
            let position = *state
                .position(scope, &key)
                .ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
            stored.positions.insert(
                key,
                Position {
                    offset,
                    unconfirmed: None,
                    ..position
                },
            );
        }
        self.save(&stored).await?;
        state.stored = stored;
        self.notify_changed();
        Ok(())
    }
}
