//! Garbage collection of obsolete rows, run by the stream's leader. Removed rows are deleted first and their tombstone much
//! later, so a node that is loading the stream never sees a removed row without its tombstone.

use std::collections::VecDeque;
use std::sync::Weak;
use std::time::Duration;

use futures_util::future::try_join_all;
use mainstem_streams::error::Error;

use crate::hub::STREAM;
use crate::row::{Place, bindings_of};
use crate::rows::TABLE;
use crate::topology::Topology;

/// A node that skipped rows and was last up to date longer ago than this may have missed a tombstone, and must reload.
pub(crate) const HELD_NS: u64 = 600_000_000_000;
/// How long a tombstone is kept after its rows are deleted. The excess over [`MAX_GAP_NS`] allows for clock skew between
/// leaders.
const KEPT_NS: u64 = 900_000_000_000;
/// Followers drop their record of obsolete rows after this long. Any that remain in the stream are found on the next full load.
const FORGOTTEN_NS: u64 = 1_800_000_000_000;

const PAUSE: Duration = Duration::from_secs(10);
/// Rows deleted concurrently.
const TOGETHER: usize = 64;

/// Obsolete rows that await deletion from the stream.
#[derive(Debug, Default)]
pub(crate) struct Waste(VecDeque<Removed>);

#[derive(Clone, Debug)]
struct Removed {
    /// The row that made them obsolete, usually a tombstone.
    seq: u64,
    said_ns: u64,
    dead: Vec<Place>,
    /// The time at which the obsolete rows were deleted.
    gone_ns: Option<u64>,
}

impl Waste {
    pub(crate) fn add(&mut self, seq: u64, said_ns: u64, dead: Vec<Place>) {
        if !dead.is_empty() {
            self.0.push_back(Removed {
                seq,
                said_ns,
                dead,
                gone_ns: None,
            });
        }
    }
}

/// Sweeps periodically until the topology is dropped.
pub(crate) async fn run(topology: Weak<Topology>) {
    loop {
        tokio::time::sleep(PAUSE).await;
        let Some(topology) = topology.upgrade() else {
            return;
        };
        let mut routed = topology.routed.subscribe();
        if topology.waste().0.is_empty() {
            drop(topology);
            if routed.changed().await.is_err() {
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
        let streams = &self.hub.streams;
        let now_ns = streams.wall_ns();
        if streams.lead_of(&streams.find(&self.account, STREAM)?).is_none() {
            let is_known = |removed: &Removed| now_ns.saturating_sub(removed.said_ns) < FORGOTTEN_NS;
            self.waste().0.retain(is_known);
            return Ok(());
        }
        let is_kept = |removed: &Removed| {
            let gone_ns = removed.gone_ns.unwrap_or(now_ns);
            now_ns.saturating_sub(gone_ns) < KEPT_NS
        };
        let (fresh, old): (Vec<Removed>, Vec<u64>) = {
            let waste = self.waste();
            let fresh = waste.0.iter().filter(|removed| removed.gone_ns.is_none());
            let old = waste.0.iter().filter(|removed| !is_kept(removed));
            (fresh.cloned().collect(), old.map(|removed| removed.seq).collect())
        };
        let dead: Vec<Place> = fresh.iter().flat_map(|removed| removed.dead.clone()).collect();
        let table = TABLE.of(streams, &self.account);
        for place in &dead {
            if let Some(exchange) = place.exchange() {
                table.purge(&format!("{}*", bindings_of(exchange))).await?;
            }
        }
        let dead = dead.iter().map(|place| place.seq);
        let seqs: Vec<u64> = dead.chain(old).collect();
        for seqs in seqs.chunks(TOGETHER) {
            try_join_all(seqs.iter().map(|seq| table.remove(*seq))).await?;
        }
        let (last, gone_ns) = (fresh.last().map_or(0, |last| last.seq), streams.wall_ns());
        let mut waste = self.waste();
        waste.0.retain(is_kept);
        for removed in &mut waste.0 {
            if removed.gone_ns.is_none() && removed.seq <= last {
                removed.dead = Vec::new();
                removed.gone_ns = Some(gone_ns);
            }
        }
        Ok(())
    }
}
