//! Pages and exports of stored messages. Reading creates no consumer and changes no delivery state.

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use futures_util::future::try_join_all;
use mainstem_auth::Actor;
use mainstem_core::address::mqtt_filter_warning;
use mainstem_core::budget::Charge;
use tokio::time::Instant;

use super::entry::Entry;
use super::log::{Log, MAX_READ_ENTRIES, decode_cursor, encode_cursor};
use super::model::{Message, MessagePage, MessageQuery, ScanCounts, ScanProgress, SourceKind};
use super::payload::Decoding;
use super::search::{Conditions, MAX_MATCH_BYTES, SLICE};
use super::window::{Page, PageLimits, Window};
use super::{parse_time, require};
use crate::model::U64;
use crate::partitions::describe_leaderless;
use crate::{Kind, Result, Service};

const MAX_PAGE_BYTES: usize = 16 << 20;
/// Partition limit for a page, which reads from every partition and stores a position for each in its cursors.
const MAX_PARTITIONS: usize = 256;
/// Maximum long-poll wait. It stays below the ten-second timeout of calls between nodes.
const MAX_WAIT_MS: u64 = 5_000;

/// Start position of a read.
enum ReadStart {
    Default,
    Position(u64),
    Time(u64),
    After(Vec<u64>),
    Before(Vec<u64>),
}

/// The position ranges of a query, with one entry for each log.
struct LogRanges {
    /// Each log's full range, limited to a search's time range.
    bounds: Vec<Range<u64>>,
    /// The range to read from each log. It is empty for a partition without a leader.
    selected: Vec<Range<u64>>,
}

