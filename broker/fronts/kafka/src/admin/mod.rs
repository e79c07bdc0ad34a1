//! Cluster metadata, the administration of topics and users, and metrics.

pub(crate) mod acls;
pub(crate) mod brokers;
pub(crate) mod cluster;
pub(crate) mod configs;
mod credentials;
mod directory;
pub(crate) mod metadata;
pub(crate) mod metrics;
mod quotas;
pub(crate) mod topics;
