//! Tells services which streams occupy the memory for streams, and when that grows.

use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstem_core::limits::Usage;
use tokio::sync::watch;

use crate::config::{Storage, StreamConfig};
use crate::limits::{account_limit, node_limit};
use crate::{StreamRef, Streams};

/// The messages in this node's replica of a memory stream.
pub struct MemoryBacklog {
    pub stream: StreamRef,
    pub messages: u64,
    pub bytes: u64,
    /// The age of the oldest message.
    pub age: Duration,
    /// Whether this node leads the stream. A follower's figures may be out of date.
    pub is_led: bool,
}

impl Streams {
    /// Changes whenever the memory streams of the node or of an account have received a small share of their limit, while they use
    /// over an eighth of it.
    pub fn watch_memory_growth(&self) -> watch::Receiver<()> {
        self.registry.memory_growth.subscribe()
    }

    /// Runs `check`, which decides whose publishers to [hold](StreamRef::hold_publishers). From the first call on, publishers to
    /// queues in memory cannot get more than an eighth of a limit ahead of the last check. One task must therefore call this after
    /// each [announced growth](Self::watch_memory_growth).
    pub fn check_memory_growth<R>(&self, check: impl FnOnce() -> R) -> R {
        self.registry.is_growth_checked.store(true, Ordering::Relaxed);
        let accounts = self.registry.accounts().into_iter().map(|(_, usage)| usage);
        let usages: Vec<_> = accounts.chain([self.registry.node_usage()]).collect();
        let steps: Vec<u64> = usages
            .iter()
            .map(|usage| usage.unchecked_steps.load(Ordering::Relaxed))
            .collect();
        let checked = check();
        for (usage, steps) in usages.iter().zip(steps) {
            usage.unchecked_steps.fetch_sub(steps, Ordering::Relaxed);
        }
        checked
    }

    /// The usage of an account's limit on memory streams, or of the node's. `None` without a limit.
    pub fn memory_usage(&self, account: Option<&str>) -> Option<Usage> {
        let storage = Storage::Memory;
        let (limit, usage) = match account {
            Some(account) => (account_limit(storage), self.registry.usage(account)),
            None => (node_limit(storage), self.registry.node_usage()),
        };
        Usage::new(limit, account, usage.bytes(storage), usage.max_bytes(storage))
    }

    /// Lists the wanted memory streams that have messages on this node.
    pub fn memory_backlogs(&self, is_wanted: impl Fn(&StreamConfig) -> bool) -> Vec<MemoryBacklog> {
        let now_ns = self.wall_ns();
        let mut backlogs = Vec::new();
        for replica in self.replicas.all().iter() {
            let is_led = self.leads_group(replica.number());
            let start = backlogs.len();
            replica.machine.with(|view| {
                let wanted = view.streams().filter(|state| {
                    let is_in_memory = state.config.storage == Storage::Memory && state.is_resident();
                    is_in_memory && state.msgs > 0 && is_wanted(&state.config)
                });
                backlogs.extend(wanted.filter_map(|state| {
                    Some(MemoryBacklog {
                        stream: self.by_id(state.id)?,
                        messages: state.msgs,
                        bytes: state.bytes,
                        age: Duration::ZERO,
                        is_led,
                    })
                }));
                for backlog in &mut backlogs[start..] {
                    if let Ok(Some(first_ns)) = view.first_timestamp_ns(backlog.stream.id()) {
                        backlog.age = Duration::from_nanos(now_ns.saturating_sub(first_ns));
                    }
                }
            });
        }
        backlogs
    }
}
