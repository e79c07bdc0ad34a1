//! Which formats all nodes of the cluster understand, and which are in use.
//!
//! The level in use stands in the group of names. It is raised when somebody first needs it and every node has said that it
//! understands it; until then, going back to an earlier version works. From then on earlier versions are turned away.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::error::Error;
use crate::meta::{Members, MetaCommand};
use crate::service::Streams;

/// The newest formats that this node understands. It grows with each kind of command that earlier ones would not: to them it
/// would be an entry that stops the group.
pub const LEVEL: u32 = 3;

/// Between two tries to raise the level for those who do not wait for that.
const AGAIN: Duration = Duration::from_secs(1);

/// Shows that level 2 is in use: writers, transactions, compaction, and messages that streams share.
#[derive(Clone, Copy, Debug)]
pub struct Level2(());

/// What this node has found out about level 2.
#[derive(Default)]
pub(in crate::service) struct Gate {
    is_open: AtomicBool,
    is_tried: AtomicBool,
}

impl Streams {
    /// Takes level 2 into use, unless it is. `None`: some node is not known to understand it.
    ///
    /// # Errors
    /// The group of names does not answer.
    pub async fn level_2(&self) -> Result<Option<Level2>, Error> {
        let is_used = || self.meta.with_members(|members| members.level >= 2);
        if self.gate.is_open.load(Ordering::Relaxed) {
            return Ok(Some(Level2(())));
        }
        if !is_used() {
            if self.has_older_peer() {
                return Ok(None);
            }
            // Another node may have raised it, or have joined.
            self.refresh().await?;
        }
        if !is_used() {
            if self.cluster_level() < 2 {
                return Ok(None);
            }
            self.change_names(&MetaCommand::UseLevel(2)).await?;
            tracing::info!(
                "format version 2 is now in use: releases that support only format version 1 can no longer \
                 join"
            );
        }
        self.gate.is_open.store(true, Ordering::Relaxed);
        Ok(Some(Level2(())))
    }

    /// The same for who can do without it, and does not wait: it may be there the next time. Call it on a runtime.
    pub fn try_level_2(self: &Arc<Self>) -> Option<Level2> {
        let is_open = self.gate.is_open.load(Ordering::Relaxed);
        if !is_open && !self.gate.is_tried.swap(true, Ordering::Relaxed) {
            let streams = Arc::clone(self);
            tokio::spawn(async move {
                if !matches!(streams.level_2().await, Ok(Some(_))) {
                    // Either way it has been long enough.
                    let _ = tokio::time::timeout(AGAIN, streams.stops()).await;
                    streams.gate.is_tried.store(false, Ordering::Relaxed);
                }
            });
        }
        is_open.then_some(Level2(()))
    }

    /// A node is there that understands less, whether it has streams or not.
    fn has_older_peer(&self) -> bool {
        self.peers.as_ref().is_some_and(|peers| {
            let others = peers.transport().peers();
            others
                .iter()
                .any(|other| peers.is_connected(other.id) && self.level_of(other.id) < 2)
        })
    }

    /// The newest formats that every node of the cluster understands. Nodes say their level whenever they connect. One that was
    /// not heard of since this one started counts as of the first.
    pub fn cluster_level(&self) -> u32 {
        let level = |node| self.level_of(node);
        self.meta.with_members(|members| lowest(members, level))
    }

    pub(in crate::service) fn level_of(&self, node: u64) -> u32 {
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
