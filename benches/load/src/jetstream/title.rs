//! Titles of the JetStream benchmarks.

use super::{JetStreamBenchmark, Pacing, Work};
use crate::units::format_thousands;

impl JetStreamBenchmark {
    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        let size = self.payload_bytes;
        let memory = if self.in_memory { ", in memory" } else { "" };
        let storage = match self.replicas {
            1 => memory.to_owned(),
            count => format!("{memory}, R{count}"),
        };
        match &self.work {
            Work::Publish {
                publishers,
                pacing,
                streams,
                subjects,
                ..
            } => {
                let how = match pacing {
                    Pacing::Outstanding(1) if *streams == 1 => " one at a time".to_owned(),
                    Pacing::Outstanding(count) => format!(", {count} in flight"),
                    Pacing::Rate(rate) => format!(" {}/s", format_thousands(*rate)),
                };
                let many = match (*streams, *subjects) {
                    (1, 1) => String::new(),
                    (1, count) => format!(", {} subjects in turn", format_thousands(count as u64)),
                    (count, _) => format!(", {} streams in turn", format_thousands(count as u64)),
                };
                format!("{publishers} publishing{how}, {size} B{many}{storage}")
            }
            Work::Put {
                clients,
                outstanding,
                keys,
                at_random,
            } => {
                let each = match outstanding {
                    1 => String::new(),
                    count => format!(", {count} in flight each"),
                };
                let order = if *at_random { " at random" } else { "" };
                format!(
                    "KV put, {clients} clients{each}, {} keys{order}, {size} B{storage}",
                    format_thousands(*keys as u64)
                )
            }
            Work::Get { clients, keys } => {
                format!(
                    "KV get, {clients} clients, {} keys, {size} B{storage}",
                    format_thousands(*keys as u64)
                )
            }
            Work::Replay { messages } => {
                format!(
                    "ordered replay of {} x {size} B{storage}",
                    format_thousands(*messages)
                )
            }
            Work::Pull { clients, messages } => format!(
                "pull, explicit ack, {clients} clients, {} x {size} B{storage}",
                format_thousands(*messages)
            ),
            Work::IdleStreams { streams } => {
                format!("{} streams held{storage}", format_thousands(*streams as u64))
            }
            Work::KillLeader => format!("1 publishing while the leader is killed, {size} B{storage}"),
        }
    }
}
