//! The administration service: what operators see and change, for all protocols and the whole cluster.
//!
//! Each feature is a module that adds typed methods to [`Service`]. [`http`] and [`operator`] are adapters and hold no rules.
//! The service changes things through the same layers as clients do. In the background, it only records the history of
//! what changes, and looks after the routes of deleted users.

mod access;
mod apply;
mod bridges;
mod cache;
mod calls;
mod catalog;
mod connections;
mod consumer_configs;
mod consumers;
mod data_loss;
mod error;
mod exchanges;
mod group_members;
mod groups;
mod history;
pub mod http;
mod identity;
mod integrity;
mod large_replies;
mod leafnodes;
pub mod local_node;
pub mod message_ops;
pub mod operator;
mod overview;
mod partitions;
mod policies;
mod queues;
pub mod rabbitmq;
mod routes;
mod service;
mod session_backlogs;
mod sessions;
mod streams;
mod table;
#[cfg(test)]
mod tests;
mod topics;
pub mod version;

pub use access::console_app;
pub use data_loss::DataLossGuard;
pub use error::{Error, Kind, Result};
pub use identity::WriteMode;
pub use mainstem_admin_api as model;
pub use service::{Service, ServiceParts, Store};
