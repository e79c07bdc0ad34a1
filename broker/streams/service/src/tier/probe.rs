//! Finds out whether this node can use the bucket, and whether the other nodes use the same bucket.
//!
//! Before its first upload, a cluster writes a *marker* object and records the marker's random name in the metadata. A node that
//! cannot read the marker is using a different bucket or prefix, and neither uploads nor deletes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::maintenance::{INTERVAL, MAX_IDLE};
use super::partition::Failure;
use super::{BucketError, Client, Tier};
use crate::Streams;
use crate::meta::{MetaCommand, TierChange};

/// Time for which a failed bucket read keeps the alarm raised. A stalled reader retries within this time.
const READ_ALARM_TIME: Duration = Duration::from_secs(4);
/// Time for which a successful probe is reused when a peer asks whether this node can use the bucket.
const PROBE_VALIDITY: Duration = Duration::from_secs(5);

/// Results of this node's bucket probes.
#[derive(Default)]
pub(super) struct Probes {
    /// The ID of the last marker object that this node read from the bucket.
    marker: Option<u64>,
    /// When the last successful probe started.
    succeeded_at: Option<Instant>,
    /// Whether a peer is waiting for the result of a new bucket probe.
    is_requested: bool,
}

fn marker_key(marker: u64) -> String {
    format!("marker/{marker:016x}")
}

impl Client {
    /// Tests the bucket by writing, reading and deleting a small object.
    async fn probe(&self) -> Result<(), BucketError> {
        let key = format!("probe/{:016x}", rand::random::<u64>());
        self.bucket.put(&key, vec![Bytes::from(key.clone())]).await?;
        let read = self.bucket.get(&key, 0..key.len() as u64).await;
        // Delete the object even if the read failed; otherwise every failed probe would leave an object behind.
        let deleted = self.bucket.delete(&key).await;
        if read? != key {
            return Err(BucketError::Corrupt);
        }
        deleted
    }

    /// The ID of the cluster's marker object, unless this node has already read that object.
    fn unread_marker(&self, streams: &Streams) -> Option<u64> {
        let marker = streams.meta.with_tiers(|tiers| tiers.marker())?;
        (self.probes.lock().marker != Some(marker)).then_some(marker)
    }

    /// Checks that the bucket holds the cluster's marker object, if the cluster has one.
    pub(super) async fn check_marker(&self, streams: &Streams) -> Result<(), BucketError> {
        let Some(marker) = self.unread_marker(streams) else {
            return Ok(());
        };
        let key = marker_key(marker);
        match self.bucket.get(&key, 0..1).await {
            Ok(_) => {
                self.probes.lock().marker = Some(marker);
                Ok(())
            }
            Err(BucketError::NotFound) => Err(BucketError::Failed(format!(
                "the object {key} is not under this node's prefix, so its endpoint, bucket or prefix is not the one that \
                 the cluster has uploaded to"
            ))),
            Err(error) => Err(error),
        }
    }

    /// Writes a marker object to the bucket and records it in the metadata, unless the cluster already has one.
    pub(super) async fn create_marker(&self, streams: &Streams) -> Result<(), Failure> {
        let recorded = || streams.meta.with_tiers(|tiers| tiers.marker());
        if recorded().is_some() {
            return Ok(());
        }
        let marker = rand::random();
        let key = marker_key(marker);
        self.bucket.put(&key, vec![Bytes::from(key.clone())]).await?;
        let change = MetaCommand::ChangeTiers(TierChange::Mark { marker });
        streams.change_metadata(&change).await?;
        streams.cluster().barrier().await?;
        if recorded() != Some(marker) {
            self.bucket.delete(&key).await?;
        }
        Ok(())
    }
}

impl Tier {
    /// Whether this node has a bucket, and no request to the bucket is known to fail.
    pub(crate) fn has_working_bucket(&self) -> bool {
        self.client.is_some() && self.is_available()
    }

    /// Whether a bucket probe has succeeded recently. If not, a new probe is requested, so the caller should ask again.
    pub(crate) fn confirm_bucket(&self) -> bool {
        let Some(client) = &self.client else { return false };
        let is_available = self.is_available();
        let mut probes = client.probes.lock();
        let is_recent = probes
            .succeeded_at
            .is_some_and(|at| at.elapsed() < PROBE_VALIDITY);
        probes.is_requested = !is_recent;
        is_recent && is_available
    }

    async fn probe(&self, client: &Client, streams: &Streams) {
        let started = Instant::now();
        if let Err(error) = client.probe().await {
            return self.record_failure("write, read and delete a probe object", &error);
        }
        if let Err(error) = client.check_marker(streams).await {
            return self.record_failure("use the bucket", &error);
        }
        let is_first = client.probes.lock().succeeded_at.replace(started).is_none();
        if self.failure.lock().take().is_some() || is_first {
            tracing::info!("tiered storage is available: the bucket accepted a write, a read and a delete");
        }
    }

    fn needs_probe(&self, client: &Client, streams: &Streams) -> bool {
        let has_unread_marker = client.unread_marker(streams).is_some();
        let is_failing = !self.is_available() || self.read_failure.lock().is_some();
        let mut probes = client.probes.lock();
        std::mem::take(&mut probes.is_requested)
            || probes.succeeded_at.is_none()
            || has_unread_marker
            || is_failing
    }
}

/// Probes the bucket at startup, after each failure and at a peer's request, and periodically rereads damaged objects.
pub(super) async fn watch_bucket(streams: Weak<Streams>) {
    let mut retry_at = Instant::now();
    while let Some(streams) = streams.upgrade() {
        let next = Instant::now() + INTERVAL;
        let tier = Arc::clone(streams.readers.tier());
        let Some(client) = &tier.client else { return };
        let is_available = tier.is_available();
        tier.read_failure
            .lock()
            .take_if(|failure| failure.at.elapsed() >= READ_ALARM_TIME && is_available);
        if tier.needs_probe(client, &streams) {
            tier.probe(client, &streams).await;
        } else if Instant::now() >= retry_at {
            tier.retry_damaged().await;
            retry_at = Instant::now() + MAX_IDLE.min(client.options.check_interval);
        }
        drop(streams);
        sleep_until(next).await;
    }
}
