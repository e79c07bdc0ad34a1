//! Test matrices across all five protocols, on one node and on three. Each test reports all its failing cells (combinations).

pub mod brokers;
mod budget;
mod filters;
mod fixtures;
mod headers;
mod jetstream;
mod limits;
mod matrix;
mod nesting;
mod permissions;
mod republish;
mod routing;
mod schedules;
