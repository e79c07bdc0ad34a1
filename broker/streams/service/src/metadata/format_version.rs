//! Format versions: which one all nodes support, and which one is active.
//!
//! The active version is stored in the metadata group. A standalone node raises it at startup, and a cluster once every node
//! has announced support. Until then a downgrade works, and afterwards older nodes are rejected.
//!
//! Features up to [`MIN_FORMAT_VERSION`] are used without a check, so an older cluster commits that version before anything
//! else: until it has, the metadata group refuses other commands, and no node acts as the leader of a data group.

use std::sync::Weak;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstem_transport::MIN_FORMAT_VERSION;

use crate::error::Error;
use crate::format_version::{ActiveFormat, FORMAT_VERSION, Format8, assume_active};
use crate::meta::{Members, MetaCommand};
use crate::{Cluster, Streams};

/// Delay between attempts to activate a version just after startup, when clients may be waiting for it.
const STARTUP_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Delay between later attempts to activate a version.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct FormatState {
    /// A lock-free copy of the active version.
    active: AtomicU32,
    /// The newest version whose activation is logged. Several tasks may request one activation at once.
    logged: AtomicU32,
}

/// Raises a cluster's format version as far as its nodes allow, and returns once the newest is active. Waiting until a feature
/// needs a version would be too late: a node may then be down, and its version unknown to those that have restarted since.
pub(crate) async fn upgrade_cluster_format(streams: Weak<Streams>) {
    let Some(mut role) = streams.upgrade().map(|service| service.meta_group.role()) else {
        return;
    };
    while role.wait_for(|role| role.leader.is_some()).await.is_ok() {
        let Some(service) = streams.upgrade() else { return };
        // A new cluster has no members until its first leader has activated a format. A node that joins activates none.
        let may_activate = service.cluster().is_member() || service.meta_group.is_leader();
        if may_activate && let Err(error) = service.cluster().activate_supported_format().await {
            tracing::debug!(%error, "cannot activate a newer format version; will retry");
        }
        if service.cluster().load_format_version() >= FORMAT_VERSION {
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

impl<'a> Cluster<'a> {
    /// Activates format version 8 if necessary, and returns proof that it is active. `None`: some node is not known to support
    /// it.
    pub async fn require_format_8(self) -> Result<Option<Format8>, Error> {
        self.require_format().await
    }

    async fn require_format<const N: u32>(self) -> Result<Option<ActiveFormat<N>>, Error> {
        if self.streams.format_state.active.load(Ordering::Relaxed) < N && !self.has_peer_below(N) {
            // Another node may have activated the version.
            self.refresh().await?;
            self.activate_supported_format().await?;
        }
        Ok((self.load_format_version() >= N).then_some(assume_active()))
    }

    /// Moves a standalone node to the newest format. A store that cannot be written keeps its format, and serves reads.
    pub(crate) async fn upgrade_standalone_format(self) {
        let version = self.load_format_version();
        let is_new_store = version == 1 && self.streams.meta.next_id() == 1;
        if is_new_store {
            self.streams
                .format_state
                .logged
                .store(FORMAT_VERSION, Ordering::Relaxed);
        }
        if let Err(error) = self.activate_supported_format().await {
            tracing::warn!(%error, "the store keeps format version {version}, because it cannot be written");
        }
    }

    /// Activates the newest version that all nodes support, unless it is active.
    fn activate_supported_format(self) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if self.load_format_version() >= self.supported_format_version() {
                return Ok(());
            }
            if self.streams.is_clustered() {
                // Another node may have activated the version, or a new node may have joined.
                self.refresh().await?;
            }
            let version = self.supported_format_version();
            if self.load_format_version() >= version {
                return Ok(());
            }
            self.streams
                .change_metadata(&MetaCommand::ActivateFormat(version))
                .await?;
            self.note_format(version);
            if self
                .streams
                .format_state
                .logged
                .fetch_max(version, Ordering::Relaxed)
                < version
            {
                tracing::info!(
                    "format version {version} is now in use: releases that do not support it can no longer join"
                );
            }
            Ok(())
        })
    }

    /// Whether this node's cluster has yet to commit [`MIN_FORMAT_VERSION`], as far as the node knows.
    pub(crate) fn awaits_min_format(self) -> bool {
        self.streams.is_clustered() && self.load_format_version() < MIN_FORMAT_VERSION
    }

    /// Reads the active version from the local metadata.
    pub fn load_format_version(self) -> u32 {
        self.note_format(self.streams.meta.with_members(|members| members.format_version))
    }

    /// Notes that a version is active, and returns the newest one that is.
    fn note_format(self, version: u32) -> u32 {
        if version >= MIN_FORMAT_VERSION {
            if let Some(peers) = &self.streams.peers {
                // Only the first call sets it.
                let _ = peers.min_format_active.set(());
            }
            self.streams.log.allow_format_7();
        }
        self.streams
            .format_state
            .active
            .fetch_max(version, Ordering::Relaxed)
            .max(version)
    }

    /// Whether a connected peer does not support `version`. Includes client-only nodes, which are not members.
    pub(crate) fn has_peer_below(self, version: u32) -> bool {
        self.streams.peers.as_ref().is_some_and(|peers| {
            let others = peers.transport().peers();
            others
                .iter()
                .any(|other| peers.is_connected(other.id) && self.format_version_of(other.id) < version)
        })
    }

    /// Returns the newest version that every member and every connected node supports. Nodes announce theirs when they connect.
    /// A member that has not connected since this node started counts as [`MIN_FORMAT_VERSION`], because older ones are rejected.
    fn supported_format_version(self) -> u32 {
        let version_of = |node| self.format_version_of(node);
        let of_members = self
            .streams
            .meta
            .with_members(|members| lowest_format_version(members, version_of));
        let newest = of_members.min(version_of(self.node_id()));
        (MIN_FORMAT_VERSION..=newest)
            .rfind(|version| !self.has_peer_below(*version))
            .unwrap_or(MIN_FORMAT_VERSION)
    }

    /// Returns the newest version that a node is known to support.
    pub fn format_version_of(self, node: u64) -> u32 {
        match &self.streams.peers {
            Some(peers) => peers.transport().format_version(node),
            None => FORMAT_VERSION,
        }
    }
}

fn lowest_format_version(members: &Members, version: impl Fn(u64) -> u32) -> u32 {
    let versions = members.nodes().map(|node| version(node.id));
    versions.chain([FORMAT_VERSION]).min().unwrap_or(FORMAT_VERSION)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::{NodeRecord, NodeState};

    #[test]
    fn oldest_remaining_member_limits_the_version() {
        let mut members = Members::default();
        assert_eq!(lowest_format_version(&members, |_| 0), FORMAT_VERSION);
        for id in 1..=3 {
            members.put_node(NodeRecord {
                id,
                ..NodeRecord::default()
            });
        }
        let version = |node| match node {
            2 => FORMAT_VERSION - 1,
            _ => FORMAT_VERSION + 1,
        };
        assert_eq!(lowest_format_version(&members, version), FORMAT_VERSION - 1);
        members.set_state(2, NodeState::Draining);
        assert_eq!(lowest_format_version(&members, version), FORMAT_VERSION - 1);
        members.set_state(2, NodeState::Gone);
        assert_eq!(lowest_format_version(&members, version), FORMAT_VERSION);
    }
}
