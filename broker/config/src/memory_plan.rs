//! Divides the node's memory limit among its caches, budgets and memory streams.
//!
//! The process, the output, memory streams and the tier get fixed fractions of the limit, and a part with a setting gets its
//! value. The other parts share what is left by weight, each up to the size beyond which it gains no speed.

use std::collections::BTreeMap;
use std::fmt;

use mainstem_core::MAX_WORKERS;
use mainstem_core::config::{CoreLimits, allowances};
use mainstem_core::pools::Pools;

use crate::options::Options;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The smallest limit that the parts fit in. A node with less is planned as if it had this much.
pub const MIN_LIMIT_BYTES: usize = 256 * MIB;
/// The share of the limit that is planned. The rest is for the program's code and the kernel's buffers.
const PLANNED_PERCENT: usize = 90;
/// The memory of an idle process.
const BASE_BYTES: usize = 32 * MIB;
/// By default, threads and Raft groups are sized for at most one core per this much memory.
const MIN_BYTES_PER_CORE: usize = 64 * MIB;
/// What a shared part gets for each unit of its weight, even if settings leave less.
const MIN_BYTES_PER_WEIGHT: usize = 512 * KIB;
const ROUTE_CACHE_ENTRY_BYTES: usize = 64;

/// A use of memory that has its own limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// Threads, connections, the working state of workers and Raft groups, and what the allocator retains.
    Process,
    Output,
    /// `streams.max_memory`, and half as much again for log entries and for deleted messages that are not freed yet.
    MemoryStreams,
    Tier,
    Requests,
    /// Half for proposals, and a quarter each for sources over leaf links and for JetStream API requests.
    PendingWrites,
    /// Live messages on their way to other workers and nodes.
    LiveQueues,
    WriteBuffers,
    IndexCache,
    Tail,
    LogCache,
    LogBlocks,
    Schemas,
    History,
    AtomicBatches,
    KafkaFetchSessions,
}

impl Part {
    /// The part's name in the log and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Process => "process",
            Self::Output => "output",
            Self::MemoryStreams => "memory_streams",
            Self::Tier => "tier",
            Self::Requests => "requests",
            Self::PendingWrites => "pending_writes",
            Self::LiveQueues => "live_queues",
            Self::WriteBuffers => "write_buffers",
            Self::IndexCache => "index_cache",
            Self::Tail => "tail",
            Self::LogCache => "log_cache",
            Self::LogBlocks => "log_blocks",
            Self::Schemas => "schemas",
            Self::History => "history",
            Self::AtomicBatches => "atomic_batches",
            Self::KafkaFetchSessions => "kafka_fetch_sessions",
        }
    }
}

/// A part's claim on the memory that the fixed parts leave.
struct Claim {
    part: Part,
    /// About the part's size in MiB at the smallest limit.
    weight: usize,
    max_bytes: usize,
    configured_bytes: Option<usize>,
}

/// The sizes that follow from a node's memory limit and its settings.
#[derive(Clone, Debug)]
pub struct MemoryPlan {
    /// `limits.memory`, or else the memory that the process has.
    pub limit_bytes: usize,
    /// The value of `streams.max_memory`.
    pub max_memory_bytes: usize,
    pub core: CoreLimits,
    /// The working memory of each core's worker and Raft group.
    core_bytes: usize,
    available_bytes: usize,
    parts: BTreeMap<Part, usize>,
}

