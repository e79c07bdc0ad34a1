//! Monitoring.

mod listing;
pub(crate) mod metrics;
