//! Announces new leaders, lost quorums and a full disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use mainstem_raft::Group;

use super::replica::META;
use crate::Streams;
use crate::api::consumer_queries::consumers_of;
use crate::events::ClusterEvent;
use crate::types::ClusterInfo;

/// Problems that have been announced and are not yet resolved.
#[derive(Default)]
pub(crate) struct Alarms {
    is_disk_full: bool,
    stalled_groups: BTreeSet<u32>,
}

impl Alarms {
    /// Announces the problems that are new.
    pub(crate) fn check(&mut self, streams: &Streams) {
        let was_full = std::mem::replace(&mut self.is_disk_full, streams.is_disk_full());
        if self.is_disk_full && !was_full {
            streams.events.cluster_event(ClusterEvent::DiskFull);
        }
        let replicas = streams.replicas.all();
        let stalled_groups = replicas
            .iter()
            .filter(|replica| replica.group.metrics().is_stalled)
            .map(|replica| replica.number());
        let before = std::mem::replace(&mut self.stalled_groups, stalled_groups.collect());
        for &number in self.stalled_groups.difference(&before) {
            streams.announce_group(number, false);
        }
    }
}

impl Streams {
    /// Announces each term in which this node leads. The task ends with its replica.
    pub(crate) fn watch_elections(self: &Arc<Self>, group: &Group) {
        if !self.is_clustered() {
            return;
        }
        let streams = Arc::downgrade(self);
        let number = group.id().0;
        let mut roles = group.role();
        tokio::spawn(async move {
            let mut announced = None;
            loop {
                let term = roles
                    .wait_for(|role| role.leads && Some(role.term) != announced)
                    .await
                    .map(|role| role.term);
                let (Ok(term), Some(streams)) = (term, streams.upgrade()) else {
                    return;
                };
                announced = Some(term);
                match number {
                    META => streams.events.cluster_event(ClusterEvent::MetadataLeader),
                    _ => streams.announce_group(number, true),
                }
            }
        });
    }

    /// Announces the leader of a new stream or consumer. Its group already has one, so no election would announce it.
    pub(crate) fn announce_first_leader(&self, account: &str, stream: &str, consumer: Option<&str>) {
        if let Some(stream) = &self.registry.find(account, stream)
            && let Some(group) = &self.replicated_group(stream.group(), true)
        {
            self.events.cluster_event(ClusterEvent::Leadership {
                stream,
                consumer,
                group,
            });
        }
    }

    fn announce_group(&self, number: u32, has_quorum: bool) {
        let (Some(replica), Some(group)) = (
            self.replicas.get(number),
            self.replicated_group(number, has_quorum),
        ) else {
            return;
        };
        let ids: Vec<_> = replica.machine.with(|view| {
            view.streams()
                .filter(|stream| stream.is_resident())
                .map(|stream| stream.id)
                .collect()
        });
        for stream in ids.into_iter().filter_map(|id| self.registry.by_id(id)) {
            let announce = |consumer: Option<&str>| {
                self.events.cluster_event(ClusterEvent::Leadership {
                    stream: &stream,
                    consumer,
                    group: &group,
                });
            };
            announce(None);
            for (name, _) in consumers_of(&replica, stream.id()) {
                announce(Some(&name));
            }
        }
    }

    fn replicated_group(&self, number: u32, has_quorum: bool) -> Option<ClusterInfo> {
        let group = self
            .cluster()
            .cluster_info(number)
            .filter(|group| !group.replicas.is_empty())?;
        if has_quorum {
            group.leader.is_some().then_some(group)
        } else {
            Some(ClusterInfo {
                leader: None,
                ..group
            })
        }
    }
}
