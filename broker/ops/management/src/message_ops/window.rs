//! Collects a page's entries from logs that can only be read forward, and whose positions have gaps of any size.

use std::collections::VecDeque;
use std::mem::take;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::entry::Entry;
use super::log::MAX_READ_ENTRIES;
use crate::Result;

/// Maximum reads per log for one page. It bounds the work when permissions hide most entries.
const MAX_READS: usize = 128;

#[derive(Clone, Copy, Deserialize, Serialize)]
pub(super) struct PageLimits {
    pub(super) is_backward: bool,
    pub(super) entries: usize,
    pub(super) bytes: usize,
}

/// The entries read from one end of a log's range of positions, and the part of the range that is still unread.
pub(super) struct Window {
    /// The window's entries, in reading order.
    pub(super) entries: VecDeque<Entry>,
    pub(super) unread: Range<u64>,
    /// A page ends with the last entry, because an unread one could be next in time.
    ends_page: bool,
}

impl Window {
    /// The matches of a search. They never end a page, which would discard the scans of the other logs.
    pub(super) fn of_matches(entries: Vec<Entry>, unread: Range<u64>) -> Self {
        Self {
            entries: entries.into(),
            unread,
            ends_page: false,
        }
    }

    /// Reads entries from one end of `unread`. `read` works like [`Log::read`](super::log::Log::read). `charge` receives the
    /// entries' total size after each read, and may fail.
    pub(super) async fn fill<F>(
        mut unread: Range<u64>,
        limits: PageLimits,
        read: impl Fn(u64, usize) -> F,
        mut charge: impl FnMut(usize) -> Result<()>,
    ) -> Result<Self>
    where
        F: Future<Output = Result<(Vec<Entry>, u64)>>,
    {
        let mut entries = VecDeque::new();
        let mut bytes = 0;
        let mut span = limits.entries as u64;
        for _ in 0..MAX_READS {
            if unread.is_empty() || entries.len() >= limits.entries || bytes >= limits.bytes {
                break;
            }
            span = span.min(unread.end - unread.start);
            let from = if limits.is_backward {
                unread.end - span
            } else {
                unread.start
            };
            let (mut found, next) = read(from, span.min(MAX_READ_ENTRIES as u64) as usize).await?;
            found.retain(|entry| entry.position < unread.end);
            if !limits.is_backward {
                unread.start = next.clamp(from, unread.end);
            } else if next >= unread.end {
                unread.end = from;
                found.reverse();
            } else {
                // The read did not reach the end of the span, so its newest entries are missing. Retry with a smaller span.
                span = span.div_ceil(2);
                continue;
            }
            span = span.saturating_mul(2);
            bytes += found.iter().map(Entry::bytes).sum::<usize>();
            charge(bytes)?;
            entries.extend(found);
        }
        Ok(Self {
            entries,
            ends_page: !unread.is_empty(),
            unread,
        })
    }
}

/// A page's entries, merged by time from one window after another. Each log keeps its own order, regardless of timestamps.
///
/// An entry that does not fit is dropped immediately, because further windows can only displace more.
pub(super) struct Page {
    limits: PageLimits,
    /// The page's entries in reading order, each with the index of its window.
    entries: VecDeque<(usize, Entry)>,
    /// Whether an entry that was not read could follow the last one.
    has_unread: bool,
    pub(super) bytes: usize,
    /// For each window, the log position that separates the entries on this page from the remaining ones.
    pub(super) edges: Vec<u64>,
}

impl Page {
    pub(super) fn new(limits: PageLimits) -> Self {
        Self {
            limits,
            entries: VecDeque::new(),
            has_unread: false,
            bytes: 0,
            edges: Vec::new(),
        }
    }

