//! Garbage collection of obsolete rows, run by the stream's leader. Removed rows are deleted first and their tombstone much
//! later, so a node that is loading the stream never sees a removed row without its tombstone.

use std::collections::VecDeque;
use std::sync::Weak;
use std::time::Duration;

use futures_util::future::try_join_all;
use mainstem_streams::error::Error;

use crate::row::{RowRef, binding_subject_prefix};
use crate::rows::TABLE;
use crate::shared::STREAM;
use crate::topology::Topology;

/// Maximum time that a node which skipped rows may have been out of date. Beyond it, the node may have missed a tombstone, and
/// must reload.
pub(crate) const MAX_GAP_NS: u64 = 600_000_000_000;
/// How long a tombstone is kept after its rows are deleted. The excess over [`MAX_GAP_NS`] allows for clock skew between
/// leaders.
const TOMBSTONE_RETENTION_NS: u64 = 900_000_000_000;
/// Followers drop their record of obsolete rows after this long. Any that remain in the stream are found on the next full load.
const FOLLOWER_RETENTION_NS: u64 = 1_800_000_000_000;

const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Rows deleted concurrently.
const DELETE_CONCURRENCY: usize = 64;

/// Obsolete rows that await deletion from the stream.
#[derive(Debug, Default)]
pub(crate) struct Garbage(VecDeque<Tombstone>);

#[derive(Clone, Debug)]
struct Tombstone {
    /// Sequence of the row that made the `obsolete` rows obsolete, usually a tombstone.
    seq: u64,
    written_ns: u64,
    obsolete: Vec<RowRef>,
    /// The time at which the obsolete rows were deleted.
    deleted_ns: Option<u64>,
}

impl Garbage {
    pub(crate) fn add(&mut self, seq: u64, written_ns: u64, obsolete: Vec<RowRef>) {
        if !obsolete.is_empty() {
            self.0.push_back(Tombstone {
                seq,
                written_ns,
                obsolete,
                deleted_ns: None,
            });
        }
    }
}

/// Sweeps periodically until the topology is dropped.
pub(crate) async fn run(topology: Weak<Topology>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let Some(topology) = topology.upgrade() else {
            return;
        };
        let mut applied_seq = topology.applied_seq.subscribe();
        if topology.garbage().0.is_empty() {
            drop(topology);
            if applied_seq.changed().await.is_err() {
                return;
            }
        } else if let Err(error) = topology.sweep().await {
            tracing::debug!(account = &*topology.account, %error, "failed to remove obsolete topology records; will retry");
        }
    }
}

impl Topology {
    /// Deletes the rows that are due, if this node leads the stream. A background task also calls it periodically.
    ///
    /// # Errors
    /// A deletion failed; the next sweep retries the rest.
    pub async fn sweep(&self) -> Result<(), Error> {
        let streams = &self.shared.streams;
        let now_ns = streams.wall_ns();
        if streams
            .cluster()
            .leadership_of(&streams.find(&self.account, STREAM)?)
            .is_none()
        {
            let is_recent =
                |tombstone: &Tombstone| now_ns.saturating_sub(tombstone.written_ns) < FOLLOWER_RETENTION_NS;
            self.garbage().0.retain(is_recent);
            return Ok(());
        }
        let is_kept = |tombstone: &Tombstone| {
            let deleted_ns = tombstone.deleted_ns.unwrap_or(now_ns);
            now_ns.saturating_sub(deleted_ns) < TOMBSTONE_RETENTION_NS
        };
        let (fresh, old): (Vec<Tombstone>, Vec<u64>) = {
            let garbage = self.garbage();
            let fresh = garbage
                .0
                .iter()
                .filter(|tombstone| tombstone.deleted_ns.is_none());
            let old = garbage.0.iter().filter(|tombstone| !is_kept(tombstone));
            (
                fresh.cloned().collect(),
                old.map(|tombstone| tombstone.seq).collect(),
            )
        };
        let obsolete: Vec<RowRef> = fresh
            .iter()
            .flat_map(|tombstone| tombstone.obsolete.clone())
            .collect();
        let table = TABLE.table(streams, &self.account);
        for row_ref in &obsolete {
            if let Some(exchange) = row_ref.exchange() {
                table
                    .purge(&format!("{}*", binding_subject_prefix(exchange)))
                    .await?;
            }
        }
        let obsolete = obsolete.iter().map(|row_ref| row_ref.seq);
        let seqs: Vec<u64> = obsolete.chain(old).collect();
        for seqs in seqs.chunks(DELETE_CONCURRENCY) {
            try_join_all(seqs.iter().map(|seq| table.remove(*seq))).await?;
        }
        let last = fresh.last().map_or(0, |last| last.seq);
        let deleted_ns = streams.wall_ns();
        let mut garbage = self.garbage();
        garbage.0.retain(is_kept);
        for tombstone in &mut garbage.0 {
            if tombstone.deleted_ns.is_none() && tombstone.seq <= last {
                tombstone.obsolete = Vec::new();
                tombstone.deleted_ns = Some(deleted_ns);
            }
        }
        Ok(())
    }
}
