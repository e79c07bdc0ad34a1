//! The use and the limit of each part of the memory plan.

use std::collections::BTreeMap;
use std::sync::Arc;

use mainstem_config::memory_plan::{MemoryPlan, Part};
use mainstem_core::Node;
use mainstem_core::config::allowances;
use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::metrics::{Family, MetricSource};

use crate::start::process::memory;
use crate::start::streams::CurrentStreams;

pub(super) struct MemoryMetrics {
    pub(super) plan: MemoryPlan,
    pub(super) node: Arc<Node>,
    pub(super) streams: CurrentStreams,
}

impl MemoryMetrics {
    fn used_bytes(&self) -> BTreeMap<Part, u64> {
        let node = &self.node;
        let inboxes = (0..node.worker_count()).map(|worker| node.waiting_bytes(worker));
        let of_node = [
            (Part::Output, node.output_budget().used()),
            (Part::Requests, node.budget.used()),
            (Part::LiveQueues, inboxes.sum()),
            (Part::PendingWrites, allowances::PENDING_WRITES.used()),
            (Part::Schemas, allowances::SCHEMA_CACHE.used()),
            (Part::History, allowances::HISTORY.used()),
            (Part::AtomicBatches, allowances::ATOMIC_BATCHES.used()),
            (Part::KafkaFetchSessions, allowances::KAFKA_FETCH_SESSIONS.used()),
        ];
        let mut used = BTreeMap::from(of_node.map(|(part, bytes)| (part, bytes as u64)));
        if let Some(handles) = self.streams.get() {
            let store = handles.store.metrics();
            let message_bytes = handles.streams.memory_usage(None).map_or(0, |usage| usage.used);
            used.extend([
                (
                    Part::MemoryStreams,
                    message_bytes + handles.store.memory_entry_overhead_bytes(),
                ),
                (Part::Tier, handles.streams.tier_status().cache_bytes),
                (Part::WriteBuffers, store.memtable_bytes),
                (Part::IndexCache, store.state_cache_bytes),
                (Part::Tail, store.tail_bytes),
                (Part::LogCache, store.frame_cache_bytes),
                (Part::LogBlocks, store.block_cache_bytes),
            ]);
        }
        let resident_bytes = memory::anonymous_bytes().unwrap_or(0);
        used.insert(Part::Process, resident_bytes.saturating_sub(used.values().sum()));
        used
    }
}

impl MetricSource for MemoryMetrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        Box::pin(async {
            let node_limit = Family::gauge("mainstem_memory_limit_bytes", "The node's memory limit.");
            let mut limits = Family::gauge(
                "mainstem_memory_part_limit_bytes",
                "The size of a part of the memory plan, at startup.",
            );
            let mut used = Family::gauge(
                "mainstem_memory_part_used_bytes",
                "The memory that a part of the memory plan uses.",
            );
            let used_bytes = self.used_bytes();
            for (part, bytes) in self.plan.parts() {
                let labels = [("part", part.name())];
                limits.add(&labels, *bytes as u64);
                used.add(&labels, used_bytes.get(part).copied().unwrap_or(0));
            }
            vec![node_limit.with(&[], self.plan.limit_bytes as u64), limits, used]
        })
    }
}
