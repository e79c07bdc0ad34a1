//! The replica count of new streams while some of the cluster's configured nodes have not joined.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::cluster::LEADER_TIMEOUT;
use super::replication::DEFAULT_REPLICAS;
use crate::Cluster;
use crate::error::Error;

/// Interval at which a new stream checks whether the starting nodes have joined.
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Cluster<'_> {
    /// Provides the number of nodes that this node's peer list names, including itself. Only the first call has an effect.
    pub fn set_configured_nodes(self, count: watch::Receiver<usize>) {
        self.streams.controller.configured_nodes.get_or_init(|| count);
    }

    /// Whether three or more nodes are configured, but fewer accept replicas.
    pub(crate) fn awaits_third_node(self) -> bool {
        let configured = self.streams.controller.configured_nodes.get();
        configured.is_some_and(|count| *count.borrow() >= DEFAULT_REPLICAS as usize)
            && self.active_nodes() < DEFAULT_REPLICAS
    }

    /// Returns the replica count with which a stream that wants three starts. Waits briefly for nodes that may be starting.
    ///
    /// # Errors
    /// The cluster is still forming, and could store the stream on only one disk.
    pub async fn initial_replicas(self) -> Result<i32, Error> {
        let Some(peers) = &self.streams.peers else {
            return Ok(1);
        };
        let deadline = Instant::now() + LEADER_TIMEOUT;
        while self.active_nodes() < DEFAULT_REPLICAS
            && self.nodes_may_be_joining()
            && Instant::now() < deadline
        {
            tokio::time::sleep(JOIN_POLL_INTERVAL).await;
        }
        // Read in this order, so that a node that joins in between cannot make the cluster seem deliberately small.
        let awaits_third_node = self.awaits_third_node();
        let active = self.active_nodes();
        if active >= DEFAULT_REPLICAS {
            return Ok(DEFAULT_REPLICAS);
        }
        if !awaits_third_node {
            return Ok(1);
        }
        // A node that was standalone, or was recovered by force, is the only voter. It keeps working without the others.
        if self.streams.meta_group.members().voters.len() == 1 {
            let running = self.streams.meta.with_members(|members| {
                let ids = members.active().map(|node| node.id);
                ids.filter(|id| *id == peers.node_id() || peers.is_connected(*id))
                    .count()
            });
            return Ok(if running > 1 { 2 } else { 1 });
        }
        if active == 2 {
            Ok(2)
        } else {
            Err(Error::NotAvailable)
        }
    }

    pub(crate) fn active_nodes(self) -> i32 {
        self.streams.meta.with_members(|members| members.active().count()) as i32
    }

    /// Whether this node has just started, or a node that bootstrapped the cluster has not announced itself yet.
    fn nodes_may_be_joining(self) -> bool {
        let streams = self.streams;
        let voters = streams.meta_group.members().voters;
        streams.controller.started_recently()
            || streams
                .meta
                .with_members(|members| voters.iter().any(|id| members.node(*id).is_none()))
    }
}
