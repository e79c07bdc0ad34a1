//! Admin requests on share groups: describing them, and reading, resetting and deleting their offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use mainstem_rpc::topics::{ShareAction, ShareProgress};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{DescribedShareGroup, OffsetsTopic, ShareOffset, ShareOffsetsTopic};

use super::check_name;
use super::commands::{self, PartitionCommand};
use crate::error::{Refused, error_fields, plain};
use crate::groups::GroupEntry;
use crate::groups::lag::PartitionLag;
use crate::scope::Scope;
use crate::service::Topics;
use crate::topic::{Topic, TopicId};

/// The new start offset of a share group in one partition.
#[derive(Clone, Debug)]
pub struct ShareOffsetReset<'a> {
    pub topic: &'a str,
    pub partition: i32,
    pub offset: i64,
}

impl Scope<'_> {
    #[crate::boxed]
    pub async fn describe_share_group(&self, group: &str) -> Result<DescribedShareGroup, Refused> {
        let entry = self.group_entry(group).await.map_err(plain)?;
        let members = entry.members();
        let share = members.share.as_ref().ok_or_else(|| not_found(group))?;
        Ok(share.describe(group, &|id| Some(self.topic_by_id(id)?.name)))
    }

    /// A share group's start offsets and lag in some partitions, or in all that it has read and the principal may read.
    #[crate::boxed]
    pub async fn share_offsets(
        &self,
        group: &str,
        wanted: Option<Vec<OffsetsTopic>>,
    ) -> Result<Vec<ShareOffsetsTopic>, Refused> {
        let entry = self.group_entry(group).await.map_err(plain)?;
        let mut found = BTreeMap::new();
        for partition in self.store.share_partitions(&[entry]).await.into_iter().flatten() {
            let mut offset = ShareOffset {
                partition: partition.partition,
                ..ShareOffset::default()
            };
            match partition.lag {
                Some(lag) => (offset.start_offset, offset.lag) = (partition.offset, lag as i64),
                None => {
                    let reason = "the partition's leader did not answer".to_owned();
                    (offset.error, offset.error_message) =
                        error_fields(Err((ErrorCode::LEADER_NOT_AVAILABLE, reason)));
                }
            }
            let of_topic: &mut BTreeMap<_, _> = found.entry(partition.topic).or_default();
            of_topic.insert(offset.partition, offset);
        }
        let wanted = wanted.unwrap_or_else(|| {
            let visible = found.iter().filter(|(name, _)| {
                self.topic(name)
                    .is_some_and(|topic| self.is_permitted(&topic, Topic::may_read))
            });
            let topics = visible.map(|(name, offsets)| OffsetsTopic {
                name: name.clone(),
                partitions: offsets.keys().copied().collect(),
            });
            topics.collect()
        });
        let describe = |OffsetsTopic { name, partitions }| {
            let topic = self.topic(&name);
            let is_hidden = topic
                .as_ref()
                .is_some_and(|topic| !self.is_permitted(topic, Topic::may_read));
            let offset = |partition| match found.get(&name).and_then(|offsets| offsets.get(&partition)) {
                Some(offset) if !is_hidden => ShareOffset::clone(offset),
                _ => ShareOffset {
                    partition,
                    error: if is_hidden {
                        ErrorCode::TOPIC_AUTHORIZATION_FAILED
                    } else {
                        ErrorCode::NONE
                    },
                    ..ShareOffset::default()
                },
            };
            ShareOffsetsTopic {
                id: self.visible_topic_id(&name),
                partitions: partitions.into_iter().map(offset).collect(),
                name,
            }
        };
        Ok(wanted.into_iter().map(describe).collect())
    }

    /// A topic's ID; zero if the topic does not exist or the principal may not see it.
    pub fn visible_topic_id(&self, name: &str) -> TopicId {
        let topic = self.topic(name).filter(|topic| self.may_see(topic));
        topic.map(|topic| topic.id).unwrap_or_default()
    }

    /// Restarts a share group without members at the given offsets, and creates the group if necessary. Its delivery counts in
    /// these partitions are forgotten. Returns an outcome for each reset.
    #[crate::boxed]
    pub async fn reset_share_offsets(
        &self,
        group: &str,
        resets: &[ShareOffsetReset<'_>],
    ) -> Result<Vec<Result<(), Refused>>, Refused> {
        check_name(group)?;
        let entry = self
            .entry_with_reservation(group, group.len())
            .await
            .map_err(plain)?;
        entry.become_share_group(self.store).await?;
        let _guard = entry.offsets.lock().await;
        let mut outcomes = vec![Ok(()); resets.len()];
        let mut commands = Vec::new();
        let mut indexes = Vec::new();
        let settings = {
            let members = &mut *entry.members();
            let share = members.share.as_mut().ok_or_else(|| not_found(group))?;
            if share.len() > 0 {
                return Err(not_empty());
            }
            for (index, reset) in resets.iter().enumerate() {
                let topic = self.topic(reset.topic);
                match self.partition(topic.as_ref(), reset.partition, Topic::may_read) {
                    Ok(stream) => {
                        topic.iter().for_each(|topic| {
                            share.add_topic(topic.id, topic.partitions, self.store.streams.wall_ns())
                        });
                        indexes.push(index);
                        commands.push(PartitionCommand {
                            group: group.to_owned(),
                            stream,
                            partition: reset.partition,
                            action: ShareAction::Reset,
                            offset: reset.offset,
                            subscribed_ns: 0,
                        });
                    }
                    Err(error) => outcomes[index] = Err(plain(error)),
                }
            }
            members.settings.clone()
        };
        entry.save_or_fail(self.store).await?;
        for (index, outcome) in indexes
            .into_iter()
            .zip(commands::run(self.store, commands, Some(&settings)).await)
        {
            outcomes[index] = outcome.map(drop);
        }
        Ok(outcomes)
    }

    /// Deletes the progress of a share group without members in some topics. Returns an outcome for each topic.
    #[crate::boxed]
    pub async fn delete_share_offsets(
        &self,
        group: &str,
        topics: &[String],
    ) -> Result<Vec<Result<(), Refused>>, Refused> {
        let entry = self.group_entry(group).await.map_err(plain)?;
        let _guard = entry.offsets.lock().await;
        let read = entry.begin_share_deletion()?;
        let mut outcomes = Vec::new();
        for name in topics {
            let topic = self.topic(name);
            outcomes.push(
                match self.partition(topic.as_ref(), 0, Topic::may_read).map(|_| topic) {
                    Ok(Some(topic)) if read.contains(&topic.id) => {
                        entry.delete_share_topic(self.store, &topic.id).await
                    }
                    Ok(_) => Err((
                        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                        "the group has no offsets in this topic".to_owned(),
                    )),
                    Err(error) => Err(plain(error)),
                },
            );
        }
        entry.save_or_fail(self.store).await?;
        Ok(outcomes)
    }
}