impl MemoryPlan {
    /// `available_bytes` is the RAM, or the cgroup's limit.
    pub fn new(options: &Options, available_bytes: usize) -> Self {
        let limits = &options.limits;
        let limit_bytes = limits.memory_bytes.unwrap_or(available_bytes);
        let total = limit_bytes.max(MIN_LIMIT_BYTES);
        let mut pools = limits.pools;
        if pools.cores == 0 {
            pools.cores = pools.cores().min(total / MIN_BYTES_PER_CORE);
        }
        let workers = if limits.workers == 0 {
            pools.cores
        } else {
            limits.workers
        }
        .min(MAX_WORKERS);
        // A peer's queue holds up to twice its nominal size.
        let peer_queues = if options.cluster.listen.is_some() {
            2 * options.cluster.peers.len().saturating_sub(1).max(2)
        } else {
            0
        };
        let max_memory_bytes = match options.streams.max_memory_bytes {
            Some(bytes) => bytes as usize,
            None => (total - 128 * MIB) / 4,
        };
        let route_cache_bytes = workers * limits.route_cache_entries.unwrap_or(0) * ROUTE_CACHE_ENTRY_BYTES;
        let output_bytes = (total / 8).max(2 * limits.max_pending_bytes.unwrap_or(0));
        let mut parts = BTreeMap::from([
            (Part::Process, BASE_BYTES + total / 8 + route_cache_bytes),
            (Part::Output, limits.output_budget_bytes.unwrap_or(output_bytes)),
            (
                Part::MemoryStreams,
                max_memory_bytes.saturating_add(max_memory_bytes / 2),
            ),
        ]);
        if options.tiered_storage.bucket.is_some() {
            let bytes = (total / 16).clamp(32 * MIB, mainstem_bucket::DEFAULT_MEMORY_BYTES);
            parts.insert(Part::Tier, options.tiered_storage.memory_bytes.unwrap_or(bytes));
        }
        share(
            &mut parts,
            claims(options, workers + peer_queues),
            total / 100 * PLANNED_PERCENT,
        );
        let mut plan = Self {
            limit_bytes,
            max_memory_bytes,
            core: CoreLimits::default(),
            core_bytes: total / 16 / pools.cores.max(workers),
            available_bytes,
            parts,
        };
        plan.core = plan.core_limits(options, pools, workers + peer_queues);
        plan
    }

    fn core_limits(&self, options: &Options, pools: Pools, queues: usize) -> CoreLimits {
        let limits = &options.limits;
        let max = CoreLimits::default();
        let queue_bytes = (self.bytes(Part::LiveQueues) / queues).max(MIB);
        let payload_bytes = options.nats.max_payload_bytes;
        // A connection must be able to hold the largest message.
        let min_pending_bytes = payload_bytes.max(options.amqp.max_message_bytes) + MIB;
        let pending_bytes = (self.bytes(Part::Output) / 2).max(min_pending_bytes);
        let route_cache_entries = 1 << (self.core_bytes / 8 / ROUTE_CACHE_ENTRY_BYTES).max(64).ilog2();
        CoreLimits {
            workers: limits.workers,
            pools,
            max_pending_bytes: limits
                .max_pending_bytes
                .unwrap_or(pending_bytes.min(max.max_pending_bytes)),
            worker_queue_bytes: limits.worker_queue_bytes.unwrap_or(queue_bytes),
            peer_queue_bytes: queue_bytes.max(2 * payload_bytes).min(max.peer_queue_bytes),
            route_cache_entries: limits
                .route_cache_entries
                .unwrap_or(max.route_cache_entries.min(route_cache_entries)),
            request_budget_bytes: self.bytes(Part::Requests),
            output_budget_bytes: self.bytes(Part::Output),
        }
    }

    pub fn bytes(&self, part: Part) -> usize {
        self.parts.get(&part).copied().unwrap_or(0)
    }

    /// The parts that the node has, with their sizes.
    pub fn parts(&self) -> &BTreeMap<Part, usize> {
        &self.parts
    }

    /// The size of a Raft group's changed rows that triggers a checkpoint. They take about eight times that in memory.
    pub fn dirty_bytes(&self) -> usize {
        (self.core_bytes / 16).max(64 * KIB)
    }

    /// The bytes that a Raft group of memory streams appends between two cleanings.
    pub fn memory_garbage_bytes(&self) -> usize {
        (self.max_memory_bytes / 16).max(2 * MIB)
    }

    /// The deleted messages that a Raft group of memory streams keeps for a lagging replica.
    pub fn memory_lag_bytes(&self) -> usize {
        (self.max_memory_bytes / 4).max(8 * MIB)
    }

