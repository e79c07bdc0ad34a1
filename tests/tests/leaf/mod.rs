//! Tests of NATS leaf node connections.

mod clones;
mod destinations;
mod domains;
mod ignored_settings;
mod imports;
mod links;
mod logins;
mod monitoring;
mod origins;
mod permissions;
mod push;
mod queue_groups;
mod sources;
pub mod support;
