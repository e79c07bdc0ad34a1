//! The `mainstem cluster maintenance` command, which moves Raft leadership off a node.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde::Deserialize;
use serde_json::json;

use super::{Server, escape, print};
use crate::errln;

/// How often the command polls the progress of a node's leadership transfers.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The maintenance command fails if no leadership has moved off the node for this long.
const STUCK_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    maintenance: bool,
    /// Number of replicated groups that the node still leads.
    leading: u64,
    /// The resources that no other node can lead, such as single-replica streams.
    immovable: Vec<String>,
}

impl Server {
    /// Begins a node's maintenance and, unless `no_wait`, waits until its leaders have moved.
    pub(super) async fn begin_maintenance(&self, node: &str, no_wait: bool) -> Result<()> {
        let mut status = self.maintenance_request(node, Some(true)).await?;
        if !no_wait {
            status = self.await_handover(node, status).await?;
        }
        errln!("{node} is in maintenance until it restarts, or `mainstem cluster maintenance {node} --end`");
        if !status.immovable.is_empty() {
            errln!(
                "only {node} can lead these, so they are unavailable while it is stopped: {}",
                escape::text(&status.immovable.join(", "))
            );
        }
        Ok(())
    }

    pub(super) async fn end_maintenance(&self, node: &str) -> Result<()> {
        self.maintenance_request(node, Some(false)).await?;
        errln!("ended the maintenance of {node}");
        Ok(())
    }

    /// Polls until the node leads no replicated group, and returns its last status.
    async fn await_handover(&self, node: &str, mut status: Status) -> Result<Status> {
        let mut fewest = u64::MAX;
        let mut progress_at = Instant::now();
        while let leading @ 1.. = status.leading {
            if leading < fewest {
                errln!(
                    "{node} leads {}",
                    print::count(leading, "replicated group", "replicated groups")
                );
                fewest = leading;
                progress_at = Instant::now();
            } else if progress_at.elapsed() >= STUCK_TIMEOUT {
                bail!(
                    "{node} still leads {}, whose other replicas are offline, behind, full or in \
                     maintenance; it stays in maintenance, and hands over when it can",
                    print::count(leading, "group", "groups")
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            status = self.maintenance_request(node, None).await?;
            if !status.maintenance {
                bail!("{node} was returned to service");
            }
        }
        Ok(status)
    }

    async fn maintenance_request(&self, node: &str, is_on: Option<bool>) -> Result<Status> {
        let request = json!({ "node": node, "maintenance": is_on });
        self.node_request("MAINTENANCE", &request).await
    }
}