impl GroupEntry {
    /// Deletes a share group without members. Its settings remain, as in Kafka. The caller holds the offsets lock.
    pub(in crate::groups) async fn delete_share_group(&self, store: &Topics) -> Result<(), Refused> {
        store
            .streams
            .cluster()
            .refresh()
            .await
            .map_err(crate::error::refused)?;
        for topic in self.begin_share_deletion()? {
            self.delete_share_topic(store, &topic).await?;
        }
        {
            let mut members = self.members();
            members.share = None;
            members.is_changed = true;
        }
        self.save_or_fail(store).await
    }

    /// Checks that this is a share group without members, and returns its topics.
    fn begin_share_deletion(&self) -> Result<Vec<TopicId>, Refused> {
        let mut members = self.members();
        let share = members.share.as_mut().ok_or_else(|| not_found(&self.name))?;
        if share.len() > 0 {
            return Err(not_empty());
        }
        // If the deletion fails midway, the next member must get new consumers.
        share.configured.clear();
        Ok(share.topic_ids())
    }

    async fn delete_share_topic(&self, store: &Topics, id: &TopicId) -> Result<(), Refused> {
        if let Some(topic) = Topic::find_by_id(&store.streams, self.stream.account(), id) {
            let commands = commands::for_topic(store, self, &topic, ShareAction::Delete);
            for outcome in commands::run(store, commands, None).await {
                outcome?;
            }
        }
        if let Some(share) = &mut self.members().share {
            share.remove_topic(id);
        }
        Ok(())
    }
}

impl Topics {
    /// For each group, the partitions that it has read as a share group, in order. A partition whose leader does not answer is
    /// listed without its lag.
    pub(in crate::groups) async fn share_partitions(
        &self,
        groups: &[Arc<GroupEntry>],
    ) -> Vec<Vec<PartitionLag>> {
        let mut commands = Vec::new();
        let mut partitions = Vec::new();
        for (index, group) in groups.iter().enumerate() {
            let ids = group.members().share.as_ref().map(super::ShareGroup::topic_ids);
            let topics = ids
                .iter()
                .flatten()
                .filter_map(|id| Topic::find_by_id(&self.streams, group.stream.account(), id));
            let by_name: BTreeMap<_, _> = topics.map(|topic| (topic.name.clone(), topic)).collect();
            for (name, topic) in by_name {
                for command in commands::for_topic(self, group, &topic, ShareAction::Describe) {
                    let partition =
                        PartitionLag::new(name.clone(), command.partition, command.stream.id(), None);
                    partitions.push((index, partition));
                    commands.push(command);
                }
            }
        }
        let mut found: Vec<Vec<PartitionLag>> = groups.iter().map(|_| Vec::new()).collect();
        for ((index, partition), outcome) in partitions
            .into_iter()
            .zip(commands::run(self, commands, None).await)
        {
            match outcome {
                Ok(Some(progress)) => found[index].push(with_progress(partition, progress)),
                Ok(None) => {}
                Err(_) => found[index].push(partition),
            }
        }
        found
    }
}

fn with_progress(partition: PartitionLag, progress: ShareProgress) -> PartitionLag {
    PartitionLag {
        offset: progress.start_offset as i64,
        is_committed: true,
        end: Some(progress.end_offset),
        lag: Some(progress.lag),
        share: Some(crate::groups::lag::ShareCounts {
            in_flight: progress.in_flight,
            redelivered: progress.redelivered,
            awaiting_dead_letter: progress.awaiting_dead_letter,
        }),
        ..partition
    }
}

fn not_found(group: &str) -> Refused {
    (
        ErrorCode::GROUP_ID_NOT_FOUND,
        format!("Share group {group:.255} not found."),
    )
}

fn not_empty() -> Refused {
    (
        ErrorCode::NON_EMPTY_GROUP,
        "the group has members: stop them first".to_owned(),
    )
}