    pub(super) fn merge(&mut self, window: Window) {
        let Window {
            entries,
            unread,
            ends_page,
        } = window;
        let is_backward = self.limits.is_backward;
        let index = self.edges.len();
        self.edges
            .push(if is_backward { unread.end } else { unread.start });
        let added: VecDeque<_> = entries.into_iter().map(|entry| (index, entry)).collect();
        let mut sides = [
            (take(&mut self.entries), take(&mut self.has_unread)),
            (added, ends_page),
        ];
        self.bytes = 0;
        while self.entries.len() < self.limits.entries && self.bytes < self.limits.bytes && !self.has_unread {
            let heads = sides
                .iter_mut()
                .filter_map(|side| Some((side.0.front()?.1.time_ns, side)));
            let next = if is_backward {
                heads.max_by_key(|(time_ns, _)| *time_ns)
            } else {
                heads.min_by_key(|(time_ns, _)| *time_ns)
            };
            let Some((_, (entries, has_unread))) = next else {
                break;
            };
            self.bytes += entries.front().map_or(0, |(_, entry)| entry.bytes());
            self.entries.extend(entries.pop_front());
            self.has_unread = *has_unread && entries.is_empty();
        }
        for (index, entry) in sides.into_iter().flat_map(|(entries, _)| entries).rev() {
            self.edges[index] = entry.position + u64::from(is_backward);
        }
    }

    /// Returns the entries, oldest first.
    pub(super) fn into_entries(self) -> Vec<Entry> {
        let mut entries: Vec<_> = self.entries.into_iter().map(|(_, entry)| entry).collect();
        if self.limits.is_backward {
            entries.reverse();
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// Pages through a log in which one read returns at most `chunk` entries.
    fn page_through(positions: &[u64], end: u64, chunk: usize, limits: PageLimits) -> Vec<u64> {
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
        let mut unread = 0..end;
        let mut pages = VecDeque::new();
        while !unread.is_empty() {
            let window = Window::fill(unread.clone(), limits, read, |_| Ok(()))
                .now_or_never()
                .expect("ready")
                .expect("readable");
            let mut page = Page::new(limits);
            page.merge(window);
            let edge = page.edges[0];
            let page = page.into_entries();
            assert!(page.len() <= limits.entries);
            if limits.is_backward {
                unread.end = edge;
                pages.push_front(page);
            } else {
                unread.start = edge;
                pages.push_back(page);
            }
        }
        pages.iter().flatten().map(|entry| entry.position).collect()
    }

    #[test]
    fn a_page_is_in_time_order_and_stops_where_an_unread_entry_could_be_next() {
        let window = |times: &[i128], end: u64| {
            let entries = times.iter().zip(0..).map(|(&time_ns, position)| Entry {
                position,
                time_ns,
                ..Entry::default()
            });
            Window {
                entries: entries.collect(),
                unread: times.len() as u64..end,
                ends_page: end > times.len() as u64,
            }
        };
        let mut page = Page::new(PageLimits {
            is_backward: false,
            entries: 5,
            bytes: usize::MAX,
        });
        page.merge(window(&[1, 6, 7, 8, 9], 5));
        page.merge(window(&[2, 5], 2));
        assert_eq!(page.edges, [3, 2]);
        page.merge(window(&[4], 9));
        page.merge(window(&[3, 10], 2));
        assert_eq!(page.edges, [1, 1, 1, 1]);
        let times: Vec<_> = page.into_entries().iter().map(|entry| entry.time_ns).collect();
        assert_eq!(times, [1, 2, 3, 4]);
    }

    #[test]
    fn paging_yields_each_entry_once_across_any_gaps() {
        let mut random = StdRng::seed_from_u64(7);
        for _ in 0..200 {
            let mut positions = Vec::new();
            let mut end = 0_u64;
            for _ in 0..random.random_range(0..200_u32) {
                positions.push(end);
                end += if random.random_bool(0.9) {
                    1
                } else {
                    1_u64 << random.random_range(0..40_u32)
                };
            }
            let limits = PageLimits {
                is_backward: random.random(),
                entries: random.random_range(1..60),
                bytes: random.random_range(1..20_000),
            };
            assert_eq!(
                page_through(&positions, end, random.random_range(1..40), limits),
                positions
            );
        }
    }
}
