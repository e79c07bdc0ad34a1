//! Scans part of a log for one search request, on a node that stores the log.
//!
//! An async task reads the next chunk while a search thread matches the current one. Search threads have a low priority, so
//! scans slow down on a busy node. They take no stream locks, because that would make publishers wait for them too.

use std::io;
use std::num::NonZero;
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use mainstem_core::auth::Principal;
use mainstem_topics::records::BEGINNING;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use wire_kafka::ErrorCode;

use super::governor;
use super::matcher::{Conditions, Matcher};
use super::sweep::{Chunk, Examiner, Match, Sweep};
use crate::calls::NodeCall;
use crate::message_ops::log::MAX_READ_ENTRIES;
use crate::message_ops::payload::{Decoding, Renderer};
use crate::message_ops::stream_calls::{ReadMessages, stream_by_id};
use crate::message_ops::window::PageLimits;
use crate::model::messages::{ScanCounts, SourceKind};
use crate::{Error, Kind, Result, Service};

const CHUNK_BYTES: usize = 512 << 10;
/// Maximum concurrent search scans on a node. Each scan holds two chunks of the log and its matches in memory.
const MAX_SCANS: usize = 8;
const MAX_QUEUE_TIME: Duration = Duration::from_secs(5);
const NICENESS: i32 = 15;

/// The length of the first span of offsets that a backward search scans. Later spans are sized to take `READS_PER_SPAN` reads,
/// and a span that takes `MAX_READS_PER_SPAN` reads is abandoned.
const FIRST_SPAN: u64 = 16;
const READS_PER_SPAN: u64 = 8;
const MAX_READS_PER_SPAN: u64 = 32;

static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZero::get));

static SCANS: Semaphore = Semaphore::const_new(MAX_SCANS);

/// The runtime whose blocking pool provides the search threads. Idle threads exit.
static THREADS: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_current_thread()
        .max_blocking_threads(CORES.div_ceil(4))
        .thread_name("search")
        .thread_stack_size(mainstem_schema::STACK_SIZE)
        .on_thread_start(|| {
            // On Linux, `nice` applies to the calling thread only.
            if cfg!(target_os = "linux")
                && let Err(error) = rustix::process::nice(NICENESS)
            {
                tracing::debug!(%error, "searches run at normal priority");
            }
        })
        .build()
});

/// Starts a job on a search thread.
fn start<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> Result<JoinHandle<T>> {
    Ok(THREADS
        .as_ref()
        .map_err(failure)?
        .spawn_blocking(|| governor::as_search(job)))
}

fn failure(error: impl std::fmt::Display) -> Error {
    Kind::Unavailable.with(format!("the search failed: {error}"))
}

/// Inter-node call that searches a log's `range` from one end, until it has a page of matches or `duration` has passed.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct ScanMessages {
    pub(super) stream: u64,
    pub(super) kind: SourceKind,
    pub(super) name: String,
    pub(super) partition: Option<i32>,
    pub(super) filters: Vec<String>,
    /// The serialized identity of the user whose permissions limit the scan. With `None`, the scan is unrestricted.
    pub(super) owner: Option<String>,
    pub(super) conditions: Conditions,
    pub(super) range: Range<u64>,
    pub(super) limits: PageLimits,
    pub(super) duration: Duration,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct Slice {
    /// The matching messages: oldest first in a forward search, and newest first in a backward search.
    pub(super) matches: Vec<Match>,
    pub(super) unread: Range<u64>,
    pub(super) counts: ScanCounts,
}

impl NodeCall for ScanMessages {
    const NAME: &'static str = "messages.scan";
    type Reply = Slice;

    async fn run(self, service: &Service) -> Result<Slice> {
        let (_, stream) = stream_by_id(service, self.stream).await?;
        let account = service.node.accounts.get_or_create(stream.account());
        let principal = match &self.owner {
            Some(owner) => service.access.owner_principal(owner, &account, None),
            None => Some(Principal::service("search", account, None)),
        };
        let unknown =
            || Kind::Forbidden.with("permission denied: the node with the messages does not admit this user");
        self.scan(service, &principal.ok_or_else(unknown)?).await
    }
}

impl ScanMessages {
    pub(super) async fn scan(&self, service: &Service, principal: &Principal) -> Result<Slice> {
        let permit = timeout(MAX_QUEUE_TIME, SCANS.acquire())
            .await
            .map_err(|_| Kind::Unavailable.with("too many searches are running on the node"))
            .inspect_err(|error| tracing::warn!("refused a search: {error}"))?
            .map_err(failure)?;
        let registry = if self.conditions.decoding != Decoding::Off && self.conditions.reads_data() {
            let scope = service.store()?.topics.schema_registry().scope(principal);
            Some(scope.view().await)
        } else {
            None
        };
        let renderer = Renderer::new(registry, self.conditions.decoding, usize::MAX);
        let conditions = self.conditions.clone();
        let topic = self.partition.map(|_| self.name.clone());
        let compiling = start(move || (Matcher::new(conditions, renderer, topic), permit))?;
        let (matcher, permit) = compiling.await.map_err(failure)?;
        let examiner = Examiner {
            clock: Arc::clone(&service.clock),
            matcher: matcher?,
            principal: principal.clone(),
            kind: self.kind,
            name: self.name.clone(),
        };
        let scan = Scan {
            call: self,
            service,
            principal,
            shared: Arc::new(SharedState {
                examiner: Mutex::new(examiner),
                _permit: permit,
            }),
            deadline: Instant::now() + self.duration,
        };
        if self.limits.is_backward {
            scan.backward().await
        } else {
            scan.forward().await
        }
    }
}

