//! Cleans the simulated log by stripping each purged entry.

use bytes::Bytes;

use super::codec::{CLEANED, Record, STRIPPED};
use super::group::{Group, PurgedEntries};
use super::log::SimLog;
use crate::log::{CleanStats, StorageError};

impl SimLog {
    pub(super) fn clean_purged(
        &self,
        checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<CleanStats, StorageError> {
        let purged: Vec<PurgedEntries> = {
            let inner = self.lock();
            let open = inner
                .groups
                .iter()
                .filter(|(_, group)| group.durability.is_some());
            let entries = |group: &Group| {
                group
                    .entries
                    .range(group.pins.end().min(group.first)..group.first)
                    .map(|(k, v)| (*k, v.clone()))
                    .collect()
            };
            open.map(|(id, group)| PurgedEntries {
                group: *id,
                liveness: group.liveness.clone(),
                pin: group.pins.newest_number(),
                entries: entries(group),
            })
            .collect()
        };
        let mut stats = CleanStats::default();
        let mut records = Vec::new();
        for PurgedEntries {
            group,
            liveness,
            pin,
            entries,
        } in purged
        {
            for (index, data) in entries {
                let stripped = liveness
                    .as_ref()
                    .and_then(|liveness| liveness.strip(index, &data));
                let length = stripped.as_ref().map_or(0, Bytes::len);
                if stripped.as_ref() == Some(&data) {
                    continue;
                }
                stats.bytes_freed += (data.len() - length) as u64;
                stats.bytes_copied += length as u64;
                let kind = if stripped.is_some() { STRIPPED } else { CLEANED };
                let record = Record {
                    kind,
                    group,
                    index,
                    data: stripped.unwrap_or_default(),
                };
                records.push((pin, record));
            }
        }
        if records.is_empty() {
            return Ok(stats);
        }
        stats.segments_freed = 1;
        checkpoint()?;
        for (pin, record) in records {
            let id = record.group;
            self.change_group(id, Box::new(|_| ()), |group| {
                // Skip the entry if it has been removed, or pinned even briefly, in the meantime.
                let is_valid = group.pins.newest_number() == pin
                    && record.index < group.first
                    && group.entries.contains_key(&record.index);
                Ok(if is_valid { vec![record] } else { Vec::new() })
            });
        }
        Ok(stats)
    }
}
