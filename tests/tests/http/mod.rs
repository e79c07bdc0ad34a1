//! The HTTP gateway, the REST proxy and the schema registry.

mod availability;
mod budget;
mod connections;
mod gateway;
mod registry;
mod registry_migration;
pub mod rest;
