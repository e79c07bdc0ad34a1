//! Collects a page's entries from logs that can only be read forward, and whose positions have gaps of any size.

use std::collections::VecDeque;
use std::ops::Range;

use super::entry::Entry;
use super::log::CHUNK;
use crate::Result;

/// Bounds the work for one log, however many of its entries are hidden.
const MAX_READS: usize = 128;

#[derive(Clone, Copy)]
pub(super) struct Extent {
    pub(super) is_backward: bool,
    pub(super) entries: usize,
    pub(super) bytes: usize,
}

/// The entries at one end of a range of positions.
pub(super) struct Window {
    /// In reading order.
    entries: VecDeque<Entry>,
    unread: Range<u64>,
    is_backward: bool,
}

impl Window {
    /// `read` works as [`Log::read`](super::log::Log::read).
    pub(super) async fn fill<F>(
        mut unread: Range<u64>,
        extent: Extent,
        read: impl Fn(u64, usize) -> F,
    ) -> Result<Self>
    where
        F: Future<Output = Result<(Vec<Entry>, u64)>>,
    {
        let (mut entries, mut bytes, mut span) = (VecDeque::new(), 0, extent.entries as u64);
        for _ in 0..MAX_READS {
            if unread.is_empty() || entries.len() >= extent.entries || bytes >= extent.bytes {
                break;
            }
            span = span.min(unread.end - unread.start);
            let from = if extent.is_backward {
                unread.end - span
            } else {
                unread.start
            };
            let (mut found, next) = read(from, span.min(CHUNK as u64) as usize).await?;
            found.retain(|entry| entry.position < unread.end);
            if !extent.is_backward {
                unread.start = next.clamp(from, unread.end);
            } else if next >= unread.end {
                unread.end = from;
                found.reverse();
            } else {
                // One read does not cover the span, so its newest entries are unknown.
                span = span.div_ceil(2);
                continue;
            }
            span = span.saturating_mul(2);
            bytes += found.iter().map(Entry::bytes).sum::<usize>();
            entries.extend(found);
        }
        Ok(Self {
            entries,
            unread,
            is_backward: extent.is_backward,
        })
    }

    /// The boundary between the entries that were taken and all others.
    pub(super) fn edge(&self) -> u64 {
        match (self.entries.front(), self.is_backward) {
            (Some(next), is_backward) => next.position + u64::from(is_backward),
            (None, true) => self.unread.end,
            (None, false) => self.unread.start,
        }
    }
}

/// Takes a page from the windows, oldest entry first. Each log keeps its order, whatever its timestamps say.
pub(super) fn merge(windows: &mut [Window], extent: Extent) -> Vec<Entry> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while page.len() < extent.entries && bytes < extent.bytes {
        let candidates = windows.iter_mut().filter(|window| !window.entries.is_empty());
        let time = |window: &&mut Window| window.entries.front().map(|entry| entry.time_ns);
        let next = if extent.is_backward {
            candidates.max_by_key(time)
        } else {
            candidates.min_by_key(time)
        };
        let Some(window) = next else { break };
        bytes += window.entries.front().map_or(0, Entry::bytes);
        page.extend(window.entries.pop_front());
        // An entry that was not read could be the next in time.
        if window.entries.is_empty() && !window.unread.is_empty() {
            break;
        }
    }
    if extent.is_backward {
        page.reverse();
    }
    page
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    /// Pages through a log in which one read returns at most `chunk` entries.
    fn page_through(positions: &[u64], end: u64, chunk: usize, extent: Extent) -> Vec<u64> {
        let read = |from: u64, limit: usize| {
            let rest = &positions[positions.partition_point(|position| *position < from)..];
            let count = limit.min(chunk);
            let entries = rest.iter().take(count).map(|&position| Entry {
                position,
                ..Entry::default()
            });
            std::future::ready(Ok((
                entries.collect(),
                if rest.len() > count {
                    rest[count - 1] + 1
                } else {
                    end
                },
            )))
        };
        let (mut unread, mut pages) = (0..end, VecDeque::new());
        while !unread.is_empty() {
            let mut windows = [Window::fill(unread.clone(), extent, read)
                .now_or_never()
                .expect("ready")
                .expect("readable")];
            let page = merge(&mut windows, extent);
            assert!(page.len() <= extent.entries);
            if extent.is_backward {
                unread.end = windows[0].edge();
                pages.push_front(page);
            } else {
                unread.start = windows[0].edge();
                pages.push_back(page);
            }
        }
        pages.iter().flatten().map(|entry| entry.position).collect()
    }

    #[test]
    fn paging_yields_each_entry_once_across_any_gaps() {
        let mut random = StdRng::seed_from_u64(7);
        for _ in 0..200 {
            let (mut positions, mut end) = (Vec::new(), 0_u64);
            for _ in 0..random.random_range(0..200_u32) {
                positions.push(end);
                end += if random.random_bool(0.9) {
                    1
                } else {
                    1_u64 << random.random_range(0..40_u32)
                };
            }
            let extent = Extent {
                is_backward: random.random(),
                entries: random.random_range(1..60),
                bytes: random.random_range(1..20_000),
            };
            assert_eq!(
                page_through(&positions, end, random.random_range(1..40), extent),
                positions
            );
        }
    }
}
