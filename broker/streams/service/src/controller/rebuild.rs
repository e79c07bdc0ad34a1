//! Tells a damaged node which groups need a quorum before it may rebuild itself. [`crate::peers::rebuild`] is the caller.

use std::collections::BTreeSet;
use std::sync::Arc;

use mainstem_rpc::rebuild::{Group, Request, Response};
use mainstem_storage::{Durability, StorageError};

use super::Controller;
use super::reassign::ClusterSurvey;
use crate::Streams;
use crate::meta::GroupRecord;
use crate::replica_manager::replica::META;

impl Controller {
    pub(super) fn serve_rebuild_check(service: &Arc<Streams>) {
        service
            .cluster()
            .serve_call(service, |streams, request: Request| async move {
                let controller = &streams.controller;
                controller.refresh().await.ok()?;
                let survey = controller.survey_cluster().await;
                let metadata = controller.meta_group.members();
                let mut groups = vec![Group {
                    id: META,
                    voters: metadata.voters.into_iter().collect(),
                    is_unsettled: metadata.is_changing,
                }];
                controller.meta.with_members(|members| {
                    let all = members.groups();
                    groups.extend(all.filter_map(|group| dependent_group(group, request.node, &survey)));
                });
                let is_read_only = matches!(streams.log.is_full(), Some(StorageError::ReadOnly(_)));
                (!is_read_only && !controller.is_rolled_back()).then_some(Response { groups })
            });
    }
}

/// Describes `group` for the quorum check, if it is replicated and `node` may be a voter in it. Node 0 stands for any node.
fn dependent_group(group: &GroupRecord, node: u64, survey: &ClusterSurvey) -> Option<Group> {
    let report = survey.reports.get(&group.id);
    let voters: &BTreeSet<u64> = report.map_or(&group.members, |report| &report.voters);
    // A group of two has no quorum without the damaged node. Ignore it when empty, so deleting its streams unblocks the rebuild.
    let min_voters = if survey.used_groups.contains(&group.id) {
        2
    } else {
        3
    };
    // A group that has no leader although most of its assigned members are online may be moving off the node.
    let may_be_moving = report.is_none() && voters.intersection(&survey.connected).count() * 2 > voters.len();
    let may_vote = node == 0 || voters.contains(&node) || may_be_moving;
    (may_vote && voters.len().min(group.replicas) >= min_voters).then(|| Group {
        id: group.id,
        voters: voters.iter().copied().collect(),
        // Exempt in-memory groups: a restarted replica may wait for the damaged node, whose disk has no data for the group.
        is_unsettled: group.durability != Durability::Memory
            && report.is_none_or(|report| !report.is_settled),
    })
}
