//! Rebuilds lost metadata records from the streams' own rows, for `mainstem doctor`.

use std::sync::Arc;

use mainstem_storage::{Batch, GroupId, StateStore, StorageError};

use super::catalog::{Moves, StreamRecord};
use super::machine::MetaMachine;
use super::members::FIRST_CLUSTER_GROUP;
use super::rows;
use crate::command::StreamId;
use crate::keys::stream::StreamRow;

/// Adds a metadata record for each of `streams` that has none. Returns the number added.
pub fn repair_catalog(
    group: GroupId,
    state: &Arc<dyn StateStore>,
    streams: Vec<(u32, StreamId, StreamRow)>,
) -> Result<usize, StorageError> {
    let meta = MetaMachine::open(group, Arc::clone(state))?;
    let mut next_id = meta.with(|catalog| catalog.all().map(|record| record.id.0 + 1).max().unwrap_or(1));
    let mut batch = Batch::default();
    let mut added = 0;
    for (data_group, id, row) in streams {
        next_id = next_id.max(id.0 + 1);
        if meta.with(|catalog| catalog.get(id).is_some()) {
            continue;
        }
        let record = StreamRecord {
            id,
            account: Arc::from(row.account),
            group: data_group,
            created_ns: row.created_ns,
            config: Arc::new(row.config),
            moves: Moves::default(),
        };
        batch.put(rows::stream_key(group, id), rows::encode(&record));
        added += 1;
    }
    let key = rows::next_id_key(group);
    if state.get(&key)?.is_none() {
        batch.put(key, rows::encode_next(next_id, FIRST_CLUSTER_GROUP));
    }
    // At revision 0, no node would load the rows that are left.
    if meta.with_directory(|directory| directory.revision() == 0 && directory.bytes() > 0) {
        let (key, row) = rows::directory_revision_row(group, 1);
        batch.put(key, row);
    }
    state.write(batch)?;
    Ok(added)
}
