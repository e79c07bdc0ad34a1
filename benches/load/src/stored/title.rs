//! Titles of the JetStream benchmarks.

use super::{Drive, Stored, Work};
use crate::units::thousands;

impl Stored {
    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        let size = self.payload_bytes;
        let memory = if self.in_memory { ", in memory" } else { "" };
        let place = match self.replicas {
            1 => memory.to_owned(),
            count => format!("{memory}, R{count}"),
        };
        match &self.work {
            Work::Publish {
                publishers,
                drive,
                streams,
                subjects,
                ..
            } => {
                let how = match drive {
                    Drive::Outstanding(1) if *streams == 1 => " one at a time".to_owned(),
                    Drive::Outstanding(count) => format!(", {count} in flight"),
                    Drive::Rate(rate) => format!(" {}/s", thousands(*rate)),
                };
                let many = match (*streams, *subjects) {
                    (1, 1) => String::new(),
                    (1, count) => format!(", {} subjects in turn", thousands(count as u64)),
                    (count, _) => format!(", {} streams in turn", thousands(count as u64)),
                };
                format!("{publishers} publishing{how}, {size} B{many}{place}")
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
                    "KV put, {clients} clients{each}, {} keys{order}, {size} B{place}",
                    thousands(*keys as u64)
                )
            }
            Work::Get { clients, keys } => {
                format!(
                    "KV get, {clients} clients, {} keys, {size} B{place}",
                    thousands(*keys as u64)
                )
            }
            Work::Replay { messages } => {
                format!("ordered replay of {} x {size} B{place}", thousands(*messages))
            }
            Work::Pull { clients, messages } => format!(
                "pull, explicit ack, {clients} clients, {} x {size} B{place}",
                thousands(*messages)
            ),
            Work::Hold { streams } => format!("{} streams held{place}", thousands(*streams as u64)),
            Work::KillLeader => format!("1 publishing while the leader is killed, {size} B{place}"),
        }
    }
}
