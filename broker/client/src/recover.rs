//! `mainstem cluster recover`: the last resort when most nodes of a cluster are gone for ever.

use std::path::Path;

use crate::OrderRecovery;
use crate::exit::{Exit, Failure};

const WARNING: &str = "\
This node goes on alone with what it has, at its next start. What others acknowledged and this node does not have is lost, and
what was never acknowledged may be there. The other nodes are gone from then on: each can come back with another data folder
only. Keep their old ones: they may hold what this node has not. Take the node that was up last. If more than half of the nodes
can be brought back, do that instead.";

/// Orders it, if that is meant.
pub(super) fn order(folder: &Path, is_forced: bool, order_recovery: OrderRecovery) -> Result<Exit, Failure> {
    if !folder.join("node").is_file() {
        let what = format!("{} is no folder of a node of a cluster", folder.display());
        return Err(Failure::new(Exit::NoInput, what));
    }
    if !is_forced {
        let what = format!("{WARNING}\nNothing was done: --force does it");
        return Err(Failure::new(Exit::General, what));
    }
    order_recovery(folder)
        .map_err(|error| Failure::new(Exit::IoError, format!("{}: {error}", folder.display())))?;
    eprintln!("{WARNING}\nIt is ordered: start the node now");
    Ok(Exit::Ok)
}
