//! The Kafka REST proxy.
