//! Maintenance mode: a node gives up its leaderships and clients, and keeps its replicas. The mode is kept only in the node's
//! memory, so a restart ends it, and neither entering nor leaving it needs a quorum.

use std::collections::BTreeSet;
use std::sync::Arc;

use mainstem_raft::Group;
use mainstem_rpc::maintenance::{Request, Response};

use super::Controller;
use super::nodes::{NodeError, find_meant_node, stream_label, truncate_list};
use crate::Streams;
use crate::error::Error;
use crate::replica_manager::replica::META;

/// How far a node's maintenance has got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MaintenanceStatus {
    pub is_on: bool,
    /// The number of Raft groups that the node still leads although they have other voters.
    pub led_groups: u32,
    /// The names of the streams (and the metadata group) whose only voter is this node. A long list is truncated.
    pub immovable: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MaintenanceError {
    #[error("node {0:?} is offline; a node always starts outside maintenance")]
    Offline(Box<str>),
    #[error(
        "no other node could lead the groups of {0:?}: their other replicas are offline, full or in maintenance"
    )]
    NoOtherLeader(Box<str>),
    #[error("node {0:?} did not respond: `mainstem cluster status` shows whether it is in maintenance")]
    NoResponse(Box<str>),
    #[error(transparent)]
    Node(#[from] NodeError),
}

impl Controller {
    /// Whether this node or a connected peer is in maintenance.
    pub fn is_in_maintenance(&self, node: u64) -> bool {
        self.service()
            .is_ok_and(|service| service.groups.is_in_maintenance(node))
    }

    /// Begins or ends the maintenance of a node, given by name or ID. If `is_on` is `None`, only returns the status. Does not
    /// wait for leaders to move, and works on any node.
    ///
    /// # Errors
    /// An error leaves the node's mode unchanged, except that the outcome of [`MaintenanceError::NoResponse`] is unknown.
    #[crate::boxed]
    pub async fn maintenance(
        &self,
        node: &str,
        is_on: Option<bool>,
    ) -> Result<MaintenanceStatus, MaintenanceError> {
        let service = self.service().map_err(NodeError::from)?;
        let id = self.find_member(node).await?;
        let is_local = id == self.node_id();
        if !is_local && !self.peers.as_ref().is_some_and(|peers| peers.is_connected(id)) {
            return Err(MaintenanceError::Offline(node.into()));
        }
        let request = Request { is_on };
        let response = if is_local {
            self.handle_maintenance(&service, request)
        } else {
            let response = service.cluster().call(id, &request).await;
            response.map_err(|error| match error {
                Error::OutcomeUnknown => MaintenanceError::NoResponse(node.into()),
                error => NodeError::from(error).into(),
            })?
        };
        if response.is_refused {
            return Err(MaintenanceError::NoOtherLeader(node.into()));
        }
        Ok(MaintenanceStatus {
            is_on: response.is_on,
            led_groups: response.led_groups,
            immovable: response.immovable,
        })
    }

    /// Resolves a node's name or ID. It needs a quorum only if the node is not known here.
    async fn find_member(&self, node: &str) -> Result<u64, NodeError> {
        let find = || {
            self.meta.with_members(|members| {
                let id = find_meant_node(members, node, |id| self.is_reachable(id))?;
                if members.is_member(id) {
                    Ok(id)
                } else {
                    Err(NodeError::Removed(node.into()))
                }
            })
        };
        if find().is_err() {
            self.refresh().await?;
        }
        find()
    }

    pub(super) fn serve_maintenance(service: &Arc<Streams>) {
        service
            .cluster()
            .serve_call(service, |service, request: Request| async move {
                Some(service.controller.handle_maintenance(&service, request))
            });
    }

    fn handle_maintenance(&self, service: &Streams, request: Request) -> Response {
        let own = self.node_id();
        let (alone, shared): (Vec<_>, Vec<_>) = service
            .local_groups()
            .into_iter()
            .filter(|group| group.members().voters.contains(&own))
            .partition(|group| group.members().voters.len() == 1);
        let was_on = self.is_in_maintenance(own);
        let is_on = request.is_on.unwrap_or(was_on);
        if is_on && !was_on && !self.can_others_lead(&shared) {
            return Response {
                is_refused: true,
                ..Response::default()
            };
        }
        if is_on != was_on {
            service.groups.set_maintenance(is_on);
            self.set_maintenance(is_on);
            let change = if is_on { "begun" } else { "ended" };
            tracing::info!("maintenance {change} by an operator");
        }
        let led = shared.iter().filter(|group| group.leader() == Some(own));
        Response {
            is_on,
            led_groups: u32::try_from(led.count()).unwrap_or(u32::MAX),
            immovable: self.describe_contents(&alone),
            is_refused: false,
        }
    }

    /// Whether some other node may lead, and each of `groups` has such a voter.
    fn can_others_lead(&self, groups: &[Arc<Group>]) -> bool {
        let may_lead = |id: u64| id != self.node_id() && self.may_lead(id);
        let has_successor = |group: &Arc<Group>| group.members().voters.into_iter().any(may_lead);
        self.nodes().into_keys().any(may_lead) && groups.iter().all(has_successor)
    }

    /// Names the streams in these groups, and the metadata group if it is among them.
    fn describe_contents(&self, groups: &[Arc<Group>]) -> Vec<String> {
        let numbers: BTreeSet<u32> = groups.iter().map(|group| group.id().0).collect();
        let metadata = numbers.contains(&META).then(|| "the metadata group".to_owned());
        truncate_list(self.meta.with(|catalog| {
            let streams = catalog.all().filter(|record| numbers.contains(&record.group));
            let streams = streams.map(|record| stream_label(record));
            metadata.into_iter().chain(streams).collect()
        }))
    }
}
