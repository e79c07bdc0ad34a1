//! Monitoring.

pub(crate) mod metrics;
