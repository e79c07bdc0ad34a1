//! The cluster ID. The metadata group agrees on it once format 8 is active, and the transport then refuses other clusters' nodes.

use std::sync::Weak;
use std::time::Duration;

use mainstem_transport::{ClusterId, FIRST_FORMAT_WITH_ID};

use crate::error::Error;
use crate::meta::MetaCommand;
use crate::{Cluster, Streams};

/// Delay between attempts just after startup, when nodes may be waiting to join.
const STARTUP_RETRY_DELAY: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Gives the transport the cluster's ID, and first creates it if there is none. Format 8 must be active.
pub(crate) async fn establish_cluster_id(streams: Weak<Streams>) {
    while let Some(service) = streams.upgrade() {
        // A new cluster may have no member yet, because joining waits for the ID.
        let may_establish = service.cluster().is_member() || service.meta_group.is_leader();
        if may_establish && service.cluster().learn_or_create_id().await.is_ok() {
            return;
        }
        let delay = if service.controller.started_recently() {
            STARTUP_RETRY_DELAY
        } else {
            RETRY_DELAY
        };
        drop(service);
        tokio::time::sleep(delay).await;
    }
}

impl Cluster<'_> {
    async fn learn_or_create_id(self) -> Result<(), Error> {
        let Some(peers) = &self.streams.peers else {
            return Ok(());
        };
        // A forced recovery replaces the ID. Until then the metadata has the old one, and so has a log that is being replayed.
        if self.streams.is_recovering_alone && peers.transport().cluster_id().is_some() {
            return Ok(());
        }
        self.refresh().await?;
        if self.stored_id().is_none() {
            self.replace_id(ClusterId(rand::random())).await?;
        }
        let id = self.stored_id().ok_or(Error::NotAvailable)?;
        self.streams.update_rejected_peers();
        peers
            .transport()
            .update_admission_rules(|rules| rules.identity.cluster_id = Some(id));
        Ok(())
    }

    fn stored_id(self) -> Option<ClusterId> {
        self.streams
            .meta
            .with_members(|members| members.cluster_id)
            .map(ClusterId)
    }

    /// Replaces the ID that this node's metadata has, unless another node has just done so.
    pub(crate) async fn replace_id(self, id: ClusterId) -> Result<(), Error> {
        self.require_format_8().await?.ok_or(Error::NotAvailable)?;
        let expected = self.stored_id().map(|stored| stored.0);
        self.streams
            .change_metadata(&MetaCommand::SetClusterId { expected, id: id.0 })
            .await?;
        self.refresh().await
    }

    /// Whether `node` must wait to join until the transport has the cluster's ID, and so has checked the node's. The nodes that
    /// bootstrapped the cluster need not wait.
    pub(crate) fn must_await_id(self, node: u64) -> bool {
        let lacks_id = self
            .streams
            .peers
            .as_ref()
            .is_some_and(|peers| peers.transport().cluster_id().is_none());
        lacks_id
            && self.load_format_version() >= FIRST_FORMAT_WITH_ID
            && !self.streams.meta_group.members().addresses.contains_key(&node)
    }

    /// Whether this node and a running node of another cluster refuse each other.
    pub fn meets_other_cluster(self) -> bool {
        self.streams
            .peers
            .as_ref()
            .is_some_and(|peers| peers.transport().meets_other_cluster())
    }

    /// Whether untrusted hosts can connect to this node's cluster port without any credentials.
    pub fn is_port_exposed(self) -> bool {
        self.streams
            .peers
            .as_ref()
            .is_some_and(|peers| peers.transport().is_exposed())
    }
}
