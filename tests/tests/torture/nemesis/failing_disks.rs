//! Injects disk faults: bit rot and failed fsyncs. Each injection checks that the nodes actually encountered the fault.

use std::time::Instant;

use anyhow::{Result, ensure};
use mainstem_tests::bulk;
use mainstem_tests::operator::until;
use rustix::io::Errno;
use serde_json::json;

use super::{BULK_STREAM, Nemesis, RECOVERY_TIMEOUT};
use crate::torture::rot;
use crate::torture::run_state::login;

const FLIPS_PER_DIRECTORY: usize = 2;
const REPAIRED: &str = "mainstem_storage_damage_repaired_total";
const OUTSTANDING: &str = "mainstem_storage_damage_outstanding";
const SCRUBBED_AT: &str = "mainstem_storage_scrub_completed_timestamp_seconds";

/// The fsync failures to inject in rotation, each as an error code and a part of the affected files' paths.
const SYNC_FAILURES: [(Errno, &str); 6] = [
    (Errno::IO, ".blob"),
    (Errno::IO, ".log"),
    (Errno::NOSPC, ".log"),
    (Errno::IO, "watermark"),
    (Errno::NOSPC, ".blob"),
    (Errno::NOSPC, "watermark"),
];

impl Nemesis {
    /// Flips bits in old entries on every node, and waits until each has repaired them. The nodes in `stopped` are down while
    /// their bits flip.
    pub(super) async fn rot(&mut self, stopped: &[usize]) -> Result<()> {
        self.fill_tables().await?;
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        let replicated = self.retry(deadline, || self.nodes.commit_indexes()).await?;
        self.retry(deadline, || self.nodes.check_full_replication(&replicated))
            .await?;
        self.kill(stopped, None)?;
        let mut repaired = vec![0; self.nodes.len()];
        for (node, repaired) in repaired.iter_mut().enumerate() {
            if !stopped.contains(&node) {
                *repaired = self.nodes.metric(node, REPAIRED)?;
            }
            for name in rot::DIRECTORIES.repeat(FLIPS_PER_DIRECTORY) {
                let dir = self.nodes.store(node).join(name);
                if let Some(description) = self.rot.flip(node, &dir, &replicated, &mut self.random)? {
                    println!("            n{node}: {description}");
                }
            }
        }
        self.nodes.heal()?;
        // Wait for two scrubs, because the first may have checked the data before it was corrupted.
        self.await_scrubs().await?;
        self.await_scrubs().await?;
        for (node, before) in repaired.into_iter().enumerate() {
            self.retry(Instant::now() + RECOVERY_TIMEOUT, || {
                let count = self.nodes.metric(node, REPAIRED)?.saturating_sub(before);
                let left = self.nodes.metric(node, OUTSTANDING)?;
                ensure!(
                    count > 0 && left == 0,
                    "n{node} has repaired {count} ranges, and {left} remain"
                );
                println!("            n{node}: {count} ranges repaired");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until every node completes a scrub.
    async fn await_scrubs(&self) -> Result<()> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        let scrubbed_at = |node| self.nodes.metric(node, SCRUBBED_AT);
        let earlier: Vec<u64> = self
            .retry(deadline, || (0..self.nodes.len()).map(scrubbed_at).collect())
            .await?;
        self.retry(deadline, || {
            for (node, earlier) in earlier.iter().enumerate() {
                ensure!(scrubbed_at(node)? > *earlier, "n{node} completes no scrub");
            }
            Ok(())
        })
        .await
    }

    /// Securely deletes a message, so that every node purges the Raft group's log and copies a segment to a cold-storage SST
    /// file. The log's own SST files appear anyway, because each scrub closes a segment.
    async fn fill_tables(&self) -> Result<()> {
        until("a message is deleted", async || {
            let mut api = login(self.nodes.address(0)).await?;
            let request = json!({"seq": bulk::store(&mut api, BULK_STREAM, 1, 100).await?.sequence});
            api.call_ok(&format!("STREAM.MSG.DELETE.{BULK_STREAM}"), &request)
                .await
                .map(Some)
        })
        .await?;
        self.retry(Instant::now() + RECOVERY_TIMEOUT, || self.check_cold_tables())
            .await
    }

    fn check_cold_tables(&self) -> Result<()> {
        for node in 0..self.nodes.len() {
            let tables = rot::frame_files(&self.nodes.store(node).join("cold"));
            ensure!(!tables.is_empty(), "n{node} has no cold table");
        }
        Ok(())
    }

    /// Fails fsyncs on `victims`, lets them keep running with the unsynced data in the page cache, and then cuts their power.
    pub(super) async fn fail_syncs(&mut self, victims: &[usize]) -> Result<()> {
        let (error, part) = SYNC_FAILURES[self.sync_failures % SYNC_FAILURES.len()];
        self.sync_failures += 1;
        println!("            {victims:?}: {part}: {error}");
        let disks = victims.iter().map(|node| self.nodes.power(*node));
        let disks = disks.collect::<Result<Vec<_>>>()?;
        disks.iter().try_for_each(|disk| disk.fail_syncs(error, part))?;
        // Require failed fsyncs on only half of the victims: once the quorum is lost, the other nodes have nothing to sync.
        self.retry(Instant::now() + RECOVERY_TIMEOUT, || {
            let failed = disks.iter().filter(|disk| disk.has_failed_sync()).count();
            ensure!(2 * failed >= disks.len(), "fsyncs fail on only {failed} nodes");
            Ok(())
        })
        .await?;
        if let [victim] = victims {
            self.await_nodes(|node| node != *victim).await?;
        }
        disks.iter().try_for_each(|disk| disk.heal_syncs())?;
        // An I/O error ends the process, whereas a write without space is retried.
        if error == Errno::IO {
            self.nodes.restart_with_page_cache(victims)?;
        }
        self.await_recovery().await?;
        self.lose_power(victims)
    }
}
