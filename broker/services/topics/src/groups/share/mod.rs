//! Share groups (KIP-932), whose members take single records from any partition under a lock.
//!
//! The coordinator keeps the members, the settings and the list of topics. The progress in a partition is a
//! [share consumer](mainstem_streams::share) on its stream, which the coordinator creates and configures through the partition's
//! leader. Fetches and acknowledgements go to that leader, and do not involve the coordinator.

mod admin;
pub(crate) mod attempts;
pub(crate) mod commands;
pub(crate) mod configuration;
pub(crate) mod dead_letters;
mod heartbeat;
mod membership;
mod records;

use wire_kafka::ErrorCode;

pub use self::admin::ShareOffsetReset;
pub(super) use self::membership::ShareGroup;
pub use self::records::{SharePartition, SharedRecords};
use crate::error::Refused;
use crate::routes::position::GROUP_PREFIX;

/// The type and the protocol that lists of groups report.
pub const PROTOCOL: &str = "share";

/// Maximum length of a share group's name, which each of its partitions stores.
const MAX_NAME_BYTES: usize = 255;

/// Checks that a share group may have this name.
pub fn check_name(group: &str) -> Result<(), Refused> {
    let reason = if !(1..=MAX_NAME_BYTES).contains(&group.len()) {
        format!("the name of a share group must have 1 to {MAX_NAME_BYTES} bytes")
    } else if group.starts_with(GROUP_PREFIX) {
        format!("group names that start with {GROUP_PREFIX} are reserved")
    } else {
        return Ok(());
    };
    Err((ErrorCode::INVALID_REQUEST, reason))
}
