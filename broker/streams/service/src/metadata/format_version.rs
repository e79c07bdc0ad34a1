//! Format versions: which one all nodes support, and which one is active.
//!
//! The active version is stored in the metadata group. A cluster raises it once every node has announced support, and a
//! standalone node when a feature first needs it. Until then a downgrade works, and afterwards older nodes are rejected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::Streams;
use crate::error::Error;
use crate::format_version::{
    ActiveFormat, FORMAT_VERSION, Format2, Format4, Format5, Format6, Format7, assume_active,
};
use crate::meta::{Members, MetaCommand};

/// Minimum delay between background attempts to activate a version.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct FormatState {
    /// A lock-free copy of the active version.
    active: AtomicU32,
    /// Bit `N` is set while a background task tries to activate version `N`.
    activating: AtomicU32,
    /// Bit `N` is set once the activation of version `N` is logged. Several tasks may request it at once.
    logged: AtomicU32,
}

impl Streams {
    /// Activates format version 2 if necessary, and returns proof that it is active. `None`: some node is not known to support
    /// it.
    pub async fn require_format_2(&self) -> Result<Option<Format2>, Error> {
        self.require_format().await
    }

    /// Like [`require_format_2`](Streams::require_format_2), for version 4.
    pub async fn require_format_4(&self) -> Result<Option<Format4>, Error> {
        self.require_format().await
    }

    /// Like [`require_format_2`](Streams::require_format_2), for version 5.
    pub async fn require_format_5(&self) -> Result<Option<Format5>, Error> {
        self.require_format().await
    }

    /// Like [`require_format_2`](Streams::require_format_2), for version 6.
    pub async fn require_format_6(&self) -> Result<Option<Format6>, Error> {
        self.require_format().await
    }

    /// Like [`require_format_2`](Streams::require_format_2), for version 7.
    pub async fn require_format_7(&self) -> Result<Option<Format7>, Error> {
        self.require_format().await
    }

    /// Returns proof that format version 2 is active, without waiting. If it is not, starts activation in the background, so it
    /// needs a Tokio runtime.
    pub fn try_format_2(self: &Arc<Self>) -> Option<Format2> {
        self.try_format()
    }

    /// Like [`try_format_2`](Streams::try_format_2), for version 4.
    pub fn try_format_4(self: &Arc<Self>) -> Option<Format4> {
        self.try_format()
    }

    /// Like [`try_format_2`](Streams::try_format_2), for version 5.
    pub fn try_format_5(self: &Arc<Self>) -> Option<Format5> {
        self.try_format()
    }

    /// Like [`try_format_2`](Streams::try_format_2), for version 6.
    pub fn try_format_6(self: &Arc<Self>) -> Option<Format6> {
        self.try_format()
    }

    async fn require_format<const N: u32>(&self) -> Result<Option<ActiveFormat<N>>, Error> {
        let is_active =
            self.format_state.active.load(Ordering::Relaxed) >= N || self.activate_format(N).await?;
        Ok(is_active.then_some(assume_active()))
    }

    fn try_format<const N: u32>(self: &Arc<Self>) -> Option<ActiveFormat<N>> {
        if self.format_state.active.load(Ordering::Relaxed) >= N {
            return Some(assume_active());
        }
        let activating = &self.format_state.activating;
        let bit = 1 << N;
        // The load keeps publishers in a mixed cluster from writing to a shared cache line.
        if activating.load(Ordering::Relaxed) & bit == 0
            && activating.fetch_or(bit, Ordering::Relaxed) & bit == 0
        {
            let streams = Arc::clone(self);
            tokio::spawn(async move {
                if streams.activate_format(N).await != Ok(true) {
                    let _ = tokio::time::timeout(RETRY_DELAY, streams.wait_for_shutdown()).await;
                    streams.format_state.activating.fetch_and(!bit, Ordering::Relaxed);
                }
            });
        }
        None
    }

    #[crate::boxed]
    async fn activate_format(&self, version: u32) -> Result<bool, Error> {
        if self.load_format_version() < version {
            if self.has_peer_below(version) {
                return Ok(false);
            }
            // Another node may have activated the version, or a new node may have joined.
            self.refresh().await?;
        }
        if self.load_format_version() < version {
            if self.supported_format_version() < version {
                return Ok(false);
            }
            self.change_metadata(&MetaCommand::ActivateFormat(version))
                .await?;
            self.note_format(version);
            let bit = 1 << version;
            if self.format_state.logged.fetch_or(bit, Ordering::Relaxed) & bit == 0 {
                tracing::info!(
                    "format version {version} is now in use: releases that do not support it can no longer join"
                );
            }
        }
        Ok(true)
    }

    /// Activates the newest version once all members support it. By the time a feature needs it, a node may be down, and its
    /// version unknown to those that have restarted since.
    pub(crate) async fn activate_newest_format(&self) {
        if self.load_format_version() < FORMAT_VERSION
            && self.is_member()
            && self.supported_format_version() >= FORMAT_VERSION
            && let Err(error) = self.activate_format(FORMAT_VERSION).await
        {
            tracing::debug!(%error, "cannot activate format version {FORMAT_VERSION}");
        }
    }

    /// Reads the active version from the local metadata.
    pub fn load_format_version(&self) -> u32 {
        self.note_format(self.meta.with_members(|members| members.format_version))
    }

    /// Notes that a version is active, and returns the newest one that is.
    fn note_format(&self, version: u32) -> u32 {
        let before = self.format_state.active.fetch_max(version, Ordering::Relaxed);
        if before < 6 && version >= 6 {
            self.log.allow_blobs();
        }
        before.max(version)
    }

    /// Whether a connected peer does not support `version`. Includes client-only nodes, which are not members.
    pub(crate) fn has_peer_below(&self, version: u32) -> bool {
        self.peers.as_ref().is_some_and(|peers| {
            let others = peers.transport().peers();
            others
                .iter()
                .any(|other| peers.is_connected(other.id) && self.format_version_of(other.id) < version)
        })
    }

    /// Returns the newest version that every member supports. Nodes announce theirs when they connect; one that has not
    /// connected since this node started counts as version 1.
    pub fn supported_format_version(&self) -> u32 {
        let version = |node| self.format_version_of(node);
        self.meta
            .with_members(|members| lowest_format_version(members, version))
    }

    /// Returns the newest version that a node is known to support.
    pub fn format_version_of(&self, node: u64) -> u32 {
        match &self.peers {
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
