//! The admin API's types for message rates and backlog over the last hour.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum HistoryKind {
    /// The traffic of clients, by protocol.
    #[default]
    Traffic,
    Queue,
    Topic,
    Stream,
    Group,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub struct HistoryQuery {
    #[param(inline)]
    pub kind: HistoryKind,
    /// The name of the queue, topic, stream or group. Required unless `kind` is `traffic`.
    pub name: String,
    /// How many seconds to look back: from 5 to 3,600, which is the default.
    pub seconds: Option<u32>,
}

/// Rates and backlog over time. All series have one value for each of `times_ms`. A value is null if no node that answered
/// knows it.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct History {
    /// The end of each interval, oldest first. There are at most 181.
    pub times_ms: Vec<u64>,
    /// Averages per second. A resource has `in` and `out`. Traffic has `PROTOCOL.COUNTER`, such as `mqtt.messages_in`.
    pub rates: BTreeMap<String, Vec<Option<f64>>>,
    /// Stored messages, or a group's lag, at the end of each interval. Empty for traffic.
    pub backlog: Vec<Option<u64>>,
    /// Nodes whose history does not reach back far enough.
    pub gaps: Vec<HistoryGap>,
    /// Nodes that did not answer.
    pub missing: Vec<String>,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct HistoryGap {
    pub node: String,
    /// The node has no history from before this time.
    pub until_ms: u64,
    pub reason: GapReason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum GapReason {
    /// The node was not running before the end of the gap.
    Started,
    /// The node has dropped older history to stay within its memory limit.
    Evicted,
}
