//! The HTTP gateway, the REST proxy and the schema registry.

mod connections;
mod gateway;
mod registry;
mod rest;
