//! Format versions: which one all nodes support, and which one is active.
//!
//! The active version is stored in the metadata group. It is raised when a feature first needs it and every node has announced
//! support; until then a downgrade works, and afterwards older nodes are rejected. A new cluster starts with the newest version.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use crate::Streams;
use crate::error::Error;
use crate::level::{LEVEL, Level, Level2, Level4, Level5, Level6, assume_active};
use crate::meta::{Members, MetaCommand};

/// Minimum delay between background attempts to activate a version.
const AGAIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Gate {
    /// A lock-free copy of the active version.
    active: AtomicU32,
    /// Bit `N` is set while a background task tries to activate version `N`.
    activating: AtomicU32,
    /// This process bootstrapped the cluster.
    pub(crate) is_founder: AtomicBool,
}

impl Streams {
    /// Activates format version 2 if necessary. `None`: some node is not known to support it.
    ///
    /// # Errors
    /// The metadata group is unavailable.
    pub async fn level_2(&self) -> Result<Option<Level2>, Error> {
        self.level().await
    }

    /// Like [`require_format_2`](Streams::require_format_2), for version 4.
    pub async fn level_4(&self) -> Result<Option<Level4>, Error> {
        self.level().await
    }

    /// Like [`require_format_2`](Streams::require_format_2), for version 5.
    pub async fn level_5(&self) -> Result<Option<Level5>, Error> {
        self.level().await
    }

    /// Like [`require_format_2`](Streams::require_format_2), for version 6.
    pub async fn level_6(&self) -> Result<Option<Level6>, Error> {
        self.level().await
    }

    /// Never waits: if version 2 is not active, activation starts in the background. Call it on a runtime.
    pub fn try_level_2(self: &Arc<Self>) -> Option<Level2> {
        self.try_level()
    }

    /// Like [`try_format_2`](Streams::try_format_2), for version 4.
    pub fn try_level_4(self: &Arc<Self>) -> Option<Level4> {
        self.try_level()
    }

    /// Like [`try_format_2`](Streams::try_format_2), for version 5.
    pub fn try_level_5(self: &Arc<Self>) -> Option<Level5> {
        self.try_level()
    }

    /// Like [`try_format_2`](Streams::try_format_2), for version 6.
    pub fn try_level_6(self: &Arc<Self>) -> Option<Level6> {
        self.try_level()
    }

    async fn level<const N: u32>(&self) -> Result<Option<Level<N>>, Error> {
        let is_active = self.gate.active.load(Ordering::Relaxed) >= N || self.activate(N).await?;
        Ok(is_active.then_some(assume_active()))
    }

    fn try_level<const N: u32>(self: &Arc<Self>) -> Option<Level<N>> {
        if self.gate.active.load(Ordering::Relaxed) >= N {
            return Some(assume_active());
        }
        let (activating, bit) = (&self.gate.activating, 1 << N);
        // The load keeps publishers in a mixed cluster from writing to a shared cache line.
        if activating.load(Ordering::Relaxed) & bit == 0
            && activating.fetch_or(bit, Ordering::Relaxed) & bit == 0
        {
            let streams = Arc::clone(self);
            tokio::spawn(async move {
                if streams.activate(N).await != Ok(true) {
                    let _ = tokio::time::timeout(AGAIN, streams.stops()).await;
                    streams.gate.activating.fetch_and(!bit, Ordering::Relaxed);
                }
            });
        }
        None
    }

    #[crate::boxed]
    async fn activate(&self, level: u32) -> Result<bool, Error> {
        if self.load_level() < level {
            if self.has_peer_below(level) {
                return Ok(false);
            }
            // Another node may have raised it, or have joined.
            self.refresh().await?;
        }
        if self.load_level() < level {
            if self.cluster_level() < level {
                return Ok(false);
            }
            self.change_names(&MetaCommand::UseLevel(level)).await?;
            self.gate.active.fetch_max(level, Ordering::Relaxed);
            tracing::info!(
                "format version {level} is now in use: releases that do not support it can no longer join"
            );
        }
        Ok(true)
    }

    /// Activates the newest version in a cluster that this process bootstrapped. A new cluster has no release to go back to, and
    /// a later activation would have to wait for any node that is down.
    pub(crate) async fn activate_if_founder(&self) {
        if self.gate.is_founder.load(Ordering::Relaxed)
            && self.is_known()
            && self.activate(LEVEL).await == Ok(true)
        {
            self.gate.is_founder.store(false, Ordering::Relaxed);
        }
    }

    /// Reads the active version from the local metadata.
    pub fn load_level(&self) -> u32 {
        let level = self.meta.with_members(|members| members.level);
        self.gate.active.fetch_max(level, Ordering::Relaxed).max(level)
    }

    /// Whether a connected peer does not support `version`. Includes client-only nodes, which are not members.
    pub(crate) fn has_peer_below(&self, level: u32) -> bool {
        self.peers.as_ref().is_some_and(|peers| {
            let others = peers.transport().peers();
            others
                .iter()
                .any(|other| peers.is_connected(other.id) && self.level_of(other.id) < level)
        })
    }

    /// Returns the newest version that every member supports. Nodes announce theirs when they connect; one that has not
    /// connected since this node started counts as version 1.
    pub fn cluster_level(&self) -> u32 {
        let level = |node| self.level_of(node);
        self.meta.with_members(|members| lowest(members, level))
    }

    pub(crate) fn level_of(&self, node: u64) -> u32 {
        match &self.peers {
            Some(peers) => peers.transport().level(node),
            None => LEVEL,
        }
    }
}

fn lowest(members: &Members, level: impl Fn(u64) -> u32) -> u32 {
    let levels = members.nodes().map(|node| level(node.id));
    levels.chain([LEVEL]).min().unwrap_or(LEVEL)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::{NodeRecord, NodeState};

    #[test]
    fn the_oldest_node_that_is_there_decides() {
        let mut members = Members::default();
        assert_eq!(lowest(&members, |_| 0), LEVEL);
        for id in 1..=3 {
            members.put_node(NodeRecord {
                id,
                ..NodeRecord::default()
            });
        }
        let level = |node| match node {
            2 => LEVEL - 1,
            _ => LEVEL + 1,
        };
        assert_eq!(lowest(&members, level), LEVEL - 1);
        members.set_state(2, NodeState::Draining);
        assert_eq!(lowest(&members, level), LEVEL - 1);
        members.set_state(2, NodeState::Gone);
        assert_eq!(lowest(&members, level), LEVEL);
    }
}