impl ReadStart {
    fn from_query(query: &MessageQuery, logs: &[Log<'_>]) -> Result<Self> {
        Ok(match (query.position, &query.time, &query.after, &query.before) {
            (None, None, None, None) => Self::Default,
            (Some(position), None, None, None) => Self::Position(position),
            (None, Some(time), None, None) => Self::Time(parse_time(time)?),
            (None, None, Some(cursor), None) => Self::After(decode_cursor(logs, cursor)?),
            (None, None, None, Some(cursor)) => Self::Before(decode_cursor(logs, cursor)?),
            _ => return Err(Kind::Invalid.with("pass only one of position, time, after and before")),
        })
    }

    /// Returns a log's full range of positions, within a search's time range, and the range to read.
    async fn select(
        &self,
        index: usize,
        log: &Log<'_>,
        search: Option<&Conditions>,
        unavailable: &[i32],
    ) -> Result<(Range<u64>, Range<u64>)> {
        if log.partition.is_some_and(|number| unavailable.contains(&number)) {
            let held = self.held_position(index);
            return Ok((held..held, held..held));
        }
        let Range { start, end } = match search {
            Some(search) => search.bounds(log).await?,
            None => log.bounds(None).await?,
        };
        // A partition that was added later is not in the cursor.
        let at = |positions: &[u64]| positions.get(index).copied().unwrap_or(0).clamp(start, end);
        let selected = match self {
            Self::Default => start..end,
            Self::Position(position) => (*position).clamp(start, end)..end,
            Self::Time(time_ns) => log.bounds(Some(*time_ns)).await?.start.clamp(start, end)..end,
            Self::After(positions) => at(positions)..end,
            Self::Before(positions) => start..at(positions),
        };
        Ok((start..end, selected))
    }

    /// The position that cursors keep for a partition without a leader, so that further pages read it when it is back.
    fn held_position(&self, index: usize) -> u64 {
        match self {
            // `select` lowers this to the partition's end.
            Self::Default => u64::MAX,
            Self::Position(position) => *position,
            Self::Time(_) => 0,
            Self::After(positions) | Self::Before(positions) => positions.get(index).copied().unwrap_or(0),
        }
    }

    async fn select_all(
        &self,
        logs: &[Log<'_>],
        search: Option<&Conditions>,
        unavailable: &[i32],
    ) -> Result<LogRanges> {
        let selections: Vec<_> = logs
            .iter()
            .enumerate()
            .map(|(index, log)| self.select(index, log, search, unavailable))
            .collect();
        let (bounds, selected) = try_join_all(selections).await?.into_iter().unzip();
        Ok(LogRanges { bounds, selected })
    }
}

/// Returns the partitions among `logs` that have no leader. Fails if that leaves nothing to read.
async fn find_unavailable(logs: &[Log<'_>]) -> Result<Vec<i32>> {
    let checks = Vec::from_iter(logs.iter().map(Log::is_leaderless));
    let mut unavailable = Vec::new();
    for (log, is_leaderless) in logs.iter().zip(try_join_all(checks).await?) {
        if is_leaderless {
            unavailable.extend(log.partition);
        }
    }
    if unavailable.len() == logs.len()
        && let Some(problem) = describe_leaderless(&unavailable)
    {
        return Err(Kind::Unavailable.with(problem));
    }
    Ok(unavailable)
}

impl Service {
    /// Reads one page of messages. Without a start position, returns the newest ones.
    pub async fn messages(&self, actor: &Actor, query: &MessageQuery) -> Result<MessagePage> {
        let logs = self.open_logs(actor.principal(), query).await?;
        let page = self.message_page(actor, query, &logs).await?;
        if query.wait_ms == 0 || page.more || !page.items.is_empty() {
            return Ok(page);
        }
        Log::wait(
            &logs,
            &decode_cursor(&logs, &page.next)?,
            Duration::from_millis(query.wait_ms.min(MAX_WAIT_MS)),
        )
        .await?;
        let actor = actor.renew()?;
        let logs = self.open_logs(actor.principal(), query).await?;
        self.message_page(&actor, query, &logs).await
    }

    async fn message_page(
        &self,
        actor: &Actor,
        query: &MessageQuery,
        logs: &[Log<'_>],
    ) -> Result<MessagePage> {
        require(
            query.limit.is_none_or(|limit| (1..=1000).contains(&limit)),
            "limit must be between 1 and 1000",
        )?;
        require(
            logs.len() <= MAX_PARTITIONS,
            &format!("the topic has over {MAX_PARTITIONS} partitions: choose one"),
        )?;
        let start = ReadStart::from_query(query, logs)?;
        let search = Conditions::from_query(query)?;
        let unavailable = find_unavailable(logs).await?;
        match self
            .read_page(actor, query, logs, &start, search.as_ref(), unavailable)
            .await
        {
            // A partition may have lost its leader since the check. The second attempt leaves it out, or finds its new leader.
            Err(error)
                if query.kind == SourceKind::Topic
                    && matches!(error.kind, Kind::Unavailable | Kind::Timeout) =>
            {
                let unavailable = find_unavailable(logs).await?;
                self.read_page(actor, query, logs, &start, search.as_ref(), unavailable)
                    .await
            }
            result => result,
        }
    }

    /// Reads a page from all logs except the `unavailable` partitions.
    async fn read_page(
        &self,
        actor: &Actor,
        query: &MessageQuery,
        logs: &[Log<'_>],
        start: &ReadStart,
        search: Option<&Conditions>,
        unavailable: Vec<i32>,
    ) -> Result<MessagePage> {
        let entries = query.limit.unwrap_or(50);
        let max_bytes = query.max_bytes.unwrap_or(16 << 10);
        let LogRanges { bounds, selected } = start.select_all(logs, search, &unavailable).await?;
        let extent = PageLimits {
            is_backward: matches!(start, ReadStart::Default | ReadStart::Before(_)),
            entries,
            bytes: MAX_PAGE_BYTES,
        };
        // Read or search each log within its share of the page's limits, and merge the results by time.
        let count = logs.len().max(1);
        let share = PageLimits {
            entries: entries.min(16 * MAX_READ_ENTRIES / count),
            bytes: MAX_PAGE_BYTES / count,
            ..extent
        };
        let mut page = Page::new(extent);
        let mut charge = self.node.budget.charge();
        let mut scan = None;
        if let Some(search) = search {
            let mut counts = ScanCounts::default();
            let mut scans = pin!(search.scan_all(logs, &selected, share));
            while let Some((window, scanned)) = scans.try_next().await? {
                counts += scanned;
                page.merge(window);
                charge_entries(&mut charge, page.bytes)?;
            }
            scan = Some(progress(counts, &selected, &page.edges, extent.is_backward));
        } else {
            for (log, range) in logs.iter().zip(&selected) {
                let read = |from, limit| log.read(from, limit);
                let held = page.bytes;
                page.merge(
                    Window::fill(range.clone(), share, read, |bytes| {
                        charge_entries(&mut charge, held + bytes)
                    })
                    .await?,
                );
                charge.set(page.bytes);
            }
        }
        // The range that the page covers in each log gives the cursors of the previous and the next page.
        let (lows, highs): (Vec<_>, Vec<_>) = page
            .edges
            .iter()
            .zip(selected)
            .map(|(&edge, range)| {
                if extent.is_backward {
                    (edge, range.end)
                } else {
                    (range.start, edge)
                }
            })
            .unzip();
        Ok(MessagePage {
            items: self
                .render(
                    actor,
                    page.into_entries(),
                    max_bytes.min(MAX_PAGE_BYTES),
                    Decoding::requested(query, Decoding::Readable),
                )
                .await?,
            next: encode_cursor(logs, &highs),
            more: highs.iter().zip(&bounds).any(|(high, bounds)| *high < bounds.end),
            previous: lows
                .iter()
                .zip(&bounds)
                .any(|(low, bounds)| *low > bounds.start)
                .then(|| encode_cursor(logs, &lows)),
            restricted: logs.iter().any(Log::is_restricted),
            scan,
            warnings: page_warnings(query, &unavailable),
            unavailable_partitions: unavailable,
        })
    }

    /// Starts an export of the selected messages that exist now, oldest first and one partition after another.
    pub async fn export_messages(self: &Arc<Self>, actor: &Actor, query: MessageQuery) -> Result<Export> {
        let logs = self.open_logs(actor.principal(), &query).await?;
        let search = Conditions::from_query(&query)?;
        let start = ReadStart::from_query(&query, &logs)?;
        // A file cannot carry a warning, and must not look complete.
        if let Some(problem) = describe_leaderless(&find_unavailable(&logs).await?) {
            return Err(
                Kind::Unavailable.with(format!("{problem}: export the other partitions one at a time"))
            );
        }
        let LogRanges { selected, .. } = start.select_all(&logs, search.as_ref(), &[]).await?;
        let parts = logs.iter().zip(selected).map(|(log, unread)| ExportRange {
            stream: log.stream.id().0,
            partition: log.partition.map(|number| number as u16),
            unread,
        });
        Ok(Export {
            service: Arc::clone(self),
            actor: actor.clone(),
            remaining: query.limit.unwrap_or(usize::MAX),
            parts: parts.collect(),
            search,
            query,
            charge: self.node.budget.charge(),
        })
    }
}

fn page_warnings(query: &MessageQuery, unavailable: &[i32]) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(problem) = describe_leaderless(unavailable) {
        warnings.push(format!("{problem}, so only the other partitions were read"));
    }
    if query.kind == SourceKind::Stream {
        warnings.extend(query.filter.as_deref().and_then(mqtt_filter_warning));
    }
    warnings
}

/// `edges` divide the `selected` ranges into the positions that a search has covered and the remaining ones.
fn progress(counts: ScanCounts, selected: &[Range<u64>], edges: &[u64], is_backward: bool) -> ScanProgress {
    let mut below = 0_u64;
    let mut above = 0_u64;
    for (range, edge) in selected.iter().zip(edges) {
        below = below.saturating_add(edge.saturating_sub(range.start));
        above = above.saturating_add(range.end.saturating_sub(*edge));
    }
    ScanProgress {
        counts,
        positions: U64(if is_backward { above } else { below }),
        remaining: U64(if is_backward { below } else { above }),
    }
}

/// Charges entries to the memory budget after reading them, because a record's size is known only after decompression. Fails if
/// the budget is exhausted: waiting would keep the entries in memory.
fn charge_entries(charge: &mut Charge, bytes: usize) -> Result<()> {
    charge.set(bytes);
    Ok(charge.require_room()?)
}

pub struct Export {
    service: Arc<Service>,
    actor: Actor,
    query: MessageQuery,
    search: Option<Conditions>,
    parts: VecDeque<ExportRange>,
    remaining: usize,
    /// Memory charge for the last batch, held until the client has received it.
    charge: Charge,
}

struct ExportRange {
    stream: u64,
    partition: Option<u16>,
    unread: Range<u64>,
}

impl Export {
    pub fn is_search(&self) -> bool {
        self.search.is_some()
    }

    pub fn is_finished(&self) -> bool {
        self.remaining == 0 || self.parts.iter().all(|part| part.unread.is_empty())
    }

    /// Reads the next messages, under the actor's current permissions. Returns none at the end, and after each second in which a
    /// search has found nothing.
    pub async fn read(&mut self) -> Result<Vec<Message>> {
        self.charge.set(0);
        let mut entries: Vec<Entry> = Vec::new();
        let started = Instant::now();
        while entries.is_empty() && self.remaining > 0 && !(self.is_search() && started.elapsed() >= SLICE) {
            let Some(part) = self.parts.front_mut() else { break };
            if part.unread.is_empty() {
                self.parts.pop_front();
                continue;
            }
            (self.actor, self.query.partition) = (self.actor.renew()?, part.partition);
            let log = self
                .service
                .open_logs(self.actor.principal(), &self.query)
                .await?
                .pop();
            let log = log
                .filter(|log| log.stream.id().0 == part.stream)
                .ok_or(mainstem_streams::Error::StreamNotFound)?;
            let limit = self.remaining.min(MAX_READ_ENTRIES);
            let (found, next) = match &self.search {
                Some(search) => {
                    let limits = PageLimits {
                        is_backward: false,
                        entries: limit,
                        bytes: MAX_MATCH_BYTES,
                    };
                    let window = search.scan(&log, part.unread.clone(), limits).await?;
                    (window.entries.into(), window.unread.start)
                }
                None => log.read(part.unread.start, limit).await?,
            };
            if next <= part.unread.start {
                return Err(Kind::Unavailable.with("the replica is behind"));
            }
            entries.extend(found.into_iter().filter(|entry| entry.position < part.unread.end));
            part.unread.start = next;
        }
        charge_entries(&mut self.charge, entries.iter().map(Entry::bytes).sum())?;
        self.remaining -= entries.len();
        self.service
            .render(
                &self.actor,
                entries,
                usize::MAX,
                Decoding::requested(&self.query, Decoding::Standard),
            )
            .await
    }
}