    /// Sizes the caches and buffers that have no setting. Call it before any of their owners starts.
    pub fn lower_allowances(&self) {
        let pending_bytes = self.bytes(Part::PendingWrites);
        allowances::PENDING_WRITES.lower_to(pending_bytes / 2);
        // Any message that a leaf link can carry must fit.
        allowances::LEAF_SOURCES.lower_to((pending_bytes / 4).max(self.core.max_pending_bytes / 2));
        allowances::API_REQUESTS.lower_to(pending_bytes / 4);
        allowances::ATOMIC_BATCHES.lower_to(self.bytes(Part::AtomicBatches));
        allowances::KAFKA_FETCH_SESSIONS.lower_to(self.bytes(Part::KafkaFetchSessions));
        allowances::SCHEMA_CACHE.lower_to(self.bytes(Part::Schemas));
        allowances::HISTORY.lower_to(self.bytes(Part::History));
        allowances::SUBJECTS_PER_GROUP.lower_to(self.core_bytes / 4);
        allowances::BUFFER_POOL_PER_WORKER.lower_to(self.core_bytes / 8);
    }

    /// Explains why the node may run out of memory, if it may.
    pub fn warning(&self) -> Option<String> {
        let limit = self.limit_bytes / MIB;
        let needed_bytes = sum(&self.parts);
        if self.limit_bytes < MIN_LIMIT_BYTES {
            let min = MIN_LIMIT_BYTES / MIB;
            Some(format!(
                "the memory limit of {limit} MiB is below the minimum of {min} MiB: the node may run out of memory"
            ))
        } else if self.limit_bytes > self.available_bytes {
            let available = self.available_bytes / MIB;
            Some(format!(
                "limits.memory is {limit} MiB, but the process has only {available} MiB: the node may run out of memory"
            ))
        } else if needed_bytes > self.limit_bytes {
            let needed = needed_bytes / MIB;
            Some(format!(
                "the configured sizes need {needed} MiB, but the memory limit is {limit} MiB: lower or remove streams.max_memory, \
                 the caches or the budgets, or the node may run out of memory"
            ))
        } else {
            None
        }
    }
}

impl fmt::Display for MemoryPlan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |(part, bytes): (&Part, &usize)| format!("{} {}", part.name(), bytes.div_ceil(MIB));
        let parts: Vec<String> = self.parts.iter().map(describe).collect();
        write!(
            formatter,
            "Memory plan for {} MiB: {}",
            self.limit_bytes / MIB,
            parts.join(", ")
        )
    }
}

/// `queues` is the number of queues for live messages.
fn claims(options: &Options, queues: usize) -> Vec<Claim> {
    let limits = &options.limits;
    let streams = &options.streams;
    let claim = |part, weight, max_mib: usize, configured_bytes| Claim {
        part,
        weight,
        max_bytes: max_mib * MIB,
        configured_bytes,
    };
    let queue_bytes = limits.worker_queue_bytes.map(|bytes| bytes * queues);
    vec![
        claim(Part::Requests, 14, 256, limits.request_budget_bytes),
        claim(Part::PendingWrites, 10, 1024, None),
        claim(Part::LiveQueues, 8, 16 * queues, queue_bytes),
        claim(Part::WriteBuffers, 22, 304, None),
        claim(Part::IndexCache, 8, 64, streams.index_cache_bytes),
        claim(Part::Tail, 4, 16, streams.tail_bytes),
        claim(Part::LogCache, 4, 16, streams.log_cache_bytes),
        claim(Part::LogBlocks, 3, 24, None),
        claim(Part::Schemas, 2, 128, None),
        claim(Part::History, 3, 36, None),
        claim(Part::AtomicBatches, 4, 256, None),
        claim(Part::KafkaFetchSessions, 1, 64, None),
    ]
}

