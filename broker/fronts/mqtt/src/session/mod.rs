//! Session state: its persistence, takeover and expiry.

pub(crate) mod backlog_limit;
pub(crate) mod bridge_store;
pub(crate) mod client;
pub(crate) mod departure;
pub(crate) mod expiry;
pub(crate) mod fence;
pub(crate) mod index;
pub(crate) mod journal;
pub(crate) mod lookup;
pub(crate) mod maintenance;
pub(crate) mod needs;
pub(crate) mod persistence;
pub(crate) mod record;
pub(crate) mod remote;
pub(crate) mod retention;
pub(crate) mod route;
pub(crate) mod store;
pub(crate) mod tables;
pub(crate) mod takeover;
pub(crate) mod wills;
