//! `retention.bytes`: as in Kafka, a partition keeps at least that much, and its leader removes the excess later.

use std::sync::Arc;

use futures_util::StreamExt as _;
use mainstem_streams::StreamRef;
use mainstem_streams::config::{Discard, SOFT_LIMIT_KEY, StreamConfig};

use crate::commands::{ConfigChange, PartitionCommand};
use crate::error::{Refused, refused};
use crate::service::Topics;
use crate::topic;

/// Records younger than this are kept, so that consumers get all of a burst.
const GRACE_NS: u64 = 10_000_000_000;
/// Partitions that are trimmed concurrently.
const MAX_CONCURRENT_TRIMS: usize = 16;

pub(crate) fn is_limited(config: &StreamConfig) -> bool {
    config.max_bytes > 0 && config.discard == Discard::Old && topic::mark(config).is_some()
}

pub(crate) async fn trim_all(store: Arc<Topics>, partitions: Vec<StreamRef>) {
    let store = &*store;
    futures_util::stream::iter(partitions)
        .for_each_concurrent(MAX_CONCURRENT_TRIMS, |stream| async move {
            if let Err((_, error)) = trim(store, &stream).await {
                tracing::debug!(?stream, error, "cannot apply retention.bytes; will retry");
            }
        })
        .await;
}

async fn trim(store: &Topics, stream: &StreamRef) -> Result<(), Refused> {
    let streams = &store.streams;
    let account = &**stream.account();
    let name = &**stream.name();
    let config = streams
        .cluster()
        .leadership_of(stream)
        .and_then(|_| streams.config(account, name));
    let Some(config) = config.filter(|config| is_limited(config)) else {
        return Ok(());
    };
    // Partitions from before format 5 have a hard limit.
    if !config.metadata.contains_key(SOFT_LIMIT_KEY) {
        let change = ConfigChange {
            settings: vec![(SOFT_LIMIT_KEY.into(), Some("true".into()))],
            ..ConfigChange::default()
        };
        return PartitionCommand::ConfigChange(change)
            .execute(store, (account, name), topic::mark(&config))
            .await;
    }
    let ends = streams.reads().bounds(account, name).map_err(refused)?;
    let keep_bytes = config.max_bytes as u64;
    if ends.bytes <= keep_bytes {
        return Ok(());
    }
    let recent_ns = streams.wall_ns().saturating_sub(GRACE_NS);
    let recent_seq = streams
        .reads()
        .local_seq_at(account, name, recent_ns)
        .await
        .map_err(refused)?;
    streams
        .trim(stream, keep_bytes, recent_seq.min(ends.stable_seq + 1))
        .await
        .map_err(refused)
}