/// Adds the claims to `parts`, which may take `total_bytes` together.
fn share(parts: &mut BTreeMap<Part, usize>, mut claims: Vec<Claim>, total_bytes: usize) {
    // What a claim leaves of its share goes to the later ones, so those that reach their maximum first come first.
    claims.sort_by_key(|claim| (claim.configured_bytes.is_none(), claim.max_bytes / claim.weight));
    let mut weights: usize = claims.iter().map(|claim| claim.weight).sum();
    for claim in claims {
        let bytes_per_weight = (total_bytes.saturating_sub(sum(parts)) / weights).max(MIN_BYTES_PER_WEIGHT);
        let bytes = (claim.weight * bytes_per_weight).min(claim.max_bytes);
        parts.insert(claim.part, claim.configured_bytes.unwrap_or(bytes));
        weights -= claim.weight;
    }
}

fn sum(parts: &BTreeMap<Part, usize>) -> usize {
    parts.values().copied().fold(0, usize::saturating_add)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::tests::load;

    const GIB: usize = 1 << 30;

    fn plan(yaml: &str, available_bytes: usize) -> MemoryPlan {
        MemoryPlan::new(&load(yaml).unwrap(), available_bytes)
    }

    #[test]
    fn the_defaults_fit_every_limit() {
        let mut everything = Options::default();
        everything.tiered_storage.bucket = Some("bucket".to_owned());
        everything.cluster.listen = Some("127.0.0.1:6222".to_owned());
        for options in [Options::default(), everything] {
            for limit in (256..5_000)
                .step_by(7)
                .chain([1 << 16, 1 << 22])
                .map(|mib| mib * MIB)
            {
                let plan = MemoryPlan::new(&options, limit);
                assert!(sum(&plan.parts) <= limit / 10 * 9, "{plan}");
                assert!(plan.core.pools.cores * MIN_BYTES_PER_CORE <= limit);
                assert!(plan.core.max_pending_bytes <= plan.core.output_budget_bytes / 2 + MIB);
                assert_eq!(plan.warning(), None);
            }
        }
    }

    #[test]
    fn a_large_machine_has_the_full_sizes() {
        let plan = plan("limits: {cores: 8}", 16 * GIB);
        let full = CoreLimits {
            pools: plan.core.pools,
            output_budget_bytes: 2 * GIB,
            ..CoreLimits::default()
        };
        assert_eq!(plan.core, full);
        assert!(plan.dirty_bytes() >= 4 * MIB);
        for claim in claims(&Options::default(), 8) {
            assert_eq!(plan.bytes(claim.part), claim.max_bytes, "{:?}", claim.part);
        }
    }

    #[test]
    fn a_setting_wins_and_the_other_parts_make_room() {
        let default = plan("limits: {memory: 1GiB}", 16 * GIB);
        let plan = plan(
            "limits: {memory: 1GiB, max_pending: 80MiB}\nstreams: {index_cache: 200MiB}",
            16 * GIB,
        );
        assert_eq!(plan.bytes(Part::IndexCache), 200 * MIB);
        assert_eq!(plan.core.max_pending_bytes, 80 * MIB);
        assert_eq!(plan.core.output_budget_bytes, 160 * MIB);
        assert_eq!(plan.max_memory_bytes, 224 * MIB);
        assert!(plan.bytes(Part::WriteBuffers) < default.bytes(Part::WriteBuffers));
        assert_eq!(plan.warning(), None);
    }

    #[test]
    fn what_cannot_fit_is_a_warning() {
        for (yaml, available_bytes, text) in [
            (
                "streams: {max_memory: 1GiB}",
                GIB,
                "but the memory limit is 1024 MiB",
            ),
            (
                "streams: {max_memory: 1048576GiB}",
                GIB,
                "the configured sizes need",
            ),
            ("limits: {memory: 2GiB}", GIB, "the process has only 1024 MiB"),
            ("{}", 100 * MIB, "100 MiB is below the minimum of 256 MiB"),
        ] {
            let plan = plan(yaml, available_bytes);
            assert!(plan.warning().unwrap().contains(text), "{yaml}");
            assert!(plan.parts.values().all(|bytes| *bytes >= MIN_BYTES_PER_WEIGHT));
        }
    }

    #[test]
    fn a_connection_can_hold_the_largest_message() {
        let plan = plan("nats: {max_payload: 64MiB}", 256 * MIB);
        assert_eq!(plan.core.max_pending_bytes, 64 * MIB);
    }
}
