//! A node that was alone and becomes the first one of a cluster.
//!
//! It keeps its number and its groups: the group of names goes on with it as its only voter, to which the others are added,
//! and its data groups are those of a node of a cluster that streams with one replica live in. From there streams are
//! moved like all others.

use std::sync::Weak;
use std::time::Duration;

use mainstem_storage::Kept;

use crate::Streams;
use crate::meta::{GroupRecord, MetaCommand};

/// The number of a node that is alone, see raft's `Options`.
pub(super) const ALONE: u64 = 1;

/// Time between two tries.
const AGAIN: Duration = Duration::from_millis(100);

/// Has the names know the groups that the node had while it was alone.
pub(super) async fn adopt_groups(streams: Weak<Streams>, groups: Vec<(u32, Kept)>) {
    for (id, kept) in groups {
        loop {
            let Some(streams) = streams.upgrade() else { return };
            if streams.meta.with_members(|members| members.group(id).is_some()) {
                break;
            }
            let record = GroupRecord::new(id, kept, [ALONE].into());
            // Whether it worked shows in the names.
            let _ = streams.change_names(&MetaCommand::AddGroup(record)).await;
            drop(streams);
            tokio::time::sleep(AGAIN).await;
        }
    }
}
