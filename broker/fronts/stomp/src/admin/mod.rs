//! Monitoring.

mod census;
pub(crate) mod metrics;
