//! The HTTP API of the schema registry.
