//! `OffsetCommit` and `OffsetFetch`.

use std::collections::BTreeMap;
use std::time::Instant;

use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    CommitPartition, CommitTopic, CommittedPartition, CommittedTopic, FoundOffset, FoundOffsetsTopic,
    OffsetCommitRequest, OffsetCommitResponse, OffsetsTopic,
};

use super::fetch::{self, Committed};
use super::group::MemberRef;
use super::offsets::{CommittedOffset, Partition};
use super::spans::TracedCommit;
use crate::records::epochs;
use crate::scope::Scope;
use crate::topic::Topic;

/// Maximum metadata per committed offset, as in Kafka.
const MAX_METADATA_BYTES: usize = 4096;
/// Bounds the size of a commit, in which each stored offset repeats the group's name.
const MAX_NAME_BYTES_PER_COMMIT: usize = 32 << 20;

/// Sets a coordinator's error on every partition that exists and is authorized.
pub(crate) fn fail_remaining(topics: &mut [CommittedTopic], error: ErrorCode) {
    let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    partitions
        .filter(|item| {
            !error.is_none() && matches!(item.error, ErrorCode::NONE | ErrorCode::OFFSET_METADATA_TOO_LARGE)
        })
        .for_each(|item| item.error = error);
}

impl Scope<'_> {
    #[crate::boxed]
    pub async fn commit(&self, request: OffsetCommitRequest) -> OffsetCommitResponse {
        let (mut topics, commits) = self.check_commits(&request.group, request.topics);
        let member_ref = MemberRef {
            member: &request.member,
            instance: request.instance.as_deref(),
        };
        let stored = async {
            let entry = self.group_entry(&request.group).await?;
            entry
                .members()
                .may_commit(member_ref, request.generation, Instant::now())?;
            let traced = TracedCommit::start(self, &request.group, &commits);
            entry.commit(self.store, commits, u64::MAX).await?;
            if let Some(traced) = traced {
                traced.finish(self.store);
            }
            Ok(())
        };
        fail_remaining(&mut topics, stored.await.err().unwrap_or_default());
        OffsetCommitResponse {
            throttle_ms: 0,
            topics,
        }
    }

    /// Validates a commit. Returns the result for each partition, and the offsets to store.
    pub(crate) fn check_commits(
        &self,
        group: &str,
        topics: Vec<CommitTopic>,
    ) -> (Vec<CommittedTopic>, BTreeMap<Partition, CommittedOffset>) {
        let allowed = self.check_forwarder_group(group);
        let mut results = Vec::new();
        let mut commits = BTreeMap::new();
        for CommitTopic { name, partitions } in topics {
            let topic = self.topic(&name);
            let mut accept = |item: CommitPartition| {
                allowed?;
                let stream = self.partition(topic.as_ref(), item.partition, Topic::may_read)?;
                let metadata = item.metadata.unwrap_or_default();
                if metadata.len() > MAX_METADATA_BYTES
                    || commits.len() * group.len() > MAX_NAME_BYTES_PER_COMMIT
                {
                    return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
                }
                let committed = CommittedOffset {
                    offset: item.offset,
                    leader_epoch: item.leader_epoch,
                    is_known_epoch: item.leader_epoch >= 0
                        && epochs::current_epoch(&self.store.streams, &stream)
                            .is_none_or(|now| item.leader_epoch <= now),
                    metadata,
                    stream: stream.id().0,
                    sent_seq: None,
                };
                commits.insert((name.clone(), item.partition), committed);
                Ok(())
            };
            let result_of = |item: CommitPartition| CommittedPartition {
                partition: item.partition,
                error: accept(item).err().unwrap_or_default(),
            };
            let partitions = partitions.into_iter().map(result_of).collect();
            results.push(CommittedTopic { name, partitions });
        }
        (results, commits)
    }

    /// A group's committed offsets for some partitions, or for all that the principal may read.
    #[crate::boxed]
    pub async fn fetch_committed_offsets(
        &self,
        group: &str,
        wanted: Option<Vec<OffsetsTopic>>,
        must_be_stable: bool,
    ) -> Result<Vec<FoundOffsetsTopic>, ErrorCode> {
        tokio::task::coop::consume_budget().await;
        self.authorize_group(group)?;
        let read = fetch::read(
            self.store,
            self.account(),
            group,
            wanted.as_deref(),
            must_be_stable,
        );
        let Committed {
            offsets: known,
            pending,
        } = read.await?;
        let is_all = wanted.is_none();
        let wanted = wanted.unwrap_or_else(|| {
            let mut all = BTreeMap::<&str, Vec<i32>>::new();
            known
                .keys()
                .for_each(|(topic, partition)| all.entry(topic).or_default().push(*partition));
            all.into_iter()
                .map(|(name, partitions)| OffsetsTopic {
                    name: name.to_owned(),
                    partitions,
                })
                .collect()
        });
        let fetch_topic = |wanted: &OffsetsTopic| {
            let topic = self.topic(&wanted.name);
            map_partitions(wanted, |partition| {
                if topic.is_none() {
                    return no_offset(partition);
                }
                let key = (wanted.name.clone(), partition);
                match (
                    self.partition(topic.as_ref(), partition, Topic::may_read),
                    known.get(&key),
                ) {
                    (Err(error @ ErrorCode::TOPIC_AUTHORIZATION_FAILED), _) if !is_all => FoundOffset {
                        error,
                        ..no_offset(partition)
                    },
                    (Ok(_), _) if pending.contains(&key) => FoundOffset {
                        error: ErrorCode::UNSTABLE_OFFSET_COMMIT,
                        ..no_offset(partition)
                    },
                    (Ok(stream), Some(committed)) if stream.id().0 == committed.stream => FoundOffset {
                        offset: committed.offset,
                        // After disaster recovery, clients would wait for the partition to reach that epoch again.
                        leader_epoch: match epochs::current_epoch(&self.store.streams, &stream) {
                            Some(now) if committed.is_known_epoch && committed.leader_epoch > now => -1,
                            _ => committed.leader_epoch,
                        },
                        metadata: Some(committed.metadata.clone()),
                        ..no_offset(partition)
                    },
                    _ => no_offset(partition),
                }
            })
        };
        let mut topics: Vec<_> = wanted.iter().map(fetch_topic).collect();
        topics.retain_mut(|topic| {
            topic
                .partitions
                .retain(|item| !is_all || *item != no_offset(item.partition));
            !topic.partitions.is_empty()
        });
        Ok(topics)
    }
}

fn map_partitions(topic: &OffsetsTopic, find: impl Fn(i32) -> FoundOffset) -> FoundOffsetsTopic {
    FoundOffsetsTopic {
        name: topic.name.clone(),
        partitions: topic.partitions.iter().copied().map(find).collect(),
    }
}

fn no_offset(partition: i32) -> FoundOffset {
    FoundOffset {
        partition,
        offset: -1,
        metadata: Some(String::new()),
        ..FoundOffset::default()
    }
}
