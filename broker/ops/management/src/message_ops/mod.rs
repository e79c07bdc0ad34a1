//! Message operations: browsing, publishing and replaying, consumer positions, schemas, and the flow view.
//!
//! The node that receives a request checks the caller's permissions. Other nodes only read and write on its behalf.

mod browse;
mod entry;
mod exported;
mod flow;
mod http;
mod import;
pub(crate) mod live;
mod log;
mod offsets;
mod payload;
mod publish;
mod replay;
mod retained;
pub(crate) mod schemas;
mod search;
mod stream_calls;
mod window;

pub use self::browse::Export;
pub(crate) use self::flow::ObserveFlow;
pub(crate) use self::http::routes;
pub(crate) use self::offsets::CommitOffsets;
pub(crate) use self::search::ScanMessages;
pub(crate) use self::stream_calls::{GetBounds, ReadMessages, RemoveMessages, WaitForMessages};
use crate::{Kind, Result};
use mainstem_admin_api::messages as model;

fn lossy_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Parses an RFC 3339 time as nanoseconds since the Unix epoch. Earlier times are clamped to 0.
pub(crate) fn parse_time(text: &str) -> Result<u64> {
    let time: jiff::Timestamp = text.parse().map_err(|_| {
        Kind::Invalid.with(format!(
            "invalid time {text:?}: expected RFC 3339, such as 2026-01-31T12:00:00Z"
        ))
    })?;
    Ok(time.as_nanosecond().clamp(0, u64::MAX.into()) as u64)
}

fn require(condition: bool, message: &str) -> Result<()> {
    condition.then_some(()).ok_or_else(|| Kind::Invalid.with(message))
}

fn authorize(is_allowed: bool, action: &str, name: &str) -> Result<()> {
    is_allowed
        .then_some(())
        .ok_or_else(|| Kind::Forbidden.with(format!("permission denied to {action} {name:?}")))
}
