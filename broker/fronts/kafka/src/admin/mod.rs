//! Cluster metadata, topic administration and metrics.

pub(crate) mod acls;
pub(crate) mod brokers;
pub(crate) mod cluster;
pub(crate) mod configs;
pub(crate) mod metadata;
pub(crate) mod metrics;
pub(crate) mod topics;
