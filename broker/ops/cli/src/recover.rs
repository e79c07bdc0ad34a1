//! `mainstem cluster recover`: the last resort after a cluster has permanently lost its quorum.

use std::path::Path;

use crate::exit::{Exit, Failure};
use crate::{RequestRecovery, errln};

const WARNING: &str = "At its next start this node becomes a single-node cluster. Acknowledged writes that it lacks are lost, and unacknowledged
writes may appear. The other nodes are removed and can rejoin only with empty data directories. Keep their old directories:
they may hold data that this node lacks. Recover the node that was running last. If you can restore a quorum (more than
half of the nodes), do that instead.";

/// Schedules recovery for the node's next start. Without `--force`, only prints the warning and fails.
pub(super) fn schedule(
    directory: &Path,
    is_forced: bool,
    request_recovery: RequestRecovery,
) -> Result<Exit, Failure> {
    if !directory.join("node").is_file() {
        let message = format!(
            "{} is not the data directory of a cluster node",
            directory.display()
        );
        return Err(Failure::new(Exit::NoInput, message));
    }
    if !is_forced {
        let message = format!("{WARNING}\nNothing was changed: use --force to proceed");
        return Err(Failure::new(Exit::General, message));
    }
    request_recovery(directory)
        .map_err(|error| Failure::new(Exit::IoError, format!("{}: {error}", directory.display())))?;
    errln!("{WARNING}\nRecovery is scheduled: start the node now");
    Ok(Exit::Ok)
}
