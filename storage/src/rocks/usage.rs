//! Estimates the live bytes of closed segments. An estimate is kept until its group reports a change among its entries.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::clean::RunUsage;
use super::shared::Shared;
use crate::group::Group;
use crate::log::GroupId;
use crate::segment_index::Run;

/// Cached live-byte estimates for the fully purged runs of log entries, by group and first index.
#[derive(Default)]
pub struct UsageCache(BTreeMap<GroupId, BTreeMap<u64, Estimate>>);

struct Estimate {
    run: Run,
    /// The number of the group's newest log pin when the estimate was made. Liveness may be incomplete while a pin is held.
    pin: u64,
    live_bytes: u64,
}

impl UsageCache {
    /// Returns the runs of each closed segment, with their live sizes.
    pub fn segment_usage(&mut self, shared: &Shared) -> BTreeMap<u64, Vec<RunUsage>> {
        let active = shared.active.load(Ordering::Acquire);
        let mut segments: BTreeMap<u64, Vec<RunUsage>> = BTreeMap::new();
        for group in shared.groups.load_full().values() {
            let (first, runs) = {
                let state = group.lock();
                (state.first, state.runs.clone())
            };
            // Read the pins before checking liveness. A later pin is detected when the runs are relocated.
            let pin = group.pins.newest_number();
            let pinned = group.pins.end();
            let estimates = self.0.entry(group.id).or_default();
            let mut previous = std::mem::take(estimates);
            match group.liveness().and_then(|liveness| liveness.take_changed()) {
                None => previous.clear(),
                Some(changed) => {
                    for run in changed.into_iter().flat_map(|indexes| runs.overlapping(indexes)) {
                        previous.remove(&run.first);
                    }
                }
            }
            for &run in runs.iter().filter(|run| run.is_cold() || run.segment < active) {
                let is_pinned = run.first < pinned;
                let live_bytes = match previous.get(&run.first) {
                    _ if is_pinned => run.bytes,
                    Some(known) if known.run == run && known.pin == pin => known.live_bytes,
                    _ => live_bytes(group, &run, first),
                };
                if !is_pinned && run.last < first {
                    estimates.insert(run.first, Estimate { run, pin, live_bytes });
                }
                let usage = RunUsage {
                    group: group.clone(),
                    run,
                    live_bytes,
                    is_pinned,
                    pin,
                };
                segments.entry(run.segment).or_default().push(usage);
            }
        }
        segments
    }
}

/// Estimates the live bytes of a run. `first` is the group's first unpurged index.
fn live_bytes(group: &Group, run: &Run, first: u64) -> u64 {
    // An unopened group has no liveness information, so keep everything.
    if group.opened_durability().is_none() || first <= run.first {
        return run.bytes;
    }
    let purged_end = first.min(run.last + 1);
    let entry_count = u128::from(run.last - run.first + 1);
    let unpurged = u128::from(run.bytes) * u128::from(run.last + 1 - purged_end) / entry_count;
    let unpurged = u64::try_from(unpurged).unwrap_or(run.bytes);
    let min_unpurged = u64::from(purged_end <= run.last);
    let purged = group
        .liveness()
        .map_or(0, |liveness| liveness.live_bytes(run.first..purged_end));
    // Saturate, because `u64::MAX` stands for unknown liveness.
    purged.saturating_add(unpurged.max(min_unpurged)).min(run.bytes)
}