struct Scan<'a> {
    call: &'a ScanMessages,
    service: &'a Service,
    principal: &'a Principal,
    /// The state shared with jobs on the search threads. It includes the scan's permit, because a job keeps running after its
    /// request is dropped.
    shared: Arc<SharedState>,
    deadline: Instant,
}

struct SharedState {
    examiner: Mutex<Examiner>,
    _permit: SemaphorePermit<'static>,
}

struct ChunkRead {
    chunk: Chunk,
    /// The log position at which the next read starts.
    next: u64,
}

impl Scan<'_> {
    async fn forward(&self) -> Result<Slice> {
        let ScanMessages { range, limits, .. } = self.call;
        let sweep = self.sweep(range.clone(), *limits, u64::MAX, true).await?;
        Ok(Slice {
            matches: sweep.matches.into(),
            unread: sweep.next..range.end,
            counts: sweep.counts,
        })
    }

    async fn backward(&self) -> Result<Slice> {
        let mut limits = self.call.limits;
        let mut matches = Vec::new();
        let mut unread = self.call.range.clone();
        let mut counts = ScanCounts::default();
        let mut span = FIRST_SPAN;
        // Logs can only be read forward, so search backward one span of offsets at a time, starting with the newest.
        while !unread.is_empty() && limits.entries > 0 && limits.bytes > 0 {
            let has_advanced = unread != self.call.range;
            if has_advanced && Instant::now() >= self.deadline {
                break;
            }
            span = span.clamp(1, unread.end - unread.start);
            let from = unread.end - span;
            let sweep = self
                .sweep(from..unread.end, limits, MAX_READS_PER_SPAN, has_advanced)
                .await?;
            if sweep.next < unread.end {
                // The scan stopped before the range's newest messages. Discard its matches, and retry with a shorter range.
                span = (sweep.next - from) / (MAX_READS_PER_SPAN / READS_PER_SPAN);
                continue;
            }
            // Size the next range of offsets so that scanning it takes about `READS_PER_SPAN` reads.
            span = span.saturating_mul(READS_PER_SPAN) / sweep.reads;
            // A scan that filled the page may have dropped older matches, so treat everything before its oldest match as unread.
            unread.end = match sweep.matches.front() {
                Some(oldest) if sweep.is_full() => oldest.position(),
                _ => from,
            };
            limits.entries -= sweep.matches.len();
            limits.bytes = limits.bytes.saturating_sub(sweep.bytes);
            counts += sweep.counts;
            matches.extend(sweep.matches.into_iter().rev());
        }
        Ok(Slice {
            matches,
            unread,
            counts,
        })
    }

    /// Scans `range` forward for matches. Reads at least one chunk, even after the deadline.
    async fn sweep(
        &self,
        range: Range<u64>,
        limits: PageLimits,
        max_reads: u64,
        obeys_deadline: bool,
    ) -> Result<Sweep> {
        let end = range.end;
        let mut sweep = Sweep::new(end, limits);
        let mut read = self.read(range).await;
        loop {
            let ChunkRead { chunk, next } = read?;
            sweep.next = next.min(end);
            sweep.reads += 1;
            let is_last = next >= end
                || sweep.reads >= max_reads
                || (obeys_deadline && Instant::now() >= self.deadline);
            let shared = Arc::clone(&self.shared);
            let examining = start(move || {
                shared.examiner.lock().examine(&chunk, &mut sweep);
                sweep
            })?;
            if is_last {
                return examining.await.map_err(failure);
            }
            // Read the next chunk while the search thread matches the current one.
            read = self.read(next..end).await;
            sweep = examining.await.map_err(failure)?;
            if sweep.is_cut || (sweep.is_full() && !limits.is_backward) {
                return Ok(sweep);
            }
        }
    }

    /// Reads a chunk from the start of `range`, and returns it with the position at which to continue.
    async fn read(&self, range: Range<u64>) -> Result<ChunkRead> {
        // Yield explicitly: reads from memory never suspend, so a scan would starve other connections.
        tokio::task::yield_now().await;
        governor::give_way(*CORES).await;
        let ChunkRead { chunk, next } = match self.call.partition {
            Some(partition) => self.read_batches(partition, range.start).await?,
            None => {
                let read = ReadMessages {
                    stream: self.call.stream,
                    filters: self.call.filters.clone(),
                    from: range.start,
                    limit: (range.end - range.start).min(MAX_READ_ENTRIES as u64) as usize,
                };
                let (messages, next) = read.run(self.service).await?;
                ChunkRead {
                    chunk: Chunk::Messages(messages),
                    next,
                }
            }
        };
        if next <= range.start {
            return Err(Kind::Unavailable.with("the replica is behind"));
        }
        Ok(ChunkRead { chunk, next })
    }

    async fn read_batches(&self, partition: i32, from: u64) -> Result<ChunkRead> {
        // The topic is read by name, so check that it was not deleted and recreated.
        stream_by_id(self.service, self.call.stream).await?;
        let store = self.service.store()?;
        let scope = store.topics.scope(self.principal);
        let topic = &self.call.name;
        match scope
            .peek_batches(topic, partition, from as i64, CHUNK_BYTES)
            .await
        {
            Ok(batches) => {
                let next = batches.next_offset() as u64;
                Ok(ChunkRead {
                    chunk: Chunk::Batches(batches),
                    next,
                })
            }
            // Retention deleted the records at this offset, so continue at the new start.
            Err(ErrorCode::OFFSET_OUT_OF_RANGE) => {
                let first = scope.offset(topic, partition, BEGINNING).await?;
                Ok(ChunkRead {
                    chunk: Chunk::Messages(Vec::new()),
                    next: first as u64,
                })
            }
            Err(error) => Err(error.into()),
        }
    }
}
