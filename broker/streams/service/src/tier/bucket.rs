//! The interface to the object store, and a wrapper that counts its requests.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::status::RequestCounts;

/// Maximum number of objects that one [`Bucket::list`] call returns.
pub const MAX_LISTED_OBJECTS: usize = 1000;

/// An S3-compatible bucket. Keys are relative to the cluster's prefix. Every request, including its retries, ends within a
/// bounded time.
pub trait Bucket: Debug + Send + Sync {
    /// Writes the concatenated `parts` as one object. After an error, the object may still appear.
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> BoxFuture<'a, Result<(), BucketError>>;

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, BucketError>>;

    /// Deletes an object. Also succeeds if the object does not exist.
    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), BucketError>>;

    /// Lists the first [`MAX_LISTED_OBJECTS`] objects in `directory` whose keys sort after the key `after`, which may be empty.
    fn list<'a>(
        &'a self,
        directory: &'a str,
        after: &'a str,
    ) -> BoxFuture<'a, Result<Vec<ListedObject>, BucketError>>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedObject {
    /// The object's key, including its directory.
    pub key: String,
    pub size: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    #[error("the object does not exist")]
    NotFound,
    #[error("the object is corrupt")]
    Corrupt,
    /// A failure other than a missing or corrupt object. The text is logged, so it must not contain credentials.
    #[error("{0}")]
    Failed(String),
}

/// A bucket whose requests are counted.
pub(super) struct MeteredBucket {
    bucket: Arc<dyn Bucket>,
    puts: Counters,
    gets: Counters,
    deletes: Counters,
    lists: Counters,
}

#[derive(Default)]
struct Counters {
    requests: AtomicU64,
    errors: AtomicU64,
    bytes: AtomicU64,
}

impl Counters {
    fn record<T>(&self, result: Result<T, BucketError>, bytes: u64) -> Result<T, BucketError> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        match result {
            Ok(_) => self.bytes.fetch_add(bytes, Ordering::Relaxed),
            Err(_) => self.errors.fetch_add(1, Ordering::Relaxed),
        };
        result
    }

    fn snapshot(&self, operation: &'static str) -> RequestCounts {
        RequestCounts {
            operation,
            requests: self.requests.load(Ordering::Relaxed),
            errors: self.errors.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
        }
    }
}

impl MeteredBucket {
    pub(super) fn new(bucket: Arc<dyn Bucket>) -> Self {
        Self {
            bucket,
            puts: Counters::default(),
            gets: Counters::default(),
            deletes: Counters::default(),
            lists: Counters::default(),
        }
    }

    pub(super) async fn put(&self, key: &str, parts: Vec<Bytes>) -> Result<(), BucketError> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        self.puts.record(self.bucket.put(key, parts).await, bytes)
    }

    pub(super) async fn get(&self, key: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let bytes = range.end - range.start;
        self.gets.record(self.bucket.get(key, range).await, bytes)
    }

    pub(super) async fn delete(&self, key: &str) -> Result<(), BucketError> {
        self.deletes.record(self.bucket.delete(key).await, 0)
    }

    pub(super) async fn list(&self, directory: &str, after: &str) -> Result<Vec<ListedObject>, BucketError> {
        self.lists.record(self.bucket.list(directory, after).await, 0)
    }

    pub(super) fn counts(&self) -> Vec<RequestCounts> {
        vec![
            self.puts.snapshot("put"),
            self.gets.snapshot("get"),
            self.deletes.snapshot("delete"),
            self.lists.snapshot("list"),
        ]
    }
}
