//! The requests and responses of the admin API. The administration service takes and returns them, and the command line imports
//! them. Their JSON is a public interface.

mod bridges;
mod changes;
mod clients;
mod cluster;
mod history;
mod identity;
mod integrity;
mod leafnodes;
pub mod messages;
pub mod paging;
mod routes;
mod routing;
mod stored;
pub mod verbs;

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

pub use self::bridges::*;
pub use self::changes::*;
pub use self::clients::*;
pub use self::cluster::*;
pub use self::history::*;
pub use self::identity::*;
pub use self::integrity::*;
pub use self::leafnodes::*;
pub use self::routes::*;
pub use self::routing::*;
pub use self::stored::*;

/// A 64-bit number as a decimal string, because JavaScript would round it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, ToSchema)]
#[schema(value_type = String)]
pub struct U64(pub u64);

impl fmt::Display for U64 {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

impl Serialize for U64 {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for U64 {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = serde_json::Value::deserialize(deserializer)?;
        let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
        number
            .map(Self)
            .ok_or_else(|| serde::de::Error::custom("expected an unsigned 64-bit integer"))
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub struct ListQuery {
    /// Only items that contain this text, in any case.
    pub search: String,
    /// The sort key, with a leading `-` for descending order.
    pub sort: String,
    pub offset: usize,
    /// Maximum items to return: 100 by default, and at most 1,000.
    pub limit: Option<usize>,
}

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// Matching items on all pages.
    pub total: usize,
    /// Nodes that did not answer. Their items or statistics are absent.
    pub missing: Vec<String>,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema)]
pub struct Removed {
    pub messages: u64,
}

/// Formats a time as RFC 3339 in UTC.
pub fn time(unix_ns: u64) -> String {
    format!(
        "{:.3}",
        jiff::Timestamp::from_nanosecond(unix_ns.into()).unwrap_or_default()
    )
}

fn yes() -> bool {
    true
}
