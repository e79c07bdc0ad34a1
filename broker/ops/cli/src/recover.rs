//! `mainstem cluster recover`: the last resort after a cluster has permanently lost its quorum.

use std::path::Path;

use crate::OrderRecovery;
use crate::exit::{Exit, Failure};

const WARNING: &str = "At its next start this node becomes a single-node cluster. Acknowledged writes that it lacks are lost, and unacknowledged
writes may appear. The other nodes are removed and can rejoin only with empty data directories. Keep their old directories:
they may hold data that this node lacks. Recover the node that was running last. If you can restore a quorum (more than
half of the nodes), do that instead.";

/// Schedules recovery for the node's next start. Without `--force`, only prints the warning and fails.
pub(super) fn order(folder: &Path, is_forced: bool, order_recovery: OrderRecovery) -> Result<Exit, Failure> {
    if !folder.join("node").is_file() {
        let what = format!("{} is not the data directory of a cluster node", folder.display());
        return Err(Failure::new(Exit::NoInput, what));
    }
    if !is_forced {
        let what = format!("{WARNING}\nNothing was changed: use --force to proceed");
        return Err(Failure::new(Exit::General, what));
    }
    order_recovery(folder)
        .map_err(|error| Failure::new(Exit::IoError, format!("{}: {error}", folder.display())))?;
    eprintln!("{WARNING}\nRecovery is scheduled: start the node now");
    Ok(Exit::Ok)
}
