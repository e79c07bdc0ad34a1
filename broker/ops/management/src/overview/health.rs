//! Replication health and alarms. These alarms never name a stream, because the users of all accounts see them.

use std::collections::HashSet;

use mainstem_streams::{GroupInfo, KnownNode};
use serde::{Deserialize, Serialize};

use super::Inventory;
use super::report::NodeReport;
use crate::Store;
use crate::model::Severity::{Critical, Warning};
use crate::model::{Alarm, Replication, Severity};

const METADATA_GROUP: u32 = 0;
const APPLY_STALLED: &str = "apply_stalled";

/// A Raft group as one of its replicas sees it.
#[derive(Deserialize, Serialize)]
pub(super) struct GroupView {
    id: u32,
    leads: bool,
    can_commit: bool,
    is_complete: bool,
    lag: u64,
}

impl GroupView {
    pub(super) fn of(group: &GroupInfo) -> Self {
        let voters = group.members.iter().filter(|member| member.is_voter);
        let online = voters.clone().filter(|member| member.is_connected).count();
        let all = voters.count();
        Self {
            id: group.id,
            leads: group.is_leader,
            can_commit: group.leader.is_some() && !group.is_stalled && (online == all || 2 * online > all),
            is_complete: online == all,
            lag: group
                .members
                .iter()
                .filter(|member| member.is_connected)
                .filter_map(|member| member.lag)
                .max()
                .unwrap_or(0),
        }
    }
}

pub(super) fn alarm(severity: Severity, kind: &str, node: Option<&str>, message: impl ToString) -> Alarm {
    Alarm {
        severity,
        kind: kind.to_owned(),
        node: node.map(str::to_owned),
        message: message.to_string(),
    }
}

/// Assesses the health of the metadata group and of the groups that hold streams.
pub(super) fn assess(inventory: &Inventory, replies: &[NodeReport]) -> (Replication, Vec<Alarm>) {
    let mut health = Replication {
        under_replicated: inventory.replication.under_replicated,
        ..Replication::default()
    };
    let mut alarms = Vec::new();
    let mut unavailable = 0;
    for (&id, &streams) in [(&METADATA_GROUP, &0)].into_iter().chain(&inventory.groups) {
        let views = replies
            .iter()
            .flat_map(|reply| &reply.groups)
            .filter(|view| view.id == id);
        health.groups += 1;
        match views
            .max_by_key(|view| (view.leads, view.can_commit))
            .filter(|view| view.can_commit)
        {
            Some(view) => {
                health.healthy += usize::from(view.is_complete);
                health.degraded += usize::from(!view.is_complete);
                health.max_lag = health.max_lag.max(view.lag);
            }
            None => {
                health.unavailable += 1;
                unavailable += streams as u64;
                if id == METADATA_GROUP {
                    alarms.push(alarm(
                        Critical,
                        "no_quorum",
                        None,
                        "The metadata group has no leader: nothing can be created or deleted.",
                    ));
                }
            }
        }
    }
    let counted = [
        (
            Critical,
            "unavailable",
            unavailable,
            "Streams, queues or partitions without a working leader",
        ),
        (
            Warning,
            "under_replicated",
            health.under_replicated,
            "Streams, queues or partitions with too few replicas",
        ),
        (
            Warning,
            "zone_dependent",
            inventory.replication.zone_dependent_groups,
            "Raft groups that would lose their quorum with one zone",
        ),
    ];
    for (severity, kind, count, description) in counted {
        alarms.extend((count > 0).then(|| alarm(severity, kind, None, format!("{description}: {count}."))));
    }
    (health, alarms)
}

/// Whether a working leader has reported the stored messages of every group that holds streams.
pub(super) fn covers_all_streams(inventory: &Inventory, replies: &[NodeReport]) -> bool {
    // A node with a stalled group counts none of its streams.
    let counted: HashSet<u32> = replies
        .iter()
        .filter(|reply| reply.alarms.iter().all(|alarm| alarm.kind != APPLY_STALLED))
        .flat_map(|reply| &reply.groups)
        .filter(|view| view.leads && view.can_commit)
        .map(|view| view.id)
        .collect();
    inventory.groups.keys().all(|id| counted.contains(id))
}

pub(super) fn missing_node_alarm(
    KnownNode {
        name, is_connected, ..
    }: &KnownNode,
) -> Alarm {
    if *is_connected {
        alarm(
            Warning,
            "node_unresponsive",
            Some(name),
            format!("Node {name} did not answer: it is overloaded, or the cluster is being upgraded."),
        )
    } else {
        alarm(
            Critical,
            "node_down",
            Some(name),
            format!("Node {name} is unreachable."),
        )
    }
}

/// Returns the alarms that only the node itself can detect.
pub(super) fn local_alarms(NodeReport { name, stats, .. }: &NodeReport, store: Option<&Store>) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    let mut raise = |severity, kind, description: &str| {
        alarms.push(alarm(
            severity,
            kind,
            Some(name),
            format!("Node {name} {description}."),
        ))
    };
    if stats
        .max_open_files
        .is_some_and(|limit| stats.open_files > limit / 10 * 9)
    {
        raise(Warning, "open_files", "uses over 90% of its open file limit");
    }
    if let Some(store) = store {
        if store.streams.is_disk_full() {
            raise(Critical, "disk_full", "has a full disk and rejects new messages");
        } else if store.storage.read_only().is_some() {
            raise(Critical, "read_only", "has a read-only store: see its log");
        } else if store.streams.cluster().is_disk_stalled() {
            raise(
                Critical,
                "disk_stalled",
                "has a disk that does not complete writes in time",
            );
        } else if store.storage.log.free_space().is_low() {
            raise(
                Warning,
                "disk_low",
                "has less than 2 GiB of disk space left for messages",
            );
        }
        if !store.streams.cluster().apply_stalled_groups().is_empty() {
            raise(
                Critical,
                APPLY_STALLED,
                "has a Raft group that applies no entries: its streams and queues are waiting",
            );
        }
        if store.streams.cluster().meets_other_cluster() {
            raise(
                Warning,
                "other_cluster",
                "refuses, or is refused by, a node of another cluster: see its log",
            );
        }
        if store.streams.cluster().is_port_exposed() {
            raise(
                Warning,
                "cluster_port_open",
                "accepts peers without authentication: set cluster.secret or cluster.tls on all nodes",
            );
        }
        if store.streams.clock().status().is_skewed() {
            raise(
                Warning,
                "clock_skew",
                "has a clock that stepped, or that disagrees with other nodes",
            );
        }
        let routes = store.topics.routes().report();
        if routes.stalled > 0 {
            raise(
                Warning,
                "forwarding_stalled",
                "cannot forward records for mainstem.to: a destination is full or unavailable",
            );
        }
        if routes.suspended > 0
            || store
                .queues
                .suspended_counts()
                .into_iter()
                .any(|(_, count)| count > 0)
        {
            raise(
                Warning,
                super::routes::ROUTES_SUSPENDED,
                "has suspended bindings or routes: see its log",
            );
        }
    }
    alarms
}
