//! The in-memory structure that routes messages. It is double-buffered: readers use one copy while the writer updates the other,
//! and then they swap. Routing never waits, and a change does not copy the existing bindings.

use std::sync::Arc;
use std::time::Duration;

use crate::matching::{Exchanges, Message, Target};
use arc_swap::ArcSwap;
use foldhash::HashMap;
use wire_amqp::Table;

use crate::exchange::Exchange;
use crate::{row, topic};

/// Interval for checking whether readers have released the spare copy.
const POLL_INTERVAL: Duration = Duration::from_micros(100);

#[derive(Debug, Default)]
pub(crate) struct View {
    exchanges: Exchanges,
    /// The names of bound queues, by number.
    queues: HashMap<u64, Arc<str>>,
    declared: HashMap<Arc<str>, Arc<Exchange>>,
}

#[derive(Clone, Debug)]
pub(crate) enum Change {
    Declare {
        name: Arc<str>,
        number: u64,
        exchange: Arc<Exchange>,
    },
    Delete(Arc<str>),
    Alternate {
        exchange: Arc<str>,
        is_suspended: bool,
    },
    Bind {
        exchange: Arc<str>,
        row: Arc<[u8]>,
    },
    Unbind {
        exchange: Arc<str>,
        row: Arc<[u8]>,
    },
    /// A queue got its first binding.
    AddQueue {
        number: u64,
        queue: Arc<str>,
    },
    /// A queue lost its last binding.
    RemoveQueue {
        number: u64,
    },
}

impl View {
    /// Calls `each` with the names of the queues that get a message. Returns whether it reaches `amq.topic`;
    /// `None` if there is no such exchange. `passes` decides for each delayed exchange whether the message continues through it.
    pub(crate) fn route(
        &self,
        exchange: &str,
        message: &Message<'_>,
        mut each: impl FnMut(&str),
        mut passes: impl FnMut(&str) -> bool,
        fallback: impl Fn(&str) -> Option<Box<str>>,
    ) -> Option<bool> {
        let mut reaches_topic = false;
        let numbers = self.exchanges.route_via(
            exchange,
            message,
            |number, name| {
                reaches_topic |= number == topic::TOPIC_EXCHANGE_NUMBER;
                message.properties.headers.is_none() || !self.is_delayed(name) || passes(name)
            },
            fallback,
        )?;
        for number in numbers {
            if let Some(name) = self.queues.get(&number) {
                each(name);
            }
        }
        Some(reaches_topic)
    }

    pub(crate) fn is_delayed(&self, name: &str) -> bool {
        self.exchange(name)
            .is_some_and(|exchange| &*exchange.kind == crate::matching::DELAYED)
    }

    pub(crate) fn hash_weight(&self) -> usize {
        self.exchanges.hash_weight()
    }

    pub(crate) fn exchange(&self, name: &str) -> Option<&Exchange> {
        self.declared.get(name).map(|exchange| &**exchange)
    }

    pub(crate) fn apply(&mut self, change: &Change) {
        match change {
            Change::Declare {
                name,
                number,
                exchange,
            } => {
                self.declared.insert(Arc::clone(name), Arc::clone(exchange));
                // A newer version may have stored a type that this one does not know.
                if let Ok(kind) = exchange.parse_kind() {
                    self.exchanges.declare(name, *number, kind, exchange.alternate());
                }
            }
            Change::Delete(name) => {
                self.declared.remove(name);
                self.exchanges.delete(name);
            }
            Change::Alternate {
                exchange,
                is_suspended,
            } => {
                let declared = self.declared.get(exchange).filter(|_| !is_suspended);
                self.exchanges
                    .set_alternate(exchange, declared.and_then(|declared| declared.alternate()));
            }
            Change::Bind { exchange, row } => {
                if let Some((target, key, arguments)) = decode_binding(row) {
                    // Bindings are validated before they are stored, so only one from a newer version can fail here.
                    let _ = self.exchanges.bind(exchange, target, key, &arguments);
                }
            }
            Change::Unbind { exchange, row } => {
                if let Some((target, key, arguments)) = decode_binding(row) {
                    self.exchanges.unbind(exchange, target, key, &arguments);
                }
            }
            Change::AddQueue { number, queue } => drop(self.queues.insert(*number, Arc::clone(queue))),
            Change::RemoveQueue { number } => drop(self.queues.remove(number)),
        }
    }
}

fn decode_binding(row: &[u8]) -> Option<(Target, &[u8], Table<'_>)> {
    let binding = row::binding(row)?;
    let arguments = Table::new(binding.arguments).unwrap_or_default();
    Some((binding.to.target(), binding.key, arguments))
}

/// The single writer of the double-buffered view.
pub(crate) struct ViewWriter {
    active: Arc<ArcSwap<View>>,
    /// The inactive copy, which lacks the changes in `missed`.
    spare: Arc<View>,
    missed: Vec<Change>,
}

impl ViewWriter {
    /// Starts with an empty view.
    pub(crate) fn new(active: &Arc<ArcSwap<View>>) -> Self {
        active.store(Arc::default());
        Self {
            active: Arc::clone(active),
            spare: Arc::default(),
            missed: Vec::new(),
        }
    }

    /// Applies the changes and swaps the copies, so that all later routing sees them.
    pub(crate) async fn apply(&mut self, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }
        let view = loop {
            // Wait for readers that loaded this copy while it was active.
            match Arc::get_mut(&mut self.spare) {
                Some(view) => break view,
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        for change in self.missed.iter().chain(&changes) {
            view.apply(change);
        }
        self.missed = changes;
        self.spare = self.active.swap(Arc::clone(&self.spare));
    }
}
