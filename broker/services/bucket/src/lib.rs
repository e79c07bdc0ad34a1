//! The bucket of tiered storage: its settings, and a client for Amazon S3 and compatible stores. No other crate depends on
//! `object_store`.

mod config;
mod s3;
#[cfg(test)]
mod tests;
mod transport;

pub use config::{BadSetting, DEFAULT_MEMORY_BYTES, Secret, TieredStorageConfig};
