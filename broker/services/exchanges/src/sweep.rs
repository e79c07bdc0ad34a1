//! Rows that count no more are removed by whoever leads the stream. First those that were removed, and much later the row that says so:
//! whoever reads the stream meanwhile has seen either neither or both.

use std::collections::VecDeque;
use std::sync::Weak;
use std::time::Duration;

use futures_util::future::try_join_all;
use mainstem_streams::error::Error;

use crate::hub::STREAM;
use crate::row::{Place, bindings_of};
use crate::rows::TABLE;
use crate::topology::Topology;

/// Whoever has taken longer than this since he knew all reads all anew.
pub(crate) const HELD_NS: u64 = 600_000_000_000;
/// How long a row that removes others stays when those are gone. Clocks of leaders may differ by less than what is between the two.
const KEPT_NS: u64 = 900_000_000_000;
/// Whoever does not lead forgets them then: what is left is found when the stream is read anew.
const FORGOTTEN_NS: u64 = 1_800_000_000_000;

/// Time between two looks.
const PAUSE: Duration = Duration::from_secs(10);
/// Messages that are removed at once.
const TOGETHER: usize = 64;

/// What is to be removed from the stream.
#[derive(Debug, Default)]
pub(crate) struct Waste(VecDeque<Removed>);

#[derive(Clone, Debug)]
struct Removed {
    /// The row that says so.
    seq: u64,
    said_ns: u64,
    /// Rows that count no more.
    dead: Vec<Place>,
    /// When they were gone.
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

/// Looks after the waste for as long as there is a topology.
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
    /// Removes what is due now, if this node leads the stream. It is done from time to time anyway.
    ///
    /// # Errors
    /// The rest is removed later.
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
