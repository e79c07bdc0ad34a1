//! The lag of Kafka groups, for users without an admin role. Each node responds for the groups that it coordinates.

pub use mainstem_topics::groups::lag::{GroupLag, PartitionLag};
use serde::{Deserialize, Serialize};

use super::Part;

super::verbs! {
    "$JS.API.KAFKA.",
    "GROUPS": ListLag => Part<LagList>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ListLag {
    pub account: Option<String>,
    /// Reports only this group, including its partitions.
    pub group: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct LagList {
    pub groups: Vec<GroupLag>,
    /// The number of groups that did not fit in the response.
    pub left_out: u64,
}
