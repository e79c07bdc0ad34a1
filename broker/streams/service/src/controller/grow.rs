//! Turns a standalone node into the first node of a cluster.
//!
//! The node keeps its ID and its groups. It is the only voter of the metadata group until others join, and its data groups
//! become ordinary single-replica groups. Their streams are then moved like any others.

use std::sync::Weak;
use std::time::Duration;

use mainstem_storage::Durability;

use crate::Streams;
use crate::meta::{GroupRecord, MetaCommand};

/// The ID of a standalone node, as in the defaults of `mainstem_raft::Options`.
pub(super) const STANDALONE_NODE_ID: u64 = 1;

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Creates metadata records for the groups that this node had while standalone.
pub(super) async fn adopt_groups(streams: Weak<Streams>, groups: Vec<(u32, Durability)>) {
    for (id, durability) in groups {
        loop {
            let Some(streams) = streams.upgrade() else { return };
            if streams.meta.with_members(|members| members.group(id).is_some()) {
                break;
            }
            let record = GroupRecord::new(id, durability, [STANDALONE_NODE_ID].into());
            // The next iteration checks whether the record exists.
            let _ = streams.change_metadata(&MetaCommand::AddGroup(record)).await;
            drop(streams);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
