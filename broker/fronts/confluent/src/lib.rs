//! Confluent's HTTP APIs: the Kafka REST proxy and the schema registry.

pub mod registry;
pub mod rest;
