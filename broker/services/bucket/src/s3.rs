//! The requests to the bucket, with their retries and time limits.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _};
use mainstem_streams::tier::{Bucket, BucketError, ListedObject, MAX_LISTED_OBJECTS};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{
    BackoffConfig, GetOptions, ObjectMeta, ObjectStore as _, ObjectStoreExt as _, PutPayload, RetryConfig,
};
use tokio::time::timeout;

use crate::transport::transfer_time;

/// The time limit of a request with all its attempts, unless its data takes longer on the slowest supported link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(1),
        base: 2.0,
    },
    max_retries: 3,
    retry_timeout: Duration::from_secs(10),
};

const MAX_ERROR_CHARS: usize = 600;

pub(crate) struct S3Bucket {
    store: AmazonS3,
    /// Ends with a slash.
    prefix: String,
}

impl S3Bucket {
    pub(crate) fn new(builder: AmazonS3Builder, prefix: &str) -> object_store::Result<Self> {
        let store = builder
            .with_retry(RETRIES)
            // Each upload is read back and compared, which verifies more than a hash of the payload would.
            .with_unsigned_payload(true)
            // Not every S3-compatible store has DeleteObjects.
            .with_disable_bulk_delete(true)
            .build()?;
        Ok(Self {
            store,
            prefix: format!("{prefix}/"),
        })
    }

    fn path(&self, key: &str) -> Path {
        Path::from(format!("{}{key}", self.prefix))
    }

    async fn read(&self, key: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let length = range.end.saturating_sub(range.start) as usize;
        let path = self.path(key);
        let options = GetOptions::new().with_range(Some(range));
        let response = self.store.get_opts(&path, options).await.map_err(convert_error)?;
        let mut chunks = response.into_stream();
        let mut data = Vec::with_capacity(length);
        let wrong_length =
            || BucketError::Failed(format!("GET {path} did not return the requested {length} bytes"));
        while let Some(chunk) = chunks.try_next().await.map_err(convert_error)? {
            if data.len() + chunk.len() > length {
                return Err(wrong_length());
            }
            data.extend_from_slice(&chunk);
        }
        if data.len() < length {
            return Err(wrong_length());
        }
        Ok(Bytes::from(data))
    }

    fn listed(&self, object: ObjectMeta) -> Option<ListedObject> {
        let key: &str = object.location.as_ref();
        Some(ListedObject {
            key: key.strip_prefix(self.prefix.as_str())?.to_owned(),
            size: object.size,
        })
    }
}

impl Bucket for S3Bucket {
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> BoxFuture<'a, Result<(), BucketError>> {
        let payload: PutPayload = parts.into_iter().collect();
        with_time_limit("PUT", payload.content_length() as u64, async move {
            let path = self.path(key);
            self.store.put(&path, payload).await.map_err(convert_error)?;
            Ok(())
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, BucketError>> {
        with_time_limit(
            "GET",
            range.end.saturating_sub(range.start),
            self.read(key, range),
        )
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), BucketError>> {
        with_time_limit("DELETE", 0, async move {
            let path = self.path(key);
            match self.store.delete(&path).await.map_err(convert_error) {
                Err(BucketError::NotFound) => Ok(()),
                result => result,
            }
        })
    }

    fn list<'a>(
        &'a self,
        directory: &'a str,
        after: &'a str,
    ) -> BoxFuture<'a, Result<Vec<ListedObject>, BucketError>> {
        let directory = self.path(directory);
        // The stream follows continuation tokens, because a store may send fewer objects in a page.
        let objects = if after.is_empty() {
            self.store.list(Some(&directory))
        } else {
            self.store.list_with_offset(Some(&directory), &self.path(after))
        };
        let mut objects = objects.take(MAX_LISTED_OBJECTS);
        with_time_limit("LIST", 0, async move {
            let mut listed = Vec::new();
            while let Some(object) = objects.try_next().await.map_err(convert_error)? {
                listed.extend(self.listed(object));
            }
            Ok(listed)
        })
    }
}

/// Omits the store, which holds the credentials.
impl fmt::Debug for S3Bucket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = formatter.debug_struct("S3Bucket");
        fields.field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

fn with_time_limit<'a, T: 'a>(
    operation: &'static str,
    bytes: u64,
    request: impl Future<Output = Result<T, BucketError>> + Send + 'a,
) -> BoxFuture<'a, Result<T, BucketError>> {
    let limit = transfer_time(bytes).max(REQUEST_TIMEOUT);
    Box::pin(async move {
        timeout(limit, request).await.unwrap_or_else(|_| {
            let seconds = limit.as_secs();
            Err(BucketError::Failed(format!(
                "{operation} did not finish within {seconds} s"
            )))
        })
    })
}

fn convert_error(error: object_store::Error) -> BucketError {
    let text = error.to_string();
    // A missing bucket and a proxy also answer 404. `object_store` exposes the error's code only at the end of its text.
    if text.ends_with("404 Not Found: NoSuchKey") {
        return BucketError::NotFound;
    }
    let printable = text.chars().filter(|c| !c.is_control());
    BucketError::Failed(printable.take(MAX_ERROR_CHARS).collect())
}
